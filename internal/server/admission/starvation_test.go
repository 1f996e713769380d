package admission

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// saturation describes clients that write as fast as they can, with the back-off of the Go client, to
// members that share one slow log.
type saturation struct {
	clientsByMember []int
	sizes           []int         // client i writes sizes[i%len(sizes)] bytes
	roundTime       time.Duration // that the log needs for one write of every client
}

// longestWaits returns each client's longest time from a first attempt to its acknowledgement.
func (s saturation) longestWaits(t *testing.T) []time.Duration {
	rt := writeRoute
	rt.WriteError = route.WriteTextError
	log, padding, roundBytes := make(chan struct{}, 1), make([]byte, slices.Max(s.sizes)), 0
	commit := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		ShrinkToDecoded(r.Context(), min(int(r.ContentLength), LargeWriteBytes), 0) // large writes queue only at the limiter
		time.Sleep(time.Duration(len(r.URL.Path)))                                  // orders the writes that are admitted at the same instant
		log <- struct{}{}
		time.Sleep(s.roundTime / time.Duration(roundBytes) * time.Duration(r.ContentLength))
		<-log
	})
	var memberOfClient []http.Handler
	for _, clients := range s.clientsByMember {
		member := New(0.25).Wrap(commit)
		for range clients {
			roundBytes += s.sizes[len(memberOfClient)%len(s.sizes)]
			memberOfClient = append(memberOfClient, member)
		}
	}
	waits, end := make([]time.Duration, len(memberOfClient)), time.Now().Add(8*s.roundTime)
	var all sync.WaitGroup
	for i, member := range memberOfClient {
		all.Go(func() {
			random, size := rand.New(rand.NewPCG(1, uint64(i))), s.sizes[i%len(s.sizes)]
			path := "/" + strings.Repeat("x", i)
			time.Sleep(time.Duration(random.Int64N(int64(time.Second))))
			for began, try := time.Now(), 0; began.Before(end); {
				body := io.MultiReader(strings.NewReader(fmt.Sprint(i, began)), bytes.NewReader(padding[:size]))
				w := httptest.NewRecorder()
				r := httptest.NewRequestWithContext(route.NewContext(t.Context(), &rt), http.MethodPost, path, body)
				r.ContentLength = int64(size)
				member.ServeHTTP(w, r)
				if w.Code == http.StatusOK {
					waits[i], began, try = max(waits[i], time.Since(began)), time.Now(), 0
					time.Sleep(time.Duration(random.Int64N(int64(time.Millisecond)))) // no two events at the same instant
					continue
				}
				seconds, err := strconv.Atoi(w.Header().Get("Retry-After"))
				if err != nil {
					t.Errorf("status %d: %v", w.Code, err)
					return
				}
				backOff := min(10*time.Second, 100*time.Millisecond<<min(try, 20))
				time.Sleep(time.Duration(seconds)*time.Second + time.Duration(random.Int64N(int64(backOff))))
				try++
			}
		})
	}
	all.Wait()
	return waits
}

func TestController_NoClientStarves(t *testing.T) {
	testenv.Long(t)
	const round = 10 * time.Second
	f := func(name string, s saturation, want time.Duration) {
		var longest time.Duration
		synctest.Test(t, func(t *testing.T) { longest = slices.Max(s.longestWaits(t)) })
		t.Logf("%s: the longest wait is %v", name, longest)
		if longest > want {
			t.Errorf("%s: a client waited %v, want at most %v", name, longest, want)
		}
	}
	f("equal clients", saturation{[]int{128}, []int{50_000}, round}, 2*round)
	f("unequal members", saturation{[]int{100, 20, 8}, []int{170_000}, round}, 5*round/2)
	f("full buffers", saturation{[]int{128}, append(slices.Repeat([]int{300_000}, 31), 2_000_000), round}, 4*round)
	f("small writes", saturation{[]int{600}, []int{15_000}, round}, 2*round)
}
