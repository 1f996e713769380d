package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// failoverGateway forwards to the clusters eu and us, as a gateway does.
type failoverGateway struct {
	dmtv1connect.UnimplementedTrackerHandler
	eu, us *fakeCluster

	mu         sync.Mutex // guards the fields below
	writeTo    *fakeCluster
	statusOf   *fakeCluster // if not nil, another gateway serves the status requests
	isEUDown   bool
	retryCount int // of requests for eu while it is down
}

// newFailoverFixture returns a fixture whose addresses lead to a gateway. That writes to eu, the fixture's cluster.
func newFailoverFixture(t *testing.T) (*spoolFixture, *failoverGateway) {
	l := newSpoolFixture(t)
	g := &failoverGateway{eu: l.f, us: newFakeCluster(), writeTo: l.f}
	g.us.id = "us"
	for _, host := range []string{"a:1", "b:1", "c:1"} {
		l.w.serve(host, g)
	}
	return l, g
}

func (g *failoverGateway) set(writeTo *fakeCluster, isEUDown bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.writeTo, g.isEUDown = writeTo, isEUDown
}

func (g *failoverGateway) Status(ctx context.Context, r *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.statusOf != nil {
		return g.statusOf.Status(ctx, r)
	}
	return g.writeTo.Status(ctx, r)
}

func (g *failoverGateway) Ingest(ctx context.Context, r *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.writeTo == g.eu && g.isEUDown {
		return nil, api.Error(connect.CodeUnavailable, api.Detail(api.ReasonClusterUnavailable, api.FieldConnection, "eu"), "refused")
	}
	b := r.GetBatches()[0]
	if api.RequestHeader(ctx).Get(api.InDoubtHeader) != "" && b.GetClusterId() == g.eu.id && len(b.GetEntries()) == 0 {
		if !g.isEUDown {
			return g.eu.Ingest(ctx, r)
		}
		g.retryCount++
	}
	return g.writeTo.Ingest(ctx, r)
}

func (g *failoverGateway) checkCounts(t *testing.T, metric string, inEU, inUS uint64) {
	t.Helper()
	if eu, us := g.eu.valueCount(metric), g.us.valueCount(metric); eu != inEU || us != inUS {
		t.Errorf("eu has %d values of %s and us %d, want %d and %d", eu, metric, us, inEU, inUS)
	}
}

// failOver sends one batch of "doubtful" values to eu without a response, and a value of "unsent" after eu has
// failed. It then makes the gateway write to us.
func failOver(t *testing.T, l *spoolFixture, g *failoverGateway, rec *Recorder, doubtfulValues int) {
	t.Helper()
	rec.AddInt("first", 1)
	flush(t, rec)

	l.w.setFaults(func(string, string) fault { return lostResponse })
	list := newDeltaList(&rec.sourceState)
	for i := range doubtfulValues {
		var s sketch.Sketch
		s.AddInt(1)
		list.addSketch("doubtful", rec.node, 10*int64(i), &s)
	}
	rec.sender.enqueue(list)
	time.Sleep(time.Minute)

	g.set(g.eu, true)
	l.w.setFaults(nil)
	rec.AddInt("unsent", 1)
	time.Sleep(time.Minute)

	g.set(g.us, true)
	time.Sleep(time.Minute)
}

