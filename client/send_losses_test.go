package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client/spool"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// reportedLosses returns the reported values by "name node reason", with "?" after those that may be counted.
func (f *fakeCluster) reportedLosses() map[string]uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	values := make(map[string]uint64)
	for _, l := range f.losses {
		key := fmt.Sprint(window.Metric(l.GetMetric()).Name(), " ", l.GetNode(), " ", l.GetReason())
		if l.GetMayBeCounted() {
			key += "?"
		}
		values[key] += l.GetValues()
	}
	return values
}

func checkLosses(t *testing.T, f *fakeCluster, want map[string]uint64) {
	t.Helper()
	if got := f.reportedLosses(); !maps.Equal(got, want) {
		t.Errorf("reported losses = %v, want %v", got, want)
	}
}

func TestLossReport_TravelsWithTheNextBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		for range 60 {
			rec.AddInt("m", 1)
			_ = rec.Add(`m{a="b"}`, math.NaN())
			rec.AddInt("bad \xff", 1)
			time.Sleep(time.Second)
		}
		_ = c.Close(t.Context())

		checkLosses(t, f, map[string]uint64{"m n1 not_finite": 60, "bad ? n1 bad_metric": 60})
		if f.emptyBatches > 1 || f.valueCount("m") != 60 {
			t.Errorf("%d empty batches and %d values, want at most the last batch to be empty, and 60", f.emptyBatches, f.valueCount("m"))
		}
	})
}

func TestLossReport_TravelsAloneWithoutValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		tracker := c.MedianTracker("m")
		for range 1000 {
			tracker.AddValue(strings.Repeat("n", 1000), 1)
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(time.Hour)

		checkLosses(t, f, map[string]uint64{"m " + strings.Repeat("n", 256) + " bad_node": 1000})
		if f.applied > 5 || c.Stats().Batches != 0 {
			t.Errorf("%d batches in 100 s, of which Stats has %d; want at most 5 and 0", f.applied, c.Stats().Batches)
		}
	})
}

func TestLossReport_DelaysCloseOnlyBriefly(t *testing.T) {
	f := func(injected fault, wantDelay time.Duration, want map[string]uint64) {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{})
			w.setFaults(func(string, string) fault { return injected })
			_ = c.Recorder("n1", RecorderOptions{}).Add("m", math.Inf(1))

			began := time.Now()
			err := c.Close(context.Background())
			if _, ok := err.(*RefusedError); !ok || time.Since(began) != wantDelay { // no other error may be joined
				t.Errorf("Close = %v after %v, want only the rejection after %v", err, time.Since(began), wantDelay)
			}
			checkLosses(t, f, want)
		})
	}
	f(noFault, 0, map[string]uint64{"m n1 not_finite": 1})
	f(hungRequest, maxLossReportWait, map[string]uint64{})
}

// A goroutine adds a value in each round trip. Close must return them as lost, but not report them.
func TestLossReport_OmitsValuesAddedDuringClose(t *testing.T) {
	f := func(value float64, ownsClient bool) {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			c, f, w := newTestClient(t, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
			tracker := c.MedianTracker("m")
			tracker.AddValue("n1", 1)
			flush(t, c)

			w.setFaults(func(string, string) fault {
				_ = tracker.AddFloat("n1", value)
				return slowRequest
			})
			tracker.AddValue("n1", 1)

			var err error
			if ownsClient {
				tracker.ownsClient = true
				err = tracker.Close()
			} else {
				err = c.Close(t.Context())
			}

			if !errors.As(err, new(*RefusedError)) || !strings.Contains(log.String(), "values lost") || f.emptyBatches > 0 {
				t.Errorf("Close = %v after %d empty batches, want a loss after none; log:\n%s", err, f.emptyBatches, &log)
			}
			checkLosses(t, f, map[string]uint64{})
		})
	}
	f(1, false)
	f(math.NaN(), false)
	f(1, true)
}

