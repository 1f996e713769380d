package attempt

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

const testLimit = 5 * time.Second

// fixture is a client and a server on the narrowest supported link, without delay.
type fixture struct {
	*testing.T
	link    *memnet.Link
	client  *http.Client
	base    string
	options Options
	probes  atomic.Int64
}

func serve(t *testing.T, h http.Handler) *fixture {
	l, err := memnet.Shared.Listen("localhost:0")
	if err != nil {
		t.Fatal(err)
	}

	f := &fixture{T: t, link: &memnet.Link{BytesPerSecond: int(progress.MinClientRate)}, base: "http://" + l.Addr().String()}
	f.client = &http.Client{Transport: &http.Transport{DialContext: f.link.DialContext}}
	server := &http.Server{
		BaseContext: func(net.Listener) context.Context { return t.Context() },
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if isProbe(r) {
				f.probes.Add(1)
			}
			h.ServeHTTP(w, r)
		}),
	}
	go server.Serve(l)

	t.Cleanup(func() {
		server.Close()
		time.Sleep(2 * time.Hour) // outlasts every outage
	})
	return f
}

func isProbe(r *http.Request) bool { return r.Method == http.MethodGet }

func (f *fixture) send(kind Kind, sizeBytes int) (*http.Response, error) {
	r, _ := http.NewRequestWithContext(f.Context(), http.MethodPost, f.base+"/Service/Method", bytes.NewReader(make([]byte, sizeBytes)))
	f.options.Kind = kind
	f.options.Limit = testLimit
	return Do(f.client, r, f.options)
}

// expect checks that a request stalls at the latest after stallsBy, or that it succeeds if that is 0.
func (f *fixture) expect(kind Kind, sizeBytes int, stallsBy time.Duration) {
	f.Helper()
	began := time.Now()
	res, err := f.send(kind, sizeBytes)
	if err == nil {
		_, err = io.CopyBuffer(struct{ io.Writer }{io.Discard}, res.Body, make([]byte, 1<<20))
		res.Body.Close()
	}

	took := time.Since(began)
	if stallsBy == 0 && err != nil {
		f.Errorf("Do = %v after %v, want success", err, took)
	}
	if stallsBy > 0 && (!errors.As(err, new(*progress.StallError)) || took > stallsBy) {
		f.Errorf("Do = %v after %v, want a stall within %v", err, took, stallsBy)
	}
}

// working returns a ready server that ignores the headers of this package, and needs d for a request.
func working(d time.Duration) http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		if !isProbe(r) {
			time.Sleep(d)
		}
	}
}

// waiting returns a server that waits for d, and then works for a minute.
func waiting(d time.Duration) http.HandlerFunc {
	return func(_ http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		end := progress.BeginWait(r.Context())
		time.Sleep(d)
		end()
		time.Sleep(time.Minute)
	}
}

func frozen(http.ResponseWriter, *http.Request) { time.Sleep(time.Hour) }

func leaderless(w http.ResponseWriter, r *http.Request) {
	if isProbe(r) && !r.URL.Query().Has("noleader") {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	working(43*time.Second)(w, r)
}

// losingRequests passes only probes to next.
func losingRequests(next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if !isProbe(r) {
			frozen(w, r)
		}
		next.ServeHTTP(w, r)
	}
}

// proxy buffers requests and passes them to the servers in turn, like nginx.
func proxy(servers ...http.Handler) http.HandlerFunc {
	var turn atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r = r.Clone(r.Context())
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header.Del("Keep-Alive")
		servers[int(turn.Add(1))%len(servers)].ServeHTTP(w, r)
	}
}