func TestSetAside_BatchWaitsForItsClusterAndHoldsUpNothing(t *testing.T) {
	t.Parallel()
	for _, isRestarted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l, g := newFailoverFixture(t)
			g.eu.precision = 5 // the values that move were encoded for eu
			o := Options{Logger: quietLogger, MaxInFlight: 2, MaxPendingBytes: 10 * deltaOverheadBytes}
			c := l.start(t, o)
			rec := c.Recorder("n1", RecorderOptions{})
			failOver(t, l, g, rec, 7)
			g.checkCounts(t, "unsent", 0, 1)

			if isRestarted {
				err := c.Close(t.Context())
				if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Values != 7 || unsent.Spooled != 7 {
					t.Errorf("Close = %v, want 7 values in the spool", err)
				}
				c = l.start(t, o)
				rec = c.Recorder("n1", RecorderOptions{})
				time.Sleep(time.Minute)
			}

			for i := range 5 { // together with the batch, they exceed the memory limit
				rec.AddInt(fmt.Sprint("new", i), 1)
			}
			if err := rec.Flush(t.Context()); err != nil && !errors.As(err, new(*UnsentError)) {
				t.Errorf("Flush = %v, want no loss", err)
			}
			g.checkCounts(t, "new0", 0, 1)

			time.Sleep(time.Hour)
			g.mu.Lock()
			if g.retryCount > 3*60 {
				t.Errorf("%d attempts in an hour, want a back-off", g.retryCount)
			}
			g.mu.Unlock()

			g.set(g.us, false)
			time.Sleep(setAsideRetryMax + time.Minute)
			if pending := c.Stats().PendingBytes; pending != 0 {
				t.Errorf("%d bytes are pending after eu has returned, want 0", pending)
			}
			mustClose(t, c)
			g.checkCounts(t, "doubtful", 7, 0)
			checkSpoolEmpty(t, l.dir)
		})
	}
}

func TestSetAside_CloseTriesOnceMore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := l.start(t, Options{Logger: quietLogger})
		failOver(t, l, g, c.Recorder("n1", RecorderOptions{}), 1)
		time.Sleep(time.Hour)

		g.set(g.us, false)
		mustClose(t, c)
	})
}

func TestSetAside_BatchIsGivenUpAfterAWeekOfTheClusters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := (&spoolFixture{f: l.f, w: l.w}).start(t, Options{Logger: quietLogger})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		failOver(t, l, g, rec, 2)

		for _, days := range []int{6, 8} {
			wantDropped := map[int]uint64{6: 0, 8: 2}[days]
			g.us.mu.Lock()
			g.us.clockLag = -time.Duration(days) * 24 * time.Hour
			g.us.mu.Unlock()
			rec.AddInt("new", 1)
			time.Sleep(time.Minute)

			if dropped := c.Stats().Dropped; dropped != wantDropped {
				t.Errorf("%d values are dropped after %d days, want %d", dropped, days, wantDropped)
			}
		}
		checkLosses(t, g.us, map[string]uint64{"doubtful n1 age?": 2})
	})
}

// Behind a load balancer, the status may always come from a gateway that writes to another cluster. The batch arrives
// once a retry reaches that gateway, or once the gateways agree.
func TestSetAside_BatchStopsAlternatingBetweenGateways(t *testing.T) {
	t.Parallel()
	for _, inEU := range []uint64{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			l, g := newFailoverFixture(t)
			g.statusOf, g.writeTo = g.eu, g.us
			c := l.start(t, Options{Logger: quietLogger})
			c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			time.Sleep(2 * time.Minute)

			g.mu.Lock()
			g.statusOf = nil
			g.mu.Unlock()
			if inEU > 0 {
				g.set(g.eu, false)
			}
			time.Sleep(2 * setAsideRetryMax)

			mustClose(t, c)
			g.checkCounts(t, "m", inEU, 1-inEU)
		})
	}
}

// The attempts at the wrong cluster must not use up those that a batch needs to get rid of a bad entry.
func TestSetAside_AlternatingCostsNoValidEntry(t *testing.T) {
	t.Parallel()
	for _, inEU := range []uint64{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			l, g := newFailoverFixture(t)
			g.statusOf, g.writeTo = g.eu, g.us
			c := l.start(t, Options{Logger: quietLogger})
			c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			c.Recorder("bad", RecorderOptions{}).AddInt("m", 1)
			time.Sleep(2 * time.Minute)

			g.mu.Lock()
			g.statusOf = nil
			g.writeTo = []*fakeCluster{g.us, g.eu}[inEU]
			g.writeTo.checkRequest = func(r *dmtv1.IngestRequest) error {
				if r.GetBatches()[0].GetClusterId() != g.writeTo.id {
					return nil
				}
				return rejectBadNode(r.GetBatches()[0])
			}
			g.mu.Unlock()
			time.Sleep(2 * setAsideRetryMax)

			if err := c.Close(t.Context()); !errors.As(err, new(*RefusedError)) {
				t.Errorf("Close = %v, want the loss of the bad entry", err)
			}
			g.checkCounts(t, "m", inEU, 1-inEU)
		})
	}
}

