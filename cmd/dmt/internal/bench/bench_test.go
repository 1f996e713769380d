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

func TestOptions_SelectsScenarios(t *testing.T) {
	f := func(local bool, requested, want string) {
		t.Helper()
		a := &options{startsOwnCluster: local, scenarioNames: strings.Fields(requested)}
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
			t.Errorf("%q with local %v gives %s, want %s", requested, local, got, want)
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

func TestFormatResultValue_ThreeSignificantDigits(t *testing.T) {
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

// stubMember is a fake member whose response to each batch is decided by a callback.
type stubMember struct {
	dmtv1connect.UnimplementedTrackerHandler

	mu           sync.Mutex // guards the fields below
	receivedSeqs []uint64   // sequence numbers of the batches, in order of arrival
	onIngest     func(call int) error
}

func (s *stubMember) Ingest(_ context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.receivedSeqs = append(s.receivedSeqs, req.GetBatches()[0].GetSeq())
	if err := s.onIngest(len(s.receivedSeqs)); err != nil {
		return nil, err
	}
	return &dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{}}}, nil
}

// newRunWithStub returns a scenarioRun whose only member is the stub.
func newRunWithStub(t *testing.T, s *stubMember) *scenarioRun {
	t.Helper()
	_, handler := dmtv1connect.NewTrackerHandler(s)
	b := newRunWithHandler(t, handler)
	b.metric, b.sampleSketches, b.writeTargets = "m", make([][]byte, sampleSketchCount), []writeTarget{b.newWriteTarget(b.addrs[0])}
	return b
}

func TestProducer_RetriesWithSameSequenceNumber(t *testing.T) {
	s := &stubMember{onIngest: func(call int) error {
		if call == 1 || call == 3 {
			return connect.NewError(connect.CodeUnavailable, errors.New("no leader"))
		}
		return nil
	}}
	b := newRunWithStub(t, s)
	p := b.newProducer(0)
	for range 2 {
		p.addSketch("m", 1, 0)
		if _, err := p.sendBatch(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := fmt.Sprint(s.receivedSeqs); got != "[1 1 2 2]" || b.retryCount.Load() != 2 {
		t.Errorf("batches came as %s with %d retries, want [1 1 2 2] with 2", got, b.retryCount.Load())
	}
	s.onIngest = func(int) error { return connect.NewError(connect.CodeInvalidArgument, errors.New("no")) }
	if _, err := p.sendBatch(t.Context()); cli.ExitCode(err) != cli.ExitRefused {
		t.Errorf("rejected batch: %v, want exit code 5 without a retry", err)
	}
	s.onIngest = func(int) error { return nil }
	if err := rejectionError(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{RefusedCount: 1, Refused: []*dmtv1.Refusal{{Reason: "too_old"}}}}}); err == nil {
		t.Error("rejectionError ignores rejected entries")
	}
	var refused *client.RefusedError
	if !errors.As(rejectionError(&dmtv1.IngestResponse{Results: []*dmtv1.BatchResult{{RefusedCount: 3}}}), &refused) || refused.Sketches != 3 {
		t.Errorf("rejectionError = %+v, want 3 rejected sketches", refused)
	}
}

// At a fixed rate, latency is measured from a call's scheduled time, not from when it was sent.
// Otherwise a stall would affect only one call (coordinated omission).
func TestRunLoad_AvoidsCoordinatedOmission(t *testing.T) {
	const stall = 400 * time.Millisecond
	s := &stubMember{onIngest: func(call int) error {
		if call == 20 {
			time.Sleep(stall) // simulate a stalled member
		}
		return nil
	}}
	got, err := newRunWithStub(t, s).runLoad(t.Context(), loadSpec{duration: time.Second, clientCount: 2, batchSize: 1, nodeCount: 10, sketchesPerSecond: 100})
	if err != nil {
		t.Fatal(err)
	}
	if got.callCount != 100 {
		t.Errorf("%d calls in a second at 100/s", got.callCount)
	}
	// About 40 calls were scheduled during the stall, and waited for half of it on average.
	if p80 := got.latencyMillis(0.8); p80 < 100 {
		t.Errorf("p80 = %.0f ms around a stall of %v, want the calls scheduled during the stall to include it", p80, stall)
	}
}

func TestBackfill_WritesEveryBucketOnce(t *testing.T) {
	s := &stubMember{onIngest: func(int) error { return nil }}
	b := newRunWithStub(t, s)
	b.opts.batchSize, b.opts.clientCount, b.opts.seed = 4, 3, 1
	got, err := b.backfill(t.Context(), 10, 0, 7, time.Minute)
	if err != nil || got.completeBucketCount != 7 || got.sketchCount != 70 || got.sketchesPerSecond <= 0 {
		t.Fatalf("backfill = %+v, %v, want all 7 buckets", got, err)
	}
	if len(s.receivedSeqs) != 3*7 {
		t.Errorf("%d batches, want 3 of at most 4 nodes in each of 7 buckets", len(s.receivedSeqs))
	}
}

// If there are more clients than the cluster can serve, calls are still queued at the end of a
// load. The members spend CPU time on them, so they must be included in the call count and the
// elapsed time.
func TestRunLoad_IncludesCallsInFlightAtEnd(t *testing.T) {
	const serviceTime = 10 * time.Millisecond
	f := func(l loadSpec) {
		t.Helper()
		s := &stubMember{onIngest: func(int) error {
			time.Sleep(serviceTime) // the stub's mutex serialises the calls
			return nil
		}}
		got, err := newRunWithStub(t, s).runLoad(t.Context(), l)
		if err != nil {
			t.Fatal(err)
		}
		if got.callCount != uint64(len(s.receivedSeqs)) {
			t.Errorf("runLoad(%+v) counts %d calls, the member served %d", l, got.callCount, len(s.receivedSeqs))
		}
		if busy := time.Duration(len(s.receivedSeqs)) * serviceTime; got.elapsed < busy {
			t.Errorf("runLoad(%+v) reports %v, the member was busy for %v", l, got.elapsed, busy)
		}
	}
	f(loadSpec{duration: 30 * time.Millisecond, clientCount: 10, batchSize: 1, nodeCount: 10})
	f(loadSpec{duration: 30 * time.Millisecond, clientCount: 10, batchSize: 1, nodeCount: 10, sketchesPerSecond: 300})
}

func TestRunLoad_ExcludesEarlierRetries(t *testing.T) {
	b := newRunWithStub(t, &stubMember{onIngest: func(int) error { return nil }})
	b.retryCount.Store(5) // retries left over from the warm-up
	got, err := b.runLoad(t.Context(), loadSpec{duration: time.Millisecond, clientCount: 1, batchSize: 1, nodeCount: 1})
	if err != nil || got.retryCount != 0 {
		t.Errorf("runLoad = %+v, %v, want no retries", got, err)
	}
}

func TestBackfill_IncludesIncompleteBucket(t *testing.T) {
	const timeout = 200 * time.Millisecond
	s := &stubMember{onIngest: func(call int) error {
		if call == 4 {
			time.Sleep(timeout)
		}
		return nil
	}}
	b := newRunWithStub(t, s)
	b.opts.batchSize, b.opts.clientCount = 4, 1
	got, err := b.backfill(t.Context(), 10, 0, 7, timeout)
	if len(s.receivedSeqs) < 4 {
		t.Skip("the machine stalled before the second bucket")
	}
	if err != nil || got.completeBucketCount != 1 || got.sketchCount != 14 {
		t.Errorf("backfill = %+v, %v, want one bucket of 10 sketches, and 4 more", got, err)
	}
}

// flushingMember is a fake member with an empty head. Its running flush ends after its metrics have
// been scraped twice.
type flushingMember struct {
	dmtv1connect.UnimplementedTrackerHandler
	scrapes atomic.Int64
}

func (m *flushingMember) Status(context.Context, *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	if m.scrapes.Load() <= 2 {
		return &dmtv1.StatusResponse{DataBytes: 100}, nil
	}
	return &dmtv1.StatusResponse{DataBytes: 900}, nil
}

func TestFlushedStateFileBytes_WaitsForRunningFlush(t *testing.T) {
	m := &flushingMember{}
	mux := http.NewServeMux()
	mux.Handle(dmtv1connect.NewTrackerHandler(m))
	mux.HandleFunc("/metrics", func(w http.ResponseWriter, _ *http.Request) {
		if m.scrapes.Add(1) <= 2 {
			fmt.Fprintln(w, "dmt_store_flushing 1")
		}
	})
	b := newRunWithHandler(t, mux)
	if got, err := b.flushedStateFileBytes(t.Context()); got != 900 || err != nil {
		t.Errorf("flushedStateFileBytes = %d, %v, want the 900 bytes after the flush", got, err)
	}
}

// newRunWithHandler returns a scenarioRun whose only member is served by h.
func newRunWithHandler(t *testing.T, h http.Handler) *scenarioRun {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	b := &scenarioRun{opts: &options{}, transport: &http.Transport{}, addrs: []string{srv.URL}, streams: cli.Streams{Err: io.Discard}}
	t.Cleanup(b.transport.CloseIdleConnections)
	return b
}
