package promql

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/window"
)

// forwardToUpstream evaluates the whole expression on the upstream Prometheus.
func (v *evaluation) forwardToUpstream(ctx context.Context, expression string, at Instants) (*Result, error) {
	data, notes, err := v.Upstream(ctx, expression, at)
	v.Merge(notes)
	return &Result{Raw: data}, err
}

// forwardUnparsableExpression forwards an expression that dmt's parser rejects. The upstream may be
// a different version or product that supports more functions.
func (v *evaluation) forwardUnparsableExpression(expression string, at Instants, parseErr error) (*Result, error) {
	if v.Upstream != nil {
		if result, err := v.forwardToUpstream(v.ctx, expression, at); err == nil {
			v.addInfo("the result comes from the upstream Prometheus, because dmt cannot parse the expression: %v", parseErr)
			return result, nil
		}
	}
	return nil, invalidQueryError("%v", parseErr)
}

// upstreamSeries evaluates a subexpression on the upstream. It splits the range into several
// requests if a subquery has more steps than one request allows.
func (v *evaluation) upstreamSeries(ctx context.Context, e parser.Expr, at Instants) ([]prom.Series, error) {
	var all []prom.Series
	positions := make(map[string]int)
	for first := 0; first < at.Len(); first += window.MaxPoints + 1 {
		piece := Instants{at.At(first), min(at.To, at.At(first+window.MaxPoints)), at.Step}
		data, notes, err := v.Upstream(ctx, e.String(), piece)
		if err != nil {
			return nil, err
		}
		v.Merge(notes)
		series, err := decodeSeries(data, piece)
		if err != nil {
			return nil, executionError("%s from the upstream Prometheus: %v", abbreviateExpr(e), err)
		}
		for _, s := range series {
			if err := v.addToPointCount(len(s.Floats)); err != nil {
				return nil, err
			}
			key := string(s.Metric.Bytes(nil))
			if i, ok := positions[key]; ok && first > 0 {
				all[i].Floats = append(all[i].Floats, s.Floats...)
			} else {
				positions[key], all = len(all), append(all, s)
			}
		}
	}
	return all, nil
}

// maxOptionalWait limits the wait for upstream data that a response does not strictly need. With a
// larger value, panels that use only dmt's data load slowly while the upstream hangs. With a
// smaller value, slow upstream responses are lost.
const maxOptionalWait = 10 * time.Second

// Optionally runs call, an upstream request that the response does not strictly need, with a short
// timeout. It leaves at least half of the time remaining in ctx for other work.
func Optionally(ctx context.Context, call func(context.Context) error) error {
	wait := maxOptionalWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := call(ctx)
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the upstream Prometheus has not answered within %v", wait.Round(time.Millisecond))
	}
	return err
}

// fallBackToUpstream retries a query on the upstream Prometheus after dmt has found no series, and
// reports whether that succeeded. The upstream may have series or older data that it never sent to
// dmt. A failure causes only a warning, so that queries still work while the upstream is down.
func (v *evaluation) fallBackToUpstream(r *sketchQuery, queryUpstream func(context.Context) (found bool, err error)) bool {
	if v.Upstream == nil || r.estimateOrBound != estimate {
		return false
	}
	var found bool
	if v.firstUpstreamFallbackErr == nil {
		v.firstUpstreamFallbackErr = Optionally(v.ctx, func(ctx context.Context) (err error) {
			found, err = queryUpstream(ctx)
			return err
		})
	}
	switch {
	case v.firstUpstreamFallbackErr != nil:
		v.Warn("dmt has no series of %s in this time; %v", abbreviateExpr(r.selector), v.firstUpstreamFallbackErr)
	case found && r.resultKind != kindPresence:
		v.addInfo("%s comes from the upstream Prometheus: dmt has no such series in this time", abbreviateExpr(r.selector))
	}
	return v.firstUpstreamFallbackErr == nil
}

// jsonSample is a sample in the JSON format of Prometheus' API: [1790000000.5, "2"].
type jsonSample prom.FPoint

// UnmarshalJSON implements json.Unmarshaler.
func (p *jsonSample) UnmarshalJSON(text []byte) error {
	const space = " \t\r\n"
	timeText, valueText, _ := bytes.Cut(text, []byte(","))
	seconds, timeErr := strconv.ParseFloat(string(bytes.Trim(timeText, "["+space)), 64)
	value, valueErr := strconv.ParseFloat(string(bytes.Trim(valueText, `"]`+space)), 64)
	if timeErr != nil || valueErr != nil {
		return fmt.Errorf("%.60s is not a valid sample", text)
	}
	if math.IsNaN(value) {
		value = math.NaN() // use the canonical NaN, so that it cannot be a stale marker
	}
	p.T, p.F = int64(math.Round(seconds*1000)), value
	return nil
}

// jsonSeries is an element of a vector or matrix.
type jsonSeries struct {
	Metric                map[string]string
	Value                 *jsonSample
	Values                []jsonSample
	Histogram, Histograms json.RawMessage
}

// decodeSeries decodes a scalar, vector or matrix, whose points must lie on the evaluation times
// at.
func decodeSeries(data json.RawMessage, at Instants) ([]prom.Series, error) {
	var result struct {
		ResultType string
		Result     json.RawMessage
	}
	if err := json.Unmarshal(data, &result); err != nil {
		return nil, err
	}
	var list []jsonSeries
	var err error
	switch result.ResultType {
	case "scalar":
		list = make([]jsonSeries, 1)
		err = json.Unmarshal(result.Result, &list[0].Value)
	case "vector", "matrix":
		err = json.Unmarshal(result.Result, &list)
	default:
		err = fmt.Errorf("unexpected result type %.40q, want a scalar, vector or matrix", result.ResultType)
	}
	if err != nil {
		return nil, err
	}
	series := make([]prom.Series, len(list))
	for i, s := range list {
		if series[i], err = s.toPromSeries(at); err != nil {
			return nil, err
		}
	}
	return series, nil
}

func (s jsonSeries) toPromSeries(at Instants) (prom.Series, error) {
	if s.Histogram != nil || s.Histograms != nil {
		return prom.Series{}, errors.New("native histograms cannot be combined with results of dmt: apply histogram_count or histogram_quantile first")
	}
	if s.Value != nil {
		s.Values = []jsonSample{*s.Value}
	}
	floats, next := make([]prom.FPoint, len(s.Values)), at.From
	for i, p := range s.Values {
		// Reject a point that is not at an evaluation time, because the engine would silently
		// ignore it.
		if p.T < next || p.T > at.To || at.Step > 0 && (p.T-at.From)%at.Step != 0 {
			return prom.Series{}, errors.New("the upstream's points are not at the requested times: turn off the alignment of steps in its query frontend")
		}
		floats[i], next = prom.FPoint(p), p.T+1
	}
	return prom.Series{Metric: labels.FromMap(s.Metric), Floats: floats}, nil
}

// hasSeries reports whether the data of a response is a vector or matrix that is not empty.
func hasSeries(data json.RawMessage) bool {
	var result struct{ Result []struct{} }
	return json.Unmarshal(data, &result) == nil && len(result.Result) > 0
}