func TestDo_StallsOnlyWithoutProgress(t *testing.T) {
	const small, large, succeeds = 300, 1 << 20, 0
	slow := working(43 * time.Second)
	largeResponse := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, large)) })

	f := func(name string, server http.Handler, kind Kind, sizeBytes int, stallsBy time.Duration) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { serve(t, server).expect(kind, sizeBytes, stallsBy) })
		})
	}

	f("slow read", Wrap(slow), Call, small, succeeds)
	f("large upload", Wrap(slow), Upload, large, succeeds)
	f("large response", Wrap(largeResponse), Call, small, succeeds)
	f("handler hangs", Wrap(working(time.Hour)), Call, small, maxWork+maxEarnedPause)
	f("handler waits", Wrap(waiting(time.Hour)), Call, small, testLimit)
	f("handler waits, then works", Wrap(waiting(3*time.Second)), Call, small, succeeds)
	f("long read with a deadline", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Set("Connect-Timeout-Ms", "3600000")
		Wrap(working(2*maxWork)).ServeHTTP(w, r)
	}), Call, small, succeeds)
	f("frozen", http.HandlerFunc(frozen), Call, small, testLimit)
	f("upload into buffers", http.HandlerFunc(frozen), Upload, large, testLimit)
	f("body does not arrive", Wrap(http.HandlerFunc(frozen)), Call, small, testLimit)
	f("lost read", losingRequests(Wrap(slow)), Call, small, testLimit)
	f("lost upload", losingRequests(Wrap(slow)), Upload, large, testLimit)
	f("silent watch", Wrap(slow), Watch, small, testLimit)

	f("proxy: slow read", proxy(Wrap(slow), Wrap(slow), Wrap(slow)), Call, small, succeeds)
	f("proxy: handler waits", proxy(Wrap(waiting(time.Hour))), Call, small, testLimit)
	f("proxy: read at a frozen server", proxy(losingRequests(Wrap(slow))), Call, small, testLimit)

	f("old: slow read", slow, Call, small, succeeds)
	f("old: endless read", working(time.Hour), Call, small, maxUnconfirmedWork+maxEarnedPause)
	f("old: stuck write", slow, Upload, small, testLimit)
	f("old: stuck large write", slow, Upload, 20_000, 2*testLimit)
	f("old: no leader", http.HandlerFunc(leaderless), Call, small, testLimit)
	f("old: stale read", http.HandlerFunc(leaderless), StaleRead, small, succeeds)
}

// The link has no sockets whose queue could be read, like other systems than Linux. Probes share the queue of the
// link with the upload, so alone they need more than the lowest rate.
func TestDo_ProbesKeepAnUploadAlive(t *testing.T) {
	for _, server := range []http.Handler{working(0), proxy(Wrap(working(0)))} {
		synctest.Test(t, func(t *testing.T) {
			f := serve(t, server)
			f.link.BytesPerSecond *= 2
			f.expect(Upload, 1<<20, 0)
		})
	}
}

func TestDo_DistrustsReadinessOfAnotherPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, working(43*time.Second))
		f.expect(Call, 1, 0)

		time.Sleep(time.Minute) // a firewall may forget the connections
		f.expect(Call, 1, testLimit)

		f.client.CloseIdleConnections()
		f.base += "/proxy"
		f.expect(Call, 1, testLimit)
	})
}

func TestDo_ReportsDeadConnections(t *testing.T) {
	f := func(name string, server http.HandlerFunc, idle time.Duration, want bool) {
		synctest.Test(t, func(t *testing.T) {
			f := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.ContentLength > 0 {
					server(w, r)
				}
			}))
			got := false
			f.options.OnDeadConn = func() { got = true }
			f.expect(Watch, 0, 0)
			time.Sleep(idle)

			if res, err := f.send(Watch, 1); err == nil {
				io.Copy(io.Discard, res.Body)
				res.Body.Close()
			}
			if got != want {
				t.Errorf("%s: OnDeadConn called = %v, want %v", name, got, want)
			}
		})
	}
	closing := func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }
	begun := func(next http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			w.(http.Flusher).Flush()
			next(w, r)
		}
	}

	f("success", working(0), time.Minute, false)
	f("stall", frozen, 0, true)
	f("stall in the response", begun(frozen), 0, true)
	f("idle connection is closed", closing, time.Minute, true)
	f("busy connection is closed", closing, 0, false)
	f("response is cut", begun(closing), time.Minute, false)
}

func TestDo_SendsNoNeedlessProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reporting, old := serve(t, Wrap(working(time.Minute))), serve(t, working(4*time.Second))
		reporting.expect(Call, 300, 0)
		old.expect(Upload, 300, 0)
		if a, b := reporting.probes.Load(), old.probes.Load(); a+b > 0 {
			t.Errorf("%d probes despite reports and %d for a small write, want none", a, b)
		}
	})
}

func TestDo_LongUploadSurvivesAPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, Wrap(working(0)))
		time.AfterFunc(time.Minute, func() { f.link.Interrupt(20 * time.Second) })
		f.expect(Upload, 1<<20, 0)

		time.AfterFunc(2*time.Minute, func() { f.link.Interrupt(time.Hour) })
		f.expect(Upload, 1<<20, 2*time.Minute+maxEarnedPause)
	})
}

