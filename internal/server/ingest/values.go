package ingest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Values counts raw numbers, which are sketched here and never enter the
// log.
//
// A request with a name is counted once, whatever bucket a retry of it would fall
// into, see requests.go. The whole request goes to the leader, because only the one
// that decides knows the content to compare with.
//
// Without one the numbers are counted once per call: a caller who retries
// after an error may count them twice.
func (s *Ingester) Values(ctx context.Context, req *connect.Request[dmtv1.AddValuesRequest]) (*connect.Response[dmtv1.AddValuesResponse], error) {
	v, err := s.checkValues(req.Msg)
	if err != nil {
		return nil, s.errs.Map(err)
	}
	if err := auth.CallerOf(ctx).CheckWrite(req.Msg.GetMetric(), req.Msg.GetNode()); err != nil {
		return nil, err
	}
	if req.Msg.GetRequestId() == "" && req.Msg.GetCaller() == "" {
		full, err := s.addUnnamed(ctx, v)
		if err == nil {
			return connect.NewResponse(&dmtv1.AddValuesResponse{Count: v.count()}), nil
		}
		if !full {
			return nil, s.errs.Map(err)
		}
		req.Msg.RequestId = rand.Text()
	}
	if req.Msg.GetCaller() != "" && !s.node.SharesRequests() {
		return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonMemberTooOld, "caller", ""),
			"caller: a member is too old to know callers, and would count a repeated call again; send a request_id, or update it first")
	}
	return forward.AtLeader(ctx, s.forwarder, req, s.addNamed, dmtv1connect.TrackerClient.AddValues)
}

// values is a checked AddValuesRequest.
type values struct {
	metric window.Metric
	node   string
	ints   []int64
	floats []float64
	at     int64 // unix seconds
}

func (v *values) count() uint64 { return uint64(len(v.ints) + len(v.floats)) }

// checkValues validates what does not depend on the cluster.
func (s *Ingester) checkValues(req *dmtv1.AddValuesRequest) (*values, error) {
	metric, err := window.ParseMetric(req.GetMetric())
	if err != nil {
		return nil, err
	}
	if err := window.CheckNode(req.GetNode()); err != nil {
		return nil, err
	}
	v := &values{metric: metric, node: req.GetNode(), ints: req.GetValues(), floats: req.GetFloats()}
	switch n := v.count(); {
	case n == 0:
		return nil, &window.InputError{Field: "values", Reason: api.ReasonEmpty, Message: "neither values nor floats"}
	case n > api.MaxValues:
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonTooManyEntries, "values", fmt.Sprint(api.MaxValues)),
			"values: %d numbers in one request, at most %d are accepted", n, api.MaxValues)
	}
	for i, f := range v.floats {
		if math.IsNaN(f) || math.IsInf(f, 0) {
			return nil, &window.InputError{Field: fmt.Sprintf("floats[%d]", i), Reason: api.ReasonNotFinite, Message: fmt.Sprintf("%v is not a finite number", f)}
		}
	}
	if err := checkName(req); err != nil {
		return nil, err
	}
	now := s.node.Now()
	v.at = now.Unix()
	if at := req.GetAt(); at != "" {
		if v.at, err = window.ParseTime(at, now); err != nil {
			return nil, window.InField(err, "at")
		}
	}
	return v, nil
}

// batch sketches the values at the cluster's precision into one batch without
// a name. A time outside what the cluster keeps is an error here, because it
// concerns everything there is.
func (v *values) batch(lim validate.Validator) (storage.Batch, error) {
	start := lim.Tiers.Base().Floor(v.at)
	sk := sketch.New(lim.Precision)
	for _, i := range v.ints {
		sk.AddInt(i)
	}
	for _, f := range v.floats {
		if err := sk.Add(f); err != nil {
			return storage.Batch{}, &window.InputError{Field: "floats", Reason: api.ReasonNotFinite, Message: err.Error()}
		}
	}
	b, err := sk.AppendBinary(nil)
	if err != nil {
		return storage.Batch{}, fmt.Errorf("encode sketch: %w", err)
	}
	return storage.Batch{Deltas: []storage.Delta{{Metric: string(v.metric), Node: v.node, Start: start, Sketch: b, Count: sk.Count()}}}, nil
}