// Seeds decide when responses and requests are lost, eu fails, the gateway changes its cluster, the disk is full, and the
// process is killed or closed.
func TestSetAside_CountsEachValueOnceThroughFailovers(t *testing.T) {
	t.Parallel()
	first := testenv.Seed(t)
	for i := range uint64(testenv.Rounds(3, 100)) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(first+i, 0))
			l, g := newFailoverFixture(t)
			c := l.start(t, Options{Logger: quietLogger})
			var makeRoom func()
			var spooled []string
			for step := range 40 {
				metric := fmt.Sprint("m", step)
				c.Recorder("n1", RecorderOptions{}).AddInt(metric, 1)
				if c.Sync(t.Context()) == nil {
					spooled = append(spooled, metric)
				}

				switch random.IntN(7) {
				case 0, 1:
					g.set([]*fakeCluster{g.eu, g.us}[random.IntN(2)], random.IntN(2) == 0)
				case 2:
					f := []fault{lostRequest, lostResponse}[random.IntN(2)]
					l.w.setFaults(func(string, string) fault { return f })
				case 3:
					l.w.setFaults(nil)
				case 4:
					if makeRoom != nil {
						makeRoom()
						makeRoom = nil
						break
					}
					makeRoom = l.failRewrites(t, syscall.ENOSPC)
					requireRewrite(c)
				case 5:
					clienthook.Of(c).Kill()
					c = l.start(t, Options{Logger: quietLogger})
				case 6:
					closeNow(t, c)
					c = l.start(t, Options{Logger: quietLogger})
				}
				time.Sleep(time.Duration(random.IntN(30)) * time.Second)
			}

			if makeRoom != nil {
				makeRoom()
			}
			l.w.setFaults(nil)
			for _, cluster := range []*fakeCluster{g.eu, g.us} {
				g.set(cluster, false)
				time.Sleep(2 * setAsideRetryMax)
			}
			mustClose(t, c)

			for step := range 40 {
				metric := fmt.Sprint("m", step)
				n := g.eu.valueCount(metric) + g.us.valueCount(metric)
				if n > 1 || n == 0 && slices.Contains(spooled, metric) {
					t.Errorf("seed %d: %s counts %d times, want once", first+i, metric, n)
				}
			}
		})
	}
}

// No attempt has reached eu, so the next process need not wait for it.
func TestClose_SpoolsABatchWithoutDoubtAsDeltas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		g.set(g.eu, true)
		c := l.start(t, Options{Logger: quietLogger})
		c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
		time.Sleep(time.Minute)
		closeNow(t, c)

		g.set(g.us, true)
		mustClose(t, l.start(t, Options{}))
		g.checkCounts(t, "m", 0, 1)
	})
}

func TestSetAside_NextFlushReportsTheValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := l.start(t, Options{Logger: quietLogger})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		failOver(t, l, g, rec, 3)

		flush(t, c.Recorder("other", RecorderOptions{}))
		err := rec.Flush(t.Context())
		if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Values != 3 || unsent.Batches != 1 {
			t.Errorf("Flush = %v, want 3 values in 1 batch", err)
		}
		flush(t, rec)

		checkUnsent(t, "Recorder.Close", rec.Close(t.Context()), 3)
	})
}

func checkUnsent(t *testing.T, call string, err error, values uint64) {
	t.Helper()
	unsent, _ := errors.AsType[*UnsentError](err)
	if unsent == nil || unsent.Values != values || errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("%s = %v, want %d unsent values without a timeout", call, err, values)
	}
}

func TestSetAside_ClientFlushReportsAClosedRecorder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := l.start(t, Options{Logger: quietLogger})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		failOver(t, l, g, rec, 3)
		checkUnsent(t, "Recorder.Close", rec.Close(t.Context()), 3)
		time.Sleep(time.Minute)

		checkUnsent(t, "Client.Flush", c.Flush(t.Context()), 3)
	})
}

