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

// Values stores raw numbers. Only their sketch enters the log.
//
// A request with an idempotency key is stored once, even if a retry falls into
// another bucket. It is forwarded whole, because the leader compares its content
// with that of the first attempt. Without a key, a client that retries after an
// error may store the values twice.
func (in *Ingester) Values(ctx context.Context, req *connect.Request[dmtv1.AddValuesRequest]) (*connect.Response[dmtv1.AddValuesResponse], error) {
	v, err := in.checkValues(req.Msg)
	if err != nil {
		return nil, in.errs.Map(err)
	}
	if err := auth.CallerOf(ctx).CheckWrite(req.Msg.GetMetric(), req.Msg.GetNode()); err != nil {
		return nil, err
	}
	if err := in.CheckMetric(v.metric); err != nil {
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

// values is a validated AddValuesRequest.
type values struct {
	metric window.Metric
	node   string
	ints   []int64
	floats []float64
	at     int64 // unix seconds
}

func (v *values) count() uint64 { return uint64(len(v.ints) + len(v.floats)) }

// checkValues performs the checks that do not depend on the cluster.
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

// batch sketches the values at the cluster's precision into a batch without a
// producer.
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

// addWithoutKey stores values under a pooled producer, so that this member's own
// retries are deduplicated. With an error, full means that the producer limit is
// reached and nothing was stored; a request ID would still be accepted.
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
		// An earlier attempt may be committed without being visible to the limiter yet.
		d, ok := api.FromError(err)
		return ok && d.GetReason() == validate.ReasonMaxProducers && tries == 1, asValuesError(err)
	}
	resolved = true
	switch r := res.GetResults()[0]; {
	case len(r.GetRefused()) > 0:
		return false, rejectedValuesError(r.GetRefused()[0])
	case r.GetRefusedCount() > 0: // rejected in an earlier attempt whose response was lost; resend to get the reason
		return in.addWithoutKey(ctx, v)
	}
	return false, nil
}

// asValuesError rewords an error about the internal batch, which the client has
// never seen.
func asValuesError(err error) error {
	d, ok := api.FromError(err)
	if !ok || !strings.HasPrefix(d.GetField(), "batches") {
		return err
	}
	var wire *connect.Error
	errors.As(err, &wire) // true of every error with a detail
	message := strings.ReplaceAll(strings.TrimPrefix(wire.Message(), d.GetField()+": "), "producers", "clients")
	return api.Error(wire.Code(), api.ErrorDetail{Reason: d.GetReason(), Field: "values", Limit: d.GetLimit(), Leader: d.GetLeader(), RetryAfterMs: d.GetRetryAfterMs()},
		"values: %s", message)
}

// rejectedValuesError returns the error for values whose sketch was rejected.
func rejectedValuesError(r *dmtv1.Refusal) error {
	if validate.IsLimit(r.GetReason()) {
		return api.Error(connect.CodeResourceExhausted, api.Detail(r.GetReason(), "", ""), "%s", r.GetMessage())
	}
	return &window.InputError{Field: "at", Reason: r.GetReason(), Message: r.GetMessage()}
}
