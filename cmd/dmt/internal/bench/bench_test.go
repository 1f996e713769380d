package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestBench_ChoosesScenarios(t *testing.T) {
	f := func(local bool, asked, want string) {
		t.Helper()
		a := &options{isLocal: local, scenarioNames: strings.Fields(asked)}
		list, err := a.selectedScenarios()
		var names []string
		for _, sc := range list {
			names = append(names, sc.name)
		}
		got := strings.Join(names, " ")
		if err != nil {
			got = fmt.Sprintf("exit code %d", cli.ExitCode(err))
		}
		if got != want {
			t.Errorf("%q with local %v gives %s, want %s", asked, local, got, want)
		}
	}
	f(true, "all", "ingest single paced query nodes disk failover restart catchup")
	f(false, "all", "ingest single paced query disk")
	f(true, "disk ingest disk", "ingest disk")
	f(true, "fleet all", "ingest single paced query nodes disk failover restart catchup fleet")
	f(false, "fleet", "fleet")
	f(false, "ingest failover", "exit code 2")
	f(true, "ingest speed", "exit code 2")
}

func TestFigureText_ThreeDigitsThatMeanSomething(t *testing.T) {
	f := func(v float64, want string) {
		t.Helper()
		if got := formatResultValue(v); got != want {
			t.Errorf("%v is shown as %s, want %s", v, got, want)
		}
	}
	f(0, "0.00")
	f(0.126, "0.13")
	f(9.876, "9.88")
	f(12.34, "12.3")
	f(123.5, "124")
	f(1234567.8, "1,234,568")
	f(1e18, "1e+18")
}

// stub is a member that takes batches as told.
type stub struct {
	dmtv1connect.UnimplementedTrackerHandler

	mu   sync.Mutex // guards what follows
	seen []uint64   // numbers of batches, in the order they came
	take func(call int) error
}

func (s *stub) Ingest(_ context.Context, req *connect.Request[dmtv1.IngestRequest]) (*connect.Response[dmtv1.IngestResponse], error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = append(s.seen, req.Msg.GetBatches()[0].GetSeq())
	if err := s.take(len(s.seen)); err != nil {
		return nil, err
	}
	return connect.NewResponse(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{}}}), nil
}

// against returns a bench whose only member is the stub.
func against(t *testing.T, s *stub) *scenarioRun {
	t.Helper()
	_, handler := dmtv1connect.NewTrackerHandler(s)
	b := serving(t, handler)
	b.metric, b.sampleSketches, b.writeTargets = "m", make([][]byte, sampleSketchCount), []writeTarget{b.newWriteTarget(b.addrs[0])}
	return b
}

func TestProducer_RepeatsABatchUnderItsNumber(t *testing.T) {
	s := &stub{take: func(call int) error {
		if call == 1 || call == 3 {
			return connect.NewError(connect.CodeUnavailable, errors.New("no leader"))
		}
		return nil
	}}
	b := against(t, s)
	p := b.newProducer(0)
	for range 2 {
		p.addSketch("m", 1, 0)
		if _, err := p.sendBatch(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := fmt.Sprint(s.seen); got != "[1 1 2 2]" || b.retryCount.Load() != 2 {
		t.Errorf("batches came as %s with %d retries, want [1 1 2 2] with 2", got, b.retryCount.Load())
	}
	s.take = func(int) error { return connect.NewError(connect.CodeInvalidArgument, errors.New("no")) }
	if _, err := p.sendBatch(t.Context()); cli.ExitCode(err) != cli.ExitRefused {
		t.Errorf("a refusal: %v, want exit code 5 at once", err)
	}
	s.take = func(int) error { return nil }
	if err := rejectionError(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{RefusedCount: 1, Refused: []*dmtv1.Refusal{{Reason: "too_old"}}}}}); err == nil {
		t.Error("refused entries go unnoticed")
	}
	var refused *client.RefusedError
	if !errors.As(rejectionError(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{RefusedCount: 3}}}), &refused) || refused.Sketches != 3 {
		t.Errorf("refused entries: %+v", refused)
	}
}

// TestDrive_AStallIsSeenByAllWhoWereDue pins what makes latencies at a rate
// honest: they count from when a call was due, not from when it got its turn.
func TestDrive_AStallIsSeenByAllWhoWereDue(t *testing.T) {
	const stall = 400 * time.Millisecond
	s := &stub{take: func(call int) error {
		if call == 20 {
			time.Sleep(stall) // the stall itself
		}
		return nil
	}}
	got, err := against(t, s).runLoad(t.Context(), loadSpec{duration: time.Second, clientCount: 2, batchSize: 1, nodeCount: 10, sketchesPerSecond: 100})
	if err != nil {
		t.Fatal(err)
	}
	if got.callCount != 100 {
		t.Errorf("%d calls in a second at 100/s", got.callCount)
	}
	// Some 40 calls fell due during the stall, and waited half of it on average.
	if p80 := got.latencyMillis(0.8); p80 < 100 {
		t.Errorf("p80 = %.0f ms around a stall of %v: those who were due do not see it", p80, stall)
	}
}

