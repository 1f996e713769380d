package ingest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"strings"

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
func (in *Ingester) Values(ctx context.Context, req *connect.Request[dmtv1.AddValuesRequest]) (*connect.Response[dmtv1.AddValuesResponse], error) {
	v, err := in.checkValues(req.Msg)
	if err != nil {
		return nil, in.errs.Map(err)
	}
	if err := auth.CallerOf(ctx).CheckWrite(req.Msg.GetMetric(), req.Msg.GetNode()); err != nil {
		return nil, err
	}
	if req.Msg.GetRequestId() == "" && req.Msg.GetCaller() == "" {
		full, err := in.addWithoutKey(ctx, v)
		if err == nil {
			return connect.NewResponse(&dmtv1.AddValuesResponse{Count: v.count()}), nil
		}
		if !full {
			return nil, in.errs.Map(err)
		}
		req.Msg.RequestId = rand.Text()
	}
	if req.Msg.GetCaller() != "" && !in.node.SharesRequests() {
		return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonMemberTooOld, "caller", ""),
			"caller: a member is too old to know callers, and would count a repeated call again; send a request_id, or update it first")
	}
	return forward.AtLeader(ctx, in.forwarder, req, in.addWithKey, dmtv1connect.TrackerClient.AddValues)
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
func (in *Ingester) checkValues(req *dmtv1.AddValuesRequest) (*values, error) {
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
	if err := checkIdempotencyKey(req); err != nil {
		return nil, err
	}
	now := in.node.Now()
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
func (v *values) batch(validator validate.Validator) (storage.Batch, error) {
	start := validator.Tiers.Base().Floor(v.at)
	sk := sketch.New(validator.Precision)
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

// addWithoutKey counts values under a name of this member's own, so that at
// least its own retries through an election are counted once. After an error, full
// says that nothing is counted, since there is no room for one more producer of this
// member's. There is for an id.
func (in *Ingester) addWithoutKey(ctx context.Context, v *values) (full bool, err error) {
	validator, err := in.newValidator()
	if err != nil {
		return false, err
	}
	b, err := v.batch(validator)
	if err != nil {
		return false, err
	}
	d := b.Deltas[0]
	producer, resolved := in.producers.get(), false
	defer func() { in.producers.put(producer, resolved) }()
	req := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{
		Producer: producer.id[:], Seq: producer.next, SeenMs: in.node.ClockMs(), ClusterId: validator.ClusterID, Acked: producer.next - 1,
		Entries: []*dmtv1.Entry{{Metric: d.Metric, Node: d.Node, Start: d.Start, Sketch: d.Sketch}},
	}}}
	tries := 0
	res, err := forward.Retry(ctx, in.forwarder, false, func(ctx context.Context) (*dmtv1.IngestResponse, error) {
		tries++
		return in.submit(ctx, req, false)
	})
	if err := in.errs.Map(err); err != nil {
		// An earlier try may be counted, and not be in the state yet that the limit goes by.
		d, ok := api.FromError(err)
		return ok && d.GetReason() == validate.ReasonMaxProducers && tries == 1, asValuesError(err)
	}
	resolved = true
	switch r := res.GetResults()[0]; {
	case len(r.GetRefused()) > 0:
		return false, rejectedValuesError(r.GetRefused()[0])
	case r.GetRefusedCount() > 0: // by an earlier try, whose answer with the reason is lost
		return in.addWithoutKey(ctx, v)
	}
	return false, nil
}

// asValuesError turns an error about a batch, which the caller has not sent, into one
// about the values.
func asValuesError(err error) error {
	d, ok := api.FromError(err)
	if !ok || !strings.HasPrefix(d.GetField(), "batches") {
		return err
	}
	var wire *connect.Error
	errors.As(err, &wire) // it has a detail
	message := strings.ReplaceAll(strings.TrimPrefix(wire.Message(), d.GetField()+": "), "producers", "clients")
	return api.Error(wire.Code(), api.ErrorDetail{Reason: d.GetReason(), Field: "values", Limit: d.GetLimit(), Leader: d.GetLeader(), RetryAfterMs: d.GetRetryAfterMs()},
		"values: %s", message)
}

// rejectedValuesError is the answer about values whose sketch was left out.
func rejectedValuesError(r *dmtv1.Refusal) error {
	if validate.IsLimit(r.GetReason()) {
		return api.Error(connect.CodeResourceExhausted, api.Detail(r.GetReason(), "", ""), "%s", r.GetMessage())
	}
	return &window.InputError{Field: "at", Reason: r.GetReason(), Message: r.GetMessage()}
}
