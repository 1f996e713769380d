package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// row is the key of one stored sketch.
type row struct {
	metric, node string
	start        int64
}

// fakeCluster is an in-memory cluster that implements the real protocol. It deduplicates batches by
// producer and sequence number, records protocol violations, and can inject failures.
type fakeCluster struct {
	dmtv1connect.UnimplementedTrackerHandler

	mu           sync.Mutex // guards the fields below
	id           string
	precision    int
	rows         map[row]*sketch.Sketch
	widths       map[row]int64 // largest bucket width received for each row
	batches      map[[16]byte]map[uint64]settledBatch
	low          map[[16]byte]uint64
	sendSpreadMs uint32
	statusCalls  int
	clockLag     time.Duration // how far the log clock is behind the real time
	logFloor     time.Time     // the log clock stays there while the members' clock is earlier
	agreesOnTime bool          // three voters agree on the log clock
	applied      int           // number of applied batches
	emptyBatches int
	losses       []*dmtv1.LossReport // those that came with a new batch
	violations   []string            // protocol violations by the client
	deleted      []string            // node arguments of all Delete requests
	lostBatches  bool                // the cluster has lost batches, so sequence gaps are not violations

	maxRequestBytes int // 0 means no limit

	// checkRequest, if set, can reject a request before its batches are looked at.
	checkRequest func(*dmtv1.IngestRequest) error
	// admit, if set, can reject a whole batch before it is applied.
	admit func(*dmtv1.Batch) error
	// admitEntry, if set, rejects an entry by returning a reason.
	admitEntry func(*dmtv1.Entry) string
}

type settledBatch struct {
	hash    [32]byte
	refused uint64
}

func newFakeCluster() *fakeCluster {
	return &fakeCluster{
		id: "c1", precision: 7,
		rows:    make(map[row]*sketch.Sketch),
		widths:  make(map[row]int64),
		batches: make(map[[16]byte]map[uint64]settledBatch),
		low:     make(map[[16]byte]uint64),
	}
}

func (f *fakeCluster) Status(context.Context, *dmtv1.StatusRequest) (*dmtv1.StatusResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.statusCalls++
	res := &dmtv1.StatusResponse{
		ClusterId: f.id, Id: "m1", LeaderId: "m1", Precision: uint32(f.precision), Clock: timestamppb.New(time.Now().Add(-f.clockLag)),
		Tiers:   []*dmtv1.Tier{{Width: "10s", KeepNode: "6h", KeepFleet: "7d"}},
		Members: []*dmtv1.Member{{Id: "m1", ClockSkewMs: -3}},
		Version: release.Current,
	}
	res.WallClock = res.Clock
	if f.agreesOnTime {
		res.ClockAgreed = new(true)
	}
	if res.Clock.AsTime().Before(f.logFloor) {
		res.Clock = timestamppb.New(f.logFloor)
		res.ClockAgreed = nil
	}
	return res, nil
}

func (f *fakeCluster) Ingest(_ context.Context, r *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	res := &dmtv1.IngestResponse{ClockMs: time.Now().Add(-f.clockLag).UnixMilli(), Precision: uint32(f.precision), ClusterId: f.id}
	res.SendSpreadMs = f.sendSpreadMs
	res.ClockAgreed = new(f.agreesOnTime)
	if time.UnixMilli(res.ClockMs).Before(f.logFloor) {
		res.WallClockMs, res.ClockMs = new(res.ClockMs), f.logFloor.UnixMilli()
		res.ClockAgreed = nil
	}
	if f.checkRequest != nil {
		if err := f.checkRequest(r); err != nil {
			return nil, err
		}
	}
	if f.maxRequestBytes > 0 && proto.Size(r) > f.maxRequestBytes {
		return nil, api.Error(connect.CodeResourceExhausted, api.ErrorDetail{Reason: api.ReasonTooLarge}, "too large")
	}
	for _, b := range r.GetBatches() {
		one, err := f.ingest(b)
		if err != nil {
			return nil, err
		}
		res.Results = append(res.Results, one)
	}
	if res.Results[0].GetStatus() == dmtv1.BatchResult_APPLIED {
		f.losses = append(f.losses, r.GetLosses()...)
	}
	return res, nil
}