// A tracker that rejected values before its own client was closed would report those that are added in between.
func TestMedianTracker_ClosesItsClientBeforeItRejectsValues(t *testing.T) {
	c, _, _ := newTestClient(t, Options{})
	tracker := c.MedianTracker("m")
	tracker.ownsClient = true

	// Rejecting values needs the lock of each shard.
	tracker.shards[0].mu.Lock()
	done := make(chan error)
	go func() { done <- tracker.Close() }()
	for deadline := time.Now().Add(time.Minute); !c.sender.isClosed() && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	wasClosed := c.sender.isClosed()
	tracker.shards[0].mu.Unlock()

	if err := <-done; err != nil || !wasClosed {
		t.Errorf("Close = %v, and the client was closed first: %v; want nil and true", err, wasClosed)
	}
}

func TestLossReport_HasValuesAddedToAClosedRecorder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		rec := c.Recorder("n1", RecorderOptions{})
		if err := rec.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		rec.AddInt("m", 1)
		_ = c.Close(t.Context())

		checkLosses(t, f, map[string]uint64{"m n1 closed": 1})
	})
}

func TestLossReport_GeneratedNamesLeaveRoomForOtherLosses(t *testing.T) {
	f := func(reason string) {
		synctest.Test(t, func(t *testing.T) {
			c, f, _ := newTestClient(t, Options{})
			rec := c.Recorder("n1", RecorderOptions{})
			for i := range 5000 {
				clienthook.Of(c).ReportLoss(rec, fmt.Sprint("user_", i), reason, 1)
			}
			_ = rec.Add("a", math.NaN())
			_ = rec.Add("b", math.NaN())
			_ = c.Close(t.Context())

			if got := f.reportedLosses(); got["a n1 not_finite"] != 1 || got["b n1 not_finite"] != 1 {
				t.Errorf("beside %s, the report names %d and %d values of a and b, want 1 each", reason, got["a n1 not_finite"], got["b n1 not_finite"])
			}
		})
	}
	f(api.ReasonTooManySeries)
	f(api.ReasonBadMetric)
	f(api.ReasonBadLine)
}

func TestLossReport_OfADamagedSpoolNamesANode(t *testing.T) {
	f := func(hasValues bool, outage time.Duration, wantKey string) {
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			if err := os.WriteFile(filepath.Join(l.dir, spool.FileName), []byte("no database"), 0o600); err != nil {
				t.Fatal(err)
			}

			l.w.setFaults(func(string, string) fault { return lostRequest })
			c := l.start(t, Options{Logger: slog.New(slog.DiscardHandler)})
			if hasValues {
				c.Recorder("n1", RecorderOptions{}).AddInt("m", 1)
			}
			time.Sleep(outage)
			l.w.setFaults(nil)
			_ = c.Close(t.Context())

			checkLosses(t, l.f, map[string]uint64{wantKey: 0})
		})
	}
	f(true, 0, " n1 damaged_spool")
	f(true, time.Minute, " n1 damaged_spool") // the report is due, and travels ahead of the values
	f(false, 0, "  damaged_spool")
}

func TestLossReport_LeavesOutEntriesThatTheMemberNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		f.admitEntry = func(e *dmtv1.Entry) string { return map[string]string{"old": api.ReasonTooOld}[e.GetMetric()] }
		f.admit = func(b *dmtv1.Batch) error {
			for i, e := range b.GetEntries() {
				if e.GetMetric() == "corrupt" {
					field := fmt.Sprintf("batches[0].entries[%d].sketch", i)
					return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Reason: api.ReasonCorruptSketch, Field: field}, "corrupt")
				}
			}
			return nil
		}

		rec := c.Recorder("n1", RecorderOptions{})
		_ = rec.Add("m", math.NaN()) // its report must outlast the rejected batch
		for _, metric := range []string{"old", "corrupt", "m"} {
			rec.AddInt(metric, 1)
		}
		_ = c.Close(t.Context())
		checkLosses(t, f, map[string]uint64{"m n1 not_finite": 1})
	})
}

func TestLossReport_CostsNoValuesAtASizeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		f.maxRequestBytes = 1000
		rec := c.Recorder("n1", RecorderOptions{})
		for i := range 100 {
			_ = rec.Add(fmt.Sprint("m", i), math.NaN())
		}
		for i := range 10 {
			rec.AddInt(fmt.Sprintf(`m{i="%d"}`, i), 1)
		}
		time.Sleep(time.Minute)

		requests := c.Stats().Requests
		time.Sleep(time.Hour)
		if s := c.Stats(); s.AckedValues != 10 || s.Batches != 1 || s.Requests != requests {
			t.Errorf("Stats = %+v, want 10 values in one batch, and only the %d requests of the first minute", s, requests)
		}
	})
}