// The former cluster returns for the last attempt and lacks the batch, and the new one is busy.
func TestSetAside_CloseReportsRequeuedValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := l.startWithoutSpool(t)
		rec := c.Recorder("n1", RecorderOptions{})
		loseRequests(t, l, c, func() {
			rec.AddInt("a", 1)
			rec.AddInt("b", 1)
		})
		g.set(g.us, true)
		l.w.setFaults(nil)
		time.Sleep(time.Hour)

		g.us.admit = func(*dmtv1.Batch) error {
			return api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: 50}, "busy")
		}
		g.set(g.us, false)
		if err := c.Close(t.Context()); !errors.As(err, new(*UnsentError)) {
			t.Errorf("Close = %v, want an UnsentError", err)
		}
	})
}

// loseRequests leaves the values that record adds in a batch that is in doubt, but has not reached the cluster.
func loseRequests(t *testing.T, l *spoolFixture, c *Client, record func()) {
	t.Helper()
	c.Recorder("n1", RecorderOptions{}).AddInt("first", 1)
	flush(t, c)

	l.w.setFaults(func(string, string) fault { return lostRequest })
	record()
	time.Sleep(time.Minute)
}

func TestSetAside_MedianReportsTheValues(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.startWithoutSpool(t)
		defer clienthook.Of(c).Kill()
		tracker := c.MedianTracker("m")
		loseRequests(t, l, c, func() { tracker.AddValue("n1", 1000) })
		l.f.mu.Lock()
		l.f.id = "recreated"
		l.f.mu.Unlock()
		l.w.setFaults(nil)

		tracker.AddValue("n1", 1)
		ans, err := tracker.Median(t.Context())
		if len(ans.Results) != 1 {
			t.Errorf("Median = %v, want a result", ans)
		}
		checkUnsent(t, "Median", err, 1)
		checkUnsent(t, "Err", tracker.Err(), 1)
		checkUnsent(t, "Close", tracker.Close(), 1)
	})
}

// The batch for the old cluster fails one run, which reports its loss after a week.
func TestSetAside_DailyJobOutlivesItsCluster(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		c := l.start(t, Options{Logger: quietLogger})
		loseRequests(t, l, c, func() { c.Recorder("n1", RecorderOptions{}).AddInt("m", 1) })
		clienthook.Of(c).Kill()
		l.f.id = "recreated"
		l.w.setFaults(nil)

		for day := range 9 {
			c := l.start(t, Options{Logger: quietLogger})
			c.Recorder("n1", RecorderOptions{}).AddInt("job", 1)
			err := errors.Join(c.Flush(t.Context()), c.Close(t.Context()))
			if (err != nil) != (day == 7) || errors.As(err, new(*UnsentError)) {
				t.Errorf("day %d: Flush and Close = %v, want only a loss on day 7", day, err)
			}
			time.Sleep(24 * time.Hour)
		}
		checkSpoolEmpty(t, l.dir)
	})
}

func TestSetAside_IdleTimeDoesNotAgeABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		c := l.start(t, Options{Logger: quietLogger, SpoolAge: time.Hour})
		defer clienthook.Of(c).Kill()
		rec := c.Recorder("n1", RecorderOptions{})
		loseRequests(t, l, c, func() {
			time.Sleep(2 * time.Hour)
			rec.AddInt("m", 1)
		})
		g.set(g.us, true)
		l.w.setFaults(nil)
		rec.AddInt("new", 1)
		time.Sleep(2 * time.Minute)

		if dropped := c.Stats().Dropped; dropped > 0 {
			t.Errorf("%d values are dropped after 3 minutes, want 0", dropped)
		}
	})
}

// checkMemoryIsBounded records ten series for the given number of buckets. It expects at most three times the memory limit.
func checkMemoryIsBounded(t *testing.T, c *Client, buckets int) {
	t.Helper()
	rec := c.Recorder("n1", RecorderOptions{})
	for range buckets {
		for i := range 10 {
			rec.AddInt(fmt.Sprint("m", i), 1)
		}
		time.Sleep(10 * time.Second)
	}

	if pending, limit := c.Stats().PendingBytes, 3*c.options.MaxPendingBytes; pending > limit {
		t.Errorf("%d bytes are pending, want at most %d", pending, limit)
	}
}

