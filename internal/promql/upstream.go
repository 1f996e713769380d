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

// forward evaluates the whole expression on the upstream.
func (v *evaluation) forward(ctx context.Context, expression string, at Instants) (*Result, error) {
	data, notes, err := v.Upstream(ctx, expression, at)
	v.Merge(notes)
	return &Result{Raw: data}, err
}

// forwardUnparsed handles an expression that our parser rejects. The upstream may be another
// version or product, with more functions.
func (v *evaluation) forwardUnparsed(expression string, at Instants, parseErr error) (*Result, error) {
	if v.Upstream != nil {
		if result, err := v.forward(v.ctx, expression, at); err == nil {
			v.inform("the result comes from the upstream Prometheus, because dmt cannot parse the expression: %v", parseErr)
			return result, nil
		}
	}
	return nil, invalid("%v", parseErr)
}

// upstreamSeries evaluates a subexpression on the upstream. A subquery may have more instants
// than one request.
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
			return nil, failed("%s from the upstream Prometheus: %v", brief(e), err)
		}
		for _, s := range series {
			if err := v.hold(len(s.Floats)); err != nil {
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

// maxOptionalWait bounds the wait for an upstream that dmt's own panels can do without. With a
// larger value they load more slowly while it hangs. With a smaller one, its slow answers are lost.
const maxOptionalWait = 10 * time.Second

// Optionally calls the upstream for something that a response can do without. It leaves at least
// half of the time of ctx for the rest.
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

// fallBack calls ask for a read without any series: the upstream may have label sets that it
// does not send to dmt, and times before it began to. It reports whether ask has succeeded. A
// failure is only a warning, because dmt's own panels must work while the upstream is down.
func (v *evaluation) fallBack(r *read, ask func(context.Context) (found bool, err error)) bool {
	if v.Upstream == nil || r.bound != estimate {
		return false
	}
	var found bool
	if v.fallbackErr == nil {
		v.fallbackErr = Optionally(v.ctx, func(ctx context.Context) (err error) {
			found, err = ask(ctx)
			return err
		})
	}
	switch {
	case v.fallbackErr != nil:
		v.Warn("dmt has no series of %s in this time; %v", brief(r.selector), v.fallbackErr)
	case found && r.quantity != presence:
		v.inform("%s comes from the upstream Prometheus: dmt has no such series in this time", brief(r.selector))
	}
	return v.fallbackErr == nil
}

// point is a sample in the JSON of Prometheus: [1790000000.5, "2"].
type point prom.FPoint

// UnmarshalJSON implements json.Unmarshaler.
func (p *point) UnmarshalJSON(text []byte) error {
	const space = " \t\r\n"
	timeText, valueText, _ := bytes.Cut(text, []byte(","))
	seconds, timeErr := strconv.ParseFloat(string(bytes.Trim(timeText, "["+space)), 64)
	value, valueErr := strconv.ParseFloat(string(bytes.Trim(valueText, `"]`+space)), 64)
	if timeErr != nil || valueErr != nil {
		return fmt.Errorf("%.60s is no sample", text)
	}
	if math.IsNaN(value) {
		value = math.NaN() // never a stale marker
	}
	p.T, p.F = int64(math.Round(seconds*1000)), value
	return nil
}

// jsonSeries is an element of a vector or matrix.
type jsonSeries struct {
	Metric                map[string]string
	Value                 *point
	Values                []point
	Histogram, Histograms json.RawMessage
}

// decodeSeries reads a scalar, vector or matrix whose points must be at the instants.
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
		err = fmt.Errorf("unexpected result type %.40q", result.ResultType)
	}
	if err != nil {
		return nil, err
	}
	series := make([]prom.Series, len(list))
	for i, s := range list {
		if series[i], err = s.series(at); err != nil {
			return nil, err
		}
	}
	return series, nil
}

func (s jsonSeries) series(at Instants) (prom.Series, error) {
	if s.Histogram != nil || s.Histograms != nil {
		return prom.Series{}, errors.New("native histograms cannot be combined with results of dmt: apply histogram_count or histogram_quantile first")
	}
	if s.Value != nil {
		s.Values = []point{*s.Value}
	}
	floats, next := make([]prom.FPoint, len(s.Values)), at.From
	for i, p := range s.Values {
		// The engine would silently ignore such a point.
		if p.T < next || p.T > at.To || at.Step > 0 && (p.T-at.From)%at.Step != 0 {
			return prom.Series{}, errors.New("its points are not at the requested times: turn off the alignment of steps in its query frontend")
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