// The report is bounded, but its sum is exact, and it blames no name or node for the loss of another.
func TestLossReport_HasTheMissingNumber(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for _, shape := range [][2]int{{1, 1}, {3, 5}, {1, 3000}, {3000, 1}, {50, 50}} {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{MaxPendingBytes: 32 << 10})
			w.setFaults(func(string, string) fault { return lostRequest })

			sent, total := make(map[[2]string]uint64), uint64(0)
			for i := range 3000 {
				name, node := fmt.Sprint("m", rng.IntN(shape[0])), fmt.Sprint("n", rng.IntN(shape[1]))
				n := 1 + rng.Uint64N(9)
				c.Recorder(node, RecorderOptions{}).Metric(fmt.Sprintf(`%s{i="%d"}`, name, i)).AddIntN(1, n)
				sent[[2]string{name, node}] += n
				total += n
			}
			time.Sleep(15 * time.Second)
			w.setFaults(nil)
			_ = c.Close(t.Context())

			for k, s := range f.rows {
				sent[[2]string{window.Metric(k.metric).Name(), k.node}] -= s.Count()
				total -= s.Count()
			}

			var reported uint64
			for _, l := range f.losses {
				reported += l.GetValues()
				key := [2]string{window.Metric(l.GetMetric()).Name(), l.GetNode()}
				if key[0] != "" && key[1] != "" && l.GetValues() > sent[key] || key[0] == "" && shape[0] == 1 || key[1] == "" && shape[1] == 1 {
					t.Errorf("%v names and nodes: reported %v, where %d values are missing", shape, l, sent[key])
				}
			}
			if size := proto.Size(&dmtv1.IngestRequest{Losses: f.losses}); reported != total || total == 0 || size > maxLossReportBytes+1000 {
				t.Errorf("%v names and nodes: reported %d values in %d bytes, want %d", shape, reported, size, total)
			}
		})
	}
}

func TestClient_CopyContinuesUnderANewProducer(t *testing.T) {
	f := func(firstAttempt fault, wantCount uint64, wantLosses map[string]uint64) {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{})
			rec := c.Recorder("n1", RecorderOptions{})
			rec.AddInt("before", 1)
			flush(t, rec)

			// The other copy is always first with the next number.
			for seq := range uint64(5) {
				f.batches[c.sender.producer.id][seq+2] = settledBatch{hash: [32]byte{1}}
			}
			w.setFaults(func(string, string) (injected fault) {
				injected, firstAttempt = firstAttempt, noFault
				return injected
			})

			_ = rec.Add("m", math.NaN())
			for range 5 {
				rec.AddInt("m", 1)
				_ = rec.Flush(t.Context())
			}
			if got := f.valueCount("m"); got != wantCount {
				t.Errorf("%d values arrived, want %d", got, wantCount)
			}
			checkLosses(t, f, wantLosses)
		})
	}
	f(noFault, 5, map[string]uint64{"m n1 not_finite": 1})
	f(lostResponse, 4, map[string]uint64{"m n1 not_finite": 0, "m n1 conflict?": 1})
}

func TestClient_CopyNoticesAConflictOfAnEmptyBatch(t *testing.T) {
	f := func(values int) {
		synctest.Test(t, func(t *testing.T) {
			c, f, _ := newTestClient(t, Options{})
			rec := c.Recorder("n1", RecorderOptions{})
			rec.AddInt("before", 1)
			flush(t, rec)
			f.batches[c.sender.producer.id][2] = settledBatch{hash: [32]byte{1}}
			f.maxRequestBytes = 1000

			_ = rec.Add("m", math.NaN())
			for i := range values {
				rec.AddInt(fmt.Sprint("m", i), 1)
			}
			synctest.Sleep(time.Minute)

			if len(f.rows) != 1+values {
				t.Errorf("%d values arrived, want %d", len(f.rows)-1, values)
			}
			checkLosses(t, f, map[string]uint64{"m n1 not_finite": 1})
		})
	}
	f(0)   // it carries the report
	f(100) // it fills the gap of a batch that was too large
}
