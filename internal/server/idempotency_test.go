package server_test

import (
	"fmt"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// Request IDs do not count against the producer limit, so they cannot lock out new callers and
// clients.
func TestAddValues_RequestIDsDoNotUseTheProducerLimit(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{Producers: 3})
		c := dial(t, srv.Addr())
		f := func(body, want string) {
			t.Helper()
			status, response := c.post("AddValues", `{"metric":"m","node":"n","values":[1],`+body+`}`)
			if status != http.StatusOK {
				response = parseRejection(t, status, response).String()
			}
			if response != want {
				t.Errorf("AddValues %s = %s, want %s", body, response, want)
			}
		}
		const counted1, again = `{"count":"1","duplicate":false}`, `{"count":"1","duplicate":true}`
		for _, want := range []string{counted1, again} {
			for i := range 50 {
				f(fmt.Sprintf(`"request_id":"%d"`, i), want)
			}
		}
		f(`"caller":"a","number":1`, counted1)
		f(`"caller":"b","number":1`, counted1)
		if _, err := c.tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, entry(t, "m", "n", 1)))); err != nil {
			t.Errorf("a new client = %v", err)
		}
		f(`"caller":"c","number":1`, "resource_exhausted max_producers caller")
		if _, response := c.post("Status", "{}"); !strings.Contains(response, `"alarms":["limit"]`) {
			t.Errorf("at the limit, Status = %s, want the alarm limit", response)
		}
		if _, page := c.get("/metric?metric=m"); !strings.Contains(page, `href="./">Alarm: limit</a>`) {
			t.Errorf("at the limit, the page of a metric has no alarm:\n%s", page)
		}
		f(`"caller":"a","number":2`, counted1)
		f(`"request_id":"new"`, counted1)
		f(`"request_id":""`, counted1)
		if got := storedValueCount(t, srv); got != 56 {
			t.Errorf("%d values are ingested, want 56", got)
		}
	})
}

func TestAddValues_NumberedCallsAreDeduplicated(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		f := func(member int, body, want string) {
			t.Helper()
			status, response := dial(t, cluster.Addr(member)).post("AddValues", `{"node":"n",`+body+`}`)
			if status != http.StatusOK {
				response = parseRejection(t, status, response).String()
			}
			if !strings.HasPrefix(response, want) {
				t.Errorf("AddValues %s = %s, want %s", body, response, want)
			}
		}
		// Even the first call is reported as a duplicate if an election made a member retry it.
		const first, again = `{"count":"1","duplicate":`, `{"count":"1","duplicate":true}`
		f(0, `"metric":"m","values":[1],"caller":"a","number":1`, first)
		f(0, `"metric":"m","values":[1],"request_id":"r"`, first)
		leader := cluster.Leader()
		cluster.Stop(leader)
		f((leader+1)%3, `"metric":"m","values":[1],"request_id":"r"`, again) // the retry reaches a new leader
		cluster.Restart(leader)
		for i := range cluster.Len() {
			f(i, `"metric":"m","values":[1],"caller":"a","number":1`, again)
			f(i, `"metric":"m","values":[1],"request_id":"r"`, again)
			f(i, `"metric":"other","values":[1],"caller":"a","number":1`, "already_exists conflict number")
			f(i, `"metric":"m","values":[1],"caller":"a","number":66`, "failed_precondition window number")
			f(i, `"metric":"m","values":[1],"caller":"a"`, "invalid_argument range number")
			f(i, `"metric":"m","values":[1],"number":1`, "invalid_argument empty caller")
			f(i, `"metric":"m","values":[1],"caller":"a","number":1,"request_id":"r"`, "invalid_argument range request_id")
		}
		cluster.WaitEqual()
		if got := storedValueCount(t, cluster.Server(0)); got != 2 {
			t.Errorf("%d values are ingested, want 2", got)
		}
	})
}

// Many concurrent requests are each sent twice. Some compete for the same slot, and the loser must
// find another slot.
func TestAddValues_BurstOfRequestIDsCountsOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{})
		const callers, calls = 64, 40
		addWithIDs(t, srv, callers, calls, 2)
		if got := storedValueCount(t, srv); got != callers*calls {
			t.Errorf("%d values are ingested, want %d", got, callers*calls)
		}
	})
}

// addWithIDs calls AddValues from many concurrent callers. Each call has its own request ID, and is
// sent the given number of times.
func addWithIDs(t testing.TB, srv *server.Server, callers, calls, times int) {
	t.Helper()
	var wg sync.WaitGroup
	var failed atomic.Int64
	for i := range callers {
		tracker := dial(t, srv.Addr()).tracker()
		wg.Go(func() {
			for k := range calls {
				for n := range times {
					res, err := tracker.AddValues(t.Context(), &dmtv1.AddValuesRequest{
						Metric: "m", Node: fmt.Sprint("node-", i), Values: []int64{int64(k)}, RequestId: fmt.Sprint(i, "/", k),
					})
					if err != nil || res.GetCount() != 1 || res.GetDuplicate() != (n > 0) {
						if failed.Add(1) < 5 {
							t.Errorf("call %d of caller %d, sent %d times before = %v, %v", k, i, n, res, err)
						}
						return
					}
				}
			}
		})
	}
	wg.Wait()
}

// BenchmarkAddValues_RequestIDs measures the memory and disk space that request IDs take. Run it
// with -benchtime 2000000x.
func BenchmarkAddValues_RequestIDs(b *testing.B) {
	dir := b.TempDir()
	srv, err := server.Start(b.Context(), server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{Dir: dir, MinFreeDisk: -1}})
	if err != nil {
		b.Fatal(err)
	}
	defer srv.Kill()
	if err := srv.WaitReady(b.Context()); err != nil {
		b.Fatal(err)
	}
	const callers = 256
	before, began := liveHeapBytes(), time.Now()
	b.ResetTimer()
	addWithIDs(b, srv, callers, (b.N+callers-1)/callers, 1)
	b.StopTimer()
	b.ReportMetric(float64(b.N)/time.Since(began).Seconds(), "calls/s")
	b.ReportMetric((liveHeapBytes()-before)/(1<<20), "MiB-memory")
	b.ReportMetric(float64(srv.Node().Store().Census().Producers), "producers")
	if err := srv.Node().Store().Flush(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.ReportMetric(float64(srv.Node().Store().Stats().FileBytes)/(1<<20), "MiB-file")
}

func liveHeapBytes() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}