func TestFill_WritesEveryBucketOnceInOrder(t *testing.T) {
	s := &stub{take: func(int) error { return nil }}
	b := against(t, s)
	b.opts.batchSize, b.opts.clientCount, b.opts.seed = 4, 3, 1
	got, err := b.backfill(t.Context(), 10, 0, 7, time.Minute)
	if err != nil || got.completeBucketCount != 7 || got.sketchCount != 70 || got.sketchesPerSecond <= 0 {
		t.Fatalf("fill = %+v, %v, want all 7 buckets", got, err)
	}
	if len(s.seen) != 3*7 {
		t.Errorf("%d batches, want 3 of at most 4 nodes in each of 7 buckets", len(s.seen))
	}
}

// More clients than the cluster can serve leave a queue at the end of a load. The members
// spend CPU time on it, so it belongs to the work and to the elapsed time.
func TestDrive_CountsTheCallsInFlightAtTheEnd(t *testing.T) {
	const serviceTime = 10 * time.Millisecond
	f := func(l loadSpec) {
		t.Helper()
		s := &stub{take: func(int) error {
			time.Sleep(serviceTime) // one call at a time
			return nil
		}}
		got, err := against(t, s).runLoad(t.Context(), l)
		if err != nil {
			t.Fatal(err)
		}
		if got.callCount != uint64(len(s.seen)) {
			t.Errorf("drive(%+v) counts %d calls, the member served %d", l, got.callCount, len(s.seen))
		}
		if busy := time.Duration(len(s.seen)) * serviceTime; got.elapsed < busy {
			t.Errorf("drive(%+v) reports %v, the member was busy for %v", l, got.elapsed, busy)
		}
	}
	f(loadSpec{duration: 30 * time.Millisecond, clientCount: 10, batchSize: 1, nodeCount: 10})
	f(loadSpec{duration: 30 * time.Millisecond, clientCount: 10, batchSize: 1, nodeCount: 10, sketchesPerSecond: 300})
}

func TestDrive_CountsOnlyItsOwnRetries(t *testing.T) {
	b := against(t, &stub{take: func(int) error { return nil }})
	b.retryCount.Store(5) // of the warm-up
	got, err := b.runLoad(t.Context(), loadSpec{duration: time.Millisecond, clientCount: 1, batchSize: 1, nodeCount: 1})
	if err != nil || got.retryCount != 0 {
		t.Errorf("drive = %+v, %v, want no retries", got, err)
	}
}

func TestFill_CountsAnIncompleteBucket(t *testing.T) {
	const timeout = 200 * time.Millisecond
	s := &stub{take: func(call int) error {
		if call == 4 {
			time.Sleep(timeout)
		}
		return nil
	}}
	b := against(t, s)
	b.opts.batchSize, b.opts.clientCount = 4, 1
	got, err := b.backfill(t.Context(), 10, 0, 7, timeout)
	if len(s.seen) < 4 {
		t.Skip("the machine stalled before the second bucket")
	}
	if err != nil || got.completeBucketCount != 1 || got.sketchCount != 14 {
		t.Errorf("fill = %+v, %v, want one bucket of 10 sketches, and 4 more", got, err)
	}
}

// flushingMember has an empty head, and a flush that ends after its metrics were read twice.
type flushingMember struct {
	dmtv1connect.UnimplementedTrackerHandler
	scrapes atomic.Int64
}

func (m *flushingMember) Status(context.Context, *connect.Request[dmtv1.StatusRequest]) (*connect.Response[dmtv1.StatusResponse], error) {
	if m.scrapes.Load() <= 2 {
		return connect.NewResponse(&dmtv1.StatusResponse{DataBytes: 100}), nil
	}
	return connect.NewResponse(&dmtv1.StatusResponse{DataBytes: 900}), nil
}

func TestSettled_WaitsForTheRunningFlush(t *testing.T) {
	m := &flushingMember{}
	mux := http.NewServeMux()
	mux.Handle(dmtv1connect.NewTrackerHandler(m))
	mux.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		if m.scrapes.Add(1) <= 2 {
			fmt.Fprintln(w, "dmt_store_flushing 1")
		}
	})
	b := serving(t, mux)
	if got, err := b.flushedStateFileBytes(t.Context()); got != 900 || err != nil {
		t.Errorf("settled = %d, %v, want the 900 bytes after the flush", got, err)
	}
}

// serving returns a bench whose only member is a handler.
func serving(t *testing.T, h http.Handler) *scenarioRun {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	b := &scenarioRun{opts: &options{}, transport: &http.Transport{}, addrs: []string{srv.URL}, streams: cli.Streams{Err: io.Discard}}
	t.Cleanup(b.transport.CloseIdleConnections)
	return b
}