// addUnnamed counts values under a name of this member's own, so that at
// least its own retries through an election are counted once. After an error, full
// says that nothing is counted, since there is no room for one more producer of this
// member's. There is for an id.
func (s *Ingester) addUnnamed(ctx context.Context, v *values) (full bool, err error) {
	lim, err := s.bounds()
	if err != nil {
		return false, err
	}
	b, err := v.batch(lim)
	if err != nil {
		return false, err
	}
	d := b.Deltas[0]
	lane, settled := s.lanes.take(), false
	defer func() { s.lanes.give(lane, settled) }()
	req := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{
		Producer: lane.producer[:], Seq: lane.next, SeenMs: s.node.ClockMs(), ClusterId: lim.ClusterID, Acked: lane.next - 1,
		Entries: []*dmtv1.Entry{{Metric: d.Metric, Node: d.Node, Start: d.Start, Sketch: d.Sketch}},
	}}}
	tries := 0
	res, err := forward.Retry(ctx, s.forwarder, false, func(ctx context.Context) (*dmtv1.IngestResponse, error) {
		tries++
		return s.ingestOnce(ctx, req, false)
	})
	if err := s.errs.Map(err); err != nil {
		// An earlier try may be counted, and not be in the state yet that the limit goes by.
		d, ok := api.FromError(err)
		return ok && d.GetReason() == validate.ReasonMaxProducers && tries == 1, aboutValues(err)
	}
	settled = true
	switch r := res.GetResults()[0]; {
	case len(r.GetRefused()) > 0:
		return false, refusedValues(r.GetRefused()[0])
	case r.GetRefusedCount() > 0: // by an earlier try, whose answer with the reason is lost
		return s.addUnnamed(ctx, v)
	}
	return false, nil
}

// aboutValues turns an error about a batch, which the caller has not sent, into one
// about the values.
func aboutValues(err error) error {
	d, ok := api.FromError(err)
	if !ok || !strings.HasPrefix(d.GetField(), "batches") {
		return err
	}
	var wire *connect.Error
	errors.As(err, &wire) // it has a detail
	what := strings.ReplaceAll(strings.TrimPrefix(wire.Message(), d.GetField()+": "), "producers", "clients")
	return api.Error(wire.Code(), api.ErrorDetail{Reason: d.GetReason(), Field: "values", Limit: d.GetLimit(), Leader: d.GetLeader(), RetryAfterMs: d.GetRetryAfterMs()},
		"values: %s", what)
}

// refusedValues is the answer about values whose sketch was left out.
func refusedValues(r *dmtv1.Refusal) error {
	if validate.IsLimit(r.GetReason()) {
		return api.Error(connect.CodeResourceExhausted, api.Detail(r.GetReason(), "", ""), "%s", r.GetMessage())
	}
	return &window.InputError{Field: "at", Reason: r.GetReason(), Message: r.GetMessage()}
}

// lane is a producer of this member's own that one request uses at a time.
type lane struct {
	producer storage.ProducerID
	next     uint64
	used     time.Time
}

// laneLife is how long an unused lane is kept: far below the seven days after
// which the cluster forgets a producer and would refuse its next number.
const laneLife = time.Hour

// lanes keeps the free ones, the last used on top, so that there are only as
// many producers as there were requests at once.
type lanes struct {
	now func() time.Time

	mu   sync.Mutex // guards free
	free []*lane
}

func (l *lanes) take() *lane {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := len(l.free); n > 0; n = len(l.free) {
		top := l.free[n-1]
		l.free = l.free[:n-1]
		if l.now().Sub(top.used) < laneLife {
			return top
		}
	}
	fresh := &lane{next: 1}
	// Never fails: crypto/rand ends the process if the system has no entropy.
	_, _ = rand.Read(fresh.producer[:])
	return fresh
}

// give returns a lane whose number is settled. One whose fate is unknown is
// never used again: its number may still be counted.
func (l *lanes) give(used *lane, settled bool) {
	if !settled {
		return
	}
	used.next++
	used.used = l.now()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.free = append(l.free, used)
}