func TestSetAside_MemoryIsBoundedIfGatewaysDisagree(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		g.statusOf = g.eu
		g.set(g.us, true)
		c := (&spoolFixture{f: l.f, w: l.w}).start(t, Options{Logger: quietLogger, MaxPendingBytes: 10000})
		defer clienthook.Of(c).Kill()
		checkMemoryIsBounded(t, c, 60)
	})
}

// The file has four batches that eu has never received. A restart would send them there, so they need a new file.
func TestDrain_RejectedBatchesOfAFullDiskHoldUpNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, g := newFailoverFixture(t)
		g.set(g.eu, true)
		c := l.start(t, Options{Logger: quietLogger})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 10 {
			rec.AddInt("m", 1)
			time.Sleep(20 * time.Second)
		}
		makeRoom := l.failRewrites(t, syscall.ENOSPC)
		requireRewrite(c)
		time.Sleep(time.Minute)

		g.set(g.us, true)
		rec.AddInt("new", 1)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		checkUnsent(t, "Flush", c.Flush(ctx), defaultMaxInFlight)
		g.checkCounts(t, "new", 0, 1)
		g.checkCounts(t, "m", 0, 10-defaultMaxInFlight)

		makeRoom()
		if err := c.Sync(ctx); err != nil {
			t.Fatalf("Sync = %v, want nil", err)
		}
		flush(t, c)
		g.checkCounts(t, "m", 0, 10)
		mustClose(t, c)
		checkSpoolEmpty(t, l.dir)
	})
}

// A process drains a full disk while eu refuses connections. After a stop, its marked batch is certainly unsent. After a
// kill it is in doubt, and the backlog waits with it.
func TestDrain_MarkedBatchMeetsANewCluster(t *testing.T) {
	t.Parallel()
	for _, isKilled := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l, g := newFailoverFixture(t)
			l.fillDiskWithBacklog(t, 40)
			l.w.setFaults(nil)
			g.set(g.eu, true)
			c := l.startWithoutSpool(t)
			c.sender.queue.reducedMaxBatchBytes = 1 // one delta for each batch
			if err := c.sender.openSpool(l.dir, false); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			if isKilled {
				clienthook.Of(c).Kill()
			} else {
				closeNow(t, c)
			}

			g.set(g.us, true)
			c = l.start(t, Options{Logger: quietLogger})
			c.Recorder("n1", RecorderOptions{}).AddInt("new", 1)
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			if err := c.Flush(ctx); err != nil {
				t.Errorf("killed %v: Flush = %v, want nil", isKilled, err)
			}
			g.checkCounts(t, "new", 0, 1)

			if isKilled {
				g.set(g.us, false)
				time.Sleep(setAsideRetryMax)
			}
			g.checkCounts(t, "old", 0, 40)
			mustClose(t, c)
		})
	}
}

// The status always comes from a gateway for another cluster, so each batch is rejected at once.
func TestClose_PausesBeforeItRepeatsALossReport(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const maxStatusCalls = 100

		l, g := newFailoverFixture(t)
		g.statusOf, g.writeTo = g.eu, g.us
		c, err := New([]string{"a:1"}, Options{HTTPClient: l.w, Logger: quietLogger})
		if err != nil {
			t.Fatal(err)
		}
		c.Recorder("n1", RecorderOptions{}).AddInt("not a name", 1)

		// Without a pause, the time of the test would stand still.
		var requests atomic.Int64
		l.w.setFaults(func(string, string) fault {
			if requests.Add(1) > 20*maxStatusCalls {
				return lostRequest
			}
			return noFault
		})

		if err := c.Close(t.Context()); !errors.As(err, new(*RefusedError)) {
			t.Errorf("Close = %v, want the loss", err)
		}
		if n := g.eu.statusCalls; n > maxStatusCalls {
			t.Errorf("Close has requested the status %d times, want at most %d", n, maxStatusCalls)
		}
	})
}