func (f *fakeCluster) addViolation(format string, args ...any) {
	f.violations = append(f.violations, fmt.Sprintf(format, args...))
}

func (f *fakeCluster) ingest(b *dmtv1.Batch) (*dmtv1.BatchResult, error) {
	if b.GetClusterId() != "" && b.GetClusterId() != f.id {
		return nil, api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonClusterID, Field: "cluster_id"}, "another cluster")
	}
	if len(b.GetProducer()) != 16 || b.GetSeq() == 0 {
		f.addViolation("batch without a producer ID or sequence number")
	}
	p := [16]byte(b.GetProducer())
	if b.GetAcked() > f.low[p] && !f.lostBatches {
		f.addViolation("batch %d claims acknowledgements up to %d, want at most %d", b.GetSeq(), b.GetAcked(), f.low[p])
	}
	content, err := proto.MarshalOptions{Deterministic: true}.Marshal(&dmtv1.Batch{Entries: b.GetEntries()})
	if err != nil {
		return nil, err
	}
	hash := sha256.Sum256(content)
	if old, ok := f.batches[p][b.GetSeq()]; ok {
		if old.hash != hash {
			return nil, api.Error(connect.CodeAlreadyExists, api.ErrorDetail{Reason: api.ReasonConflict}, "other content")
		}
		return &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE, RefusedCount: old.refused}, nil
	}
	if b.GetSeq() > f.low[p]+64 {
		if !f.lostBatches {
			f.addViolation("batch %d is more than 64 ahead of %d", b.GetSeq(), f.low[p])
		}
		return nil, api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonWindow}, "too far ahead")
	}
	if f.admit != nil && len(b.GetEntries()) > 0 {
		if err := f.admit(b); err != nil {
			return nil, err
		}
	}
	return f.apply(p, b, hash)
}

func (f *fakeCluster) apply(p [16]byte, b *dmtv1.Batch, hash [32]byte) (*dmtv1.BatchResult, error) {
	res := &dmtv1.BatchResult{Status: dmtv1.BatchResult_APPLIED}
	for i, e := range b.GetEntries() {
		var s sketch.Sketch
		if err := s.UnmarshalBinary(e.GetSketch()); err != nil || s.Precision() != f.precision {
			return nil, api.Error(connect.CodeInvalidArgument,
				api.ErrorDetail{Reason: api.ReasonCorruptSketch, Field: fmt.Sprintf("batches[0].entries[%d].sketch", i)}, "precision %d: %v", s.Precision(), err)
		}
		if e.GetStart()%10 != 0 {
			f.addViolation("start %d is not aligned", e.GetStart())
		}
		if f.admitEntry != nil {
			if reason := f.admitEntry(e); reason != "" {
				res.Refused = append(res.Refused, &dmtv1.Refusal{Entry: uint32(i), Reason: reason, Message: "rejected by the test"})
				continue
			}
		}
		k := row{e.GetMetric(), e.GetNode(), e.GetStart()}
		if f.rows[k] == nil {
			f.rows[k] = sketch.New(f.precision)
		}
		f.rows[k].Merge(&s)
		f.widths[k] = max(f.widths[k], int64(e.GetWidthS()), bucketSeconds)
		res.Accepted++
	}
	res.RefusedCount = uint64(len(res.Refused))
	if f.batches[p] == nil {
		f.batches[p] = make(map[uint64]settledBatch)
	}
	f.batches[p][b.GetSeq()] = settledBatch{hash, res.RefusedCount}
	for f.batches[p][f.low[p]+1] != (settledBatch{}) {
		f.low[p]++
	}
	f.applied++
	if len(b.GetEntries()) == 0 {
		f.emptyBatches++
	}
	return res, nil
}

