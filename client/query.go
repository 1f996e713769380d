package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// patience bounds a question or command whose context has no deadline.
const patience = 30 * time.Second

// MetricInfo describes one metric of the cluster.
type MetricInfo struct {
	Metric      window.Metric
	Count       uint64    // values
	Nodes       int       // that have measured it
	First, Last time.Time // start of the first bucket, end of the last
	Buckets     uint64
}

// NodeInfo describes what one node has measured of one metric.
type NodeInfo struct {
	Node        string
	Count       uint64
	First, Last time.Time // start of the first bucket, end of the last
	Buckets     uint64
}

// Query answers a question: one certified estimate per quantile, count, statistic
// and bin, for each node and step asked for. It tries members until ctx ends; without a deadline, for
// 30 s. An answer without results comes with ErrNoData. Other errors are
// ErrUnknownMetric, ErrUnavailable and *RefusedError.
func (c *Client) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	// What is plainly wrong need not travel. The cluster checks again, with
	// the width of its own buckets.
	if _, err := q.Check(time.Now(), 1); err != nil {
		return window.Answer{}, refusal(err, "")
	}
	request := api.QueryToProto(q)
	res, err := ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[dmtv1.QueryResponse], error) {
		res, err := m.Query(ctx, connect.NewRequest(request))
		if err == nil {
			err = checkUnderstood(request, res.Msg)
		}
		return res, err
	})
	if err != nil {
		return window.Answer{}, err
	}
	ans, err := api.AnswerFromProto(res)
	if err != nil {
		return window.Answer{}, fmt.Errorf("answer of the cluster: %w", err)
	}
	if len(ans.Results) == 0 {
		return ans, ErrNoData
	}
	return ans, nil
}

// checkUnderstood refuses an answer to another question than was asked: a member
// ignores what it does not know.
func checkUnderstood(q *dmtv1.QueryRequest, res *dmtv1.QueryResponse) error {
	if len(q.GetTzOffsets()) > 0 && res.GetTz() == "" {
		return api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "tz"},
			"the member that answered knows only days of UTC: upgrade it, or ask with tz UTC")
	}
	return checkClosed(q, res.GetResults())
}

// checkClosed refuses bins that are closed on the left if the right was asked for.
func checkClosed(q *dmtv1.QueryRequest, results []*dmtv1.Result) error {
	if q.GetClosed() != window.ClosedRight.String() || len(results) == 0 {
		return nil
	}
	if h := results[0].GetShape().GetHistogram(); h != nil && h.GetClosed() == "" {
		return api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonMemberTooOld, Field: "closed"},
			"the member that answered knows only bins that are closed on the left: upgrade it")
	}
	return nil
}

// Metrics lists what is measured, sorted by metric.
func (c *Client) Metrics(ctx context.Context, read window.Read) ([]MetricInfo, error) {
	return c.listMetrics(ctx, &dmtv1.MetricsRequest{Read: read.String()})
}

// MetricsOf lists those metrics that a selector selects (see window.Selector),
// sorted by metric; with none of them the list is empty. Errors of the text are
// refusals of the field "selector".
func (c *Client) MetricsOf(ctx context.Context, selector string, read window.Read) ([]MetricInfo, error) {
	sel, err := api.SelectorFromProto(selector)
	if err != nil {
		return nil, refusal(err, "")
	}
	return c.listMetrics(ctx, &dmtv1.MetricsRequest{Read: read.String(), Selector: sel.String()})
}

func (c *Client) listMetrics(ctx context.Context, request *dmtv1.MetricsRequest) ([]MetricInfo, error) {
	res, err := call(ctx, c, (*member).Metrics, request)
	if err != nil {
		return nil, err
	}
	infos := make([]MetricInfo, len(res.GetMetrics()))
	for i, m := range res.GetMetrics() {
		infos[i] = MetricInfo{
			Metric: window.Metric(m.GetMetric()), Count: m.GetCount(), Nodes: int(m.GetNodes()),
			First: m.GetFirst().AsTime(), Last: m.GetLast().AsTime(), Buckets: m.GetBuckets(),
		}
	}
	return infos, nil
}