func TestDo_WaitsBehindEarlierRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, working(8*time.Second))
		movedAt := time.Now().Add(4 * time.Second)
		f.options.QueueMovedAt = func() time.Time { return movedAt }
		f.expect(Upload, 300, 0)
		f.expect(Upload, 300, testLimit)
	})
}

func TestDo_ReportsTheRateUntilTheBodyIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, Wrap(working(3*time.Second)))
		var rates []progress.Rate
		f.options.OnRate = func(rate progress.Rate) { rates = append(rates, rate) }
		f.expect(Upload, 100_000, 0)
		if len(rates) != 15 || rates[10] < 7500 || rates[10] > 8500 || rates[14] != 0 {
			t.Errorf("rates = %v, want 15 that are about 8000 and then 0", rates)
		}
	})
}

func TestDo_AbandonedUploadLeavesTheLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, http.HandlerFunc(frozen))
		f.expect(Upload, 1<<20, testLimit)
		time.Sleep(time.Minute)
		if sent, _ := f.link.CarriedBytes(); sent > 100_000 {
			t.Errorf("the link carried %d bytes, want only those of %v and its queue", sent, testLimit)
		}
	})
}

func TestDo_WaitsForItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			limit, _ := progress.WaitLimit(r.Context())
			w.Header().Set("Limit", limit.String())
			time.Sleep(time.Minute)
			w.Write(make([]byte, 100_000))
		})))

		res, err := f.send(Call, 0)
		if err != nil || res.Header.Get("Limit") != "5s" {
			t.Fatalf("Do = %v, %v, want a response with the limit 5s", res, err)
		}
		defer res.Body.Close()

		for range 2 {
			time.Sleep(time.Hour)
			if _, err := io.CopyN(io.Discard, res.Body, 50_000); err != nil {
				t.Fatalf("read after a pause of the caller: %v", err)
			}
		}
	})
}

func TestWrap_SendsNoReportsThroughAProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := serve(t, proxy(Wrap(working(time.Minute))))
		f.expect(Upload, 300, testLimit)
		if _, received := f.link.CarriedBytes(); received > 0 {
			t.Errorf("the client received %d bytes, want none", received)
		}
	})
}

func TestAckPoller_CountsOnlyAMovingQueue(t *testing.T) {
	hasProgressed, queued := false, 0
	a := &attempt{timer: time.NewTimer(time.Hour), Options: Options{OnProgress: func() { hasProgressed = true }}}
	poll := a.newAckPoller(func(net.Conn) int { return queued })

	f := func(step string, queueBytes int, want bool) {
		t.Helper()
		queued = queueBytes
		hasProgressed = false
		poll()
		if hasProgressed != want {
			t.Errorf("%s: progress is %v, want %v", step, hasProgressed, want)
		}
	}
	f("first poll", 9000, false)
	f("queue drains", 5000, true)
	f("queue stands still", 5000, false)
	a.hasReports = true
	f("server that reports", 1000, false)
}

func FuzzParseHeader(f *testing.F) {
	f.Add("5000 abc")
	f.Add("0")
	f.Add("99999999999999999999")
	f.Fuzz(func(t *testing.T, value string) {
		limit, _, ok := parseHeader(value)
		if again, id, _ := parseHeader(formatHeader(limit, "x")); ok && (limit <= 0 || again != limit || id != "x") {
			t.Errorf("parseHeader(%q) = %v, and %v after formatting", value, limit, again)
		}
	})
}

// silentClient never responds, and calls no hook of the request's trace.
type silentClient struct{}

func (silentClient) Do(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

// Nothing but the timer touches this attempt, so the race detector sees whether Do has published it safely.
func TestDo_WaitsBehindEarlierRequestsWithoutAConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		movedAt := time.Now().Add(4 * time.Second)
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://a/Service/Method", nil)

		_, err := Do(silentClient{}, r, Options{Kind: Upload, Limit: testLimit, QueueMovedAt: func() time.Time { return movedAt }})
		if waited := time.Since(movedAt); !errors.As(err, new(*progress.StallError)) || waited != testLimit {
			t.Errorf("Do = %v, %v after the queue has moved, want a stall after %v", err, waited, testLimit)
		}
	})
}