func (f *fakeCluster) Query(_ context.Context, r *dmtv1.QueryRequest) (*dmtv1.QueryResponse, error) {
	q, err := api.QueryFromProto(r, time.Now())
	if in := (*window.InputError)(nil); errors.As(err, &in) {
		return nil, api.InputError(in)
	}
	sum, nodes := f.mergeMetric(strings.TrimSuffix(r.GetMetric(), "{*}"))
	ans := window.Answer{Metric: q.Metric, Span: window.Span{From: 0, To: 10}}
	if sum == nil {
		return nil, api.Error(connect.CodeNotFound, api.ErrorDetail{Reason: api.ReasonUnknownMetric, Field: "metric"}, "no such metric")
	}
	if _, last := q.Span.Relative(); !last { // the fake has no data for relative spans
		ans.Results = []window.Result{{
			Node: window.AllNodes, Span: ans.Span, Count: sum.Count(), Min: sum.Min(), Max: sum.Max(), Nodes: nodes,
			Estimates: []window.QuantileEstimate{{Q: 0.5, Estimate: sum.Median()}},
		}}
	}
	return api.AnswerToProto(ans), nil
}

func (f *fakeCluster) AddValues(_ context.Context, r *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	n := uint64(len(r.GetValues()) + len(r.GetFloats()))
	f.mu.Lock()
	defer f.mu.Unlock()
	p := [16]byte(sha256.New().Sum([]byte(r.GetRequestId()))[:16])
	if f.batches[p] == nil {
		f.batches[p] = make(map[uint64]settledBatch)
		f.applied++
	}
	return &dmtv1.AddValuesResponse{Count: n}, nil
}

// mergeMetric returns the merge of all rows of a metric and its number of nodes. The sketch is nil
// if the metric is unknown.
func (f *fakeCluster) mergeMetric(metric string) (*sketch.Sketch, int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var sum *sketch.Sketch
	nodes := make(map[string]bool)
	for k, s := range f.rows {
		if k.metric == metric {
			if sum == nil {
				sum = sketch.New(f.precision)
			}
			sum.Merge(s)
			nodes[k.node] = true
		}
	}
	return sum, len(nodes)
}

// valueCount returns the number of stored values of a metric.
func (f *fakeCluster) valueCount(metric string) uint64 {
	s, _ := f.mergeMetric(metric)
	if s == nil {
		return 0
	}
	return s.Count()
}

// check fails the test if the client violated the protocol.
func (f *fakeCluster) check(t testing.TB) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, w := range f.violations {
		t.Error("protocol violation:", w)
	}
}

// newTestClient returns a client of a fake cluster with three addresses. It is closed when the test
// ends.
func newTestClient(t testing.TB, o Options) (*Client, *fakeCluster, *fakeNetwork) {
	t.Helper()
	f := newFakeCluster()
	w := newFakeNetwork(f, "a:1", "b:1", "c:1")
	o.HTTPClient = w
	c, err := New([]string{"a:1", "b:1", "c:1"}, o)
	if err != nil {
		t.Fatal(err)
	}
	clienthook.Of(c).BeginWith("a:1", "b:1", "c:1")
	rng := rand.New(rand.NewPCG(1, 2))
	var mu sync.Mutex
	c.conn.randomFloat = func() float64 {
		mu.Lock()
		defer mu.Unlock()
		return rng.Float64()
	}
	c.sender.randomFloat = c.conn.randomFloat
	t.Cleanup(func() {
		closeNow(t, c)
		f.check(t)
	})
	return c, f, w
}

// flush calls Flush and fails the test on an error.
func flush(t testing.TB, f interface{ Flush(context.Context) error }) {
	t.Helper()
	if err := f.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// mustClose closes a client or recorder and fails the test on an error.
func mustClose(t testing.TB, c interface{ Close(context.Context) error }) {
	t.Helper()
	if err := c.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// closeNow closes a client without waiting for unsent values.
func closeNow(t testing.TB, c *Client) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.Close(ctx); err != nil && !errors.Is(err, ErrClosed) {
		t.Log("close:", err)
	}
}