// Nodes lists who measured a metric, sorted by node.
func (c *Client) Nodes(ctx context.Context, metric string, read window.Read) ([]NodeInfo, error) {
	name, err := window.ParseMetric(metric)
	if err != nil {
		return nil, refusal(err, ReasonBadMetric)
	}
	res, err := call(ctx, c, (*member).Nodes, &dmtv1.NodesRequest{Metric: string(name), Read: read.String()})
	if err != nil {
		return nil, err
	}
	return nodesFromProto(res.GetNodes()), nil
}

// AddValues hands raw numbers to a member, which sketches them: for scripts and
// for few values. Processes that count hold a Recorder. The values are counted
// once however often the call had to be repeated; with a requestID also when
// the caller repeats it. It returns how many values the request counted.
func (c *Client) AddValues(ctx context.Context, metric, node string, ints []int64, floats []float64, requestID string) (uint64, error) {
	if requestID == "" {
		requestID = fmt.Sprintf("%x", newIdentity())
	}
	name, err := window.ParseMetric(metric)
	if err != nil {
		return 0, refusal(err, ReasonBadMetric)
	}
	if err := window.CheckNode(node); err != nil {
		return 0, refusal(err, ReasonBadNode)
	}
	request := &dmtv1.AddValuesRequest{Metric: string(name), Node: node, Values: ints, Floats: floats, RequestId: requestID}
	res, err := call(ctx, c, (*member).AddValues, request)
	return res.GetCount(), err
}

// ask repeats f until it is answered or the caller has waited enough, and types
// the error. Everything that goes through here may be repeated.
func ask[R any](ctx context.Context, c *Client, f func(context.Context, *member) (*connect.Response[R], error)) (*R, error) {
	res, err := persist(ctx, c, f)
	if err != nil {
		return nil, err
	}
	api.KeepAnswer(ctx, res.Msg)
	return res.Msg, nil
}

// call is ask for a method of the API that is called as it is.
func call[Q, R any](ctx context.Context, c *Client, method func(*member, context.Context, *connect.Request[Q]) (*connect.Response[R], error), request *Q) (*R, error) {
	return ask(ctx, c, func(ctx context.Context, m *member) (*connect.Response[R], error) {
		return method(m, ctx, connect.NewRequest(request))
	})
}

// persist is ask for whatever f returns.
func persist[R any](ctx context.Context, c *Client, f func(context.Context, *member) (R, error)) (R, error) {
	var none R
	if c.isClosed() {
		return none, ErrClosed
	}
	ctx, cancel := withDeadline(ctx, patience)
	defer cancel()
	res, err := attempt(ctx, c, policy{asked: true}, f)
	if err != nil {
		return none, typed(err)
	}
	return res, nil
}

// typed turns the error of a call into what callers branch on.
func typed(err error) error {
	if errors.Is(err, errEnded) {
		if errors.Is(err, context.Canceled) {
			return err // the caller has lost interest
		}
		return fmt.Errorf("%w: %w", ErrUnavailable, unavailable(err))
	}
	j := judge(err)
	message := err.Error()
	if ce := (*connect.Error)(nil); errors.As(err, &ce) {
		message = ce.Message()
	}
	switch j.reason {
	case api.ReasonUnknownMetric:
		return fmt.Errorf("%w: %s", ErrUnknownMetric, strings.TrimSuffix(message, ": unknown metric"))
	case api.ReasonNoData:
		return ErrNoData
	}
	if j.reason == "" {
		j.reason = connect.CodeOf(err).String()
		if connect.CodeOf(err) == connect.CodeUnimplemented {
			message += ": a member that is too old for this is to be updated first"
		}
	}
	return &RefusedError{Reason: j.reason, Field: j.field, Limit: j.limit, Message: message}
}
