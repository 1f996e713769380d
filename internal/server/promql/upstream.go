package promql

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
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
		if err := v.memory.Need(querymem.Upstream, len(data), decodingFactor); err != nil {
			return nil, err
		}
		series, err := decodeSeries(data, piece)
		if err != nil {
			return nil, executionError("%s from the upstream Prometheus: %v", abbreviateExpr(e), err)
		}
		for _, s := range series {
			if err := cmp.Or(v.addToPointCount(len(s.Floats)), v.hold(sizeOfSeries(s))); err != nil {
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
	return waitAtMost(ctx, maxOptionalWait, call)
}

type optionalKey struct{}

// IsOptional reports whether ctx is that of an upstream request that the response does not strictly need.
func IsOptional(ctx context.Context) bool {
	return ctx.Value(optionalKey{}) != nil
}

// waitAtMost runs an optional upstream request.
func waitAtMost(ctx context.Context, wait time.Duration, call func(context.Context) error) error {
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	err := call(context.WithValue(ctx, optionalKey{}, true))
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("the upstream Prometheus has not answered within %v", wait.Round(time.Millisecond))
	}
	return err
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
	Metric     map[string]string
	Value      *jsonSample
	Values     []jsonSample
	Histogram  json.RawMessage
	Histograms []json.RawMessage
}

// ErrNativeHistogram is the error for a native histogram in place of a float sample.
var ErrNativeHistogram = errors.New("native histograms cannot be combined with results of dmt: " +
	"apply histogram_count or histogram_quantile first")

// ResultTypeError is the error for a result of the upstream that has the wrong type.
type ResultTypeError struct {
	Type string // as in Prometheus' API, such as "matrix"
}

func (e *ResultTypeError) Error() string {
	return fmt.Sprintf("unexpected result type %.40q", e.Type)
}

// decodeResult decodes the field "data" of a response that has one of the given types. A scalar is a
// series without labels.
func decodeResult(data json.RawMessage, types ...string) (list []jsonSeries, err error) {
	var result struct {
		ResultType string
		Result     json.RawMessage
	}
	if err := json.Unmarshal(data, &result); err != nil {
		return nil, err
	}

	switch {
	case !slices.Contains(types, result.ResultType):
		err = &ResultTypeError{Type: result.ResultType}
	case result.ResultType == "scalar":
		list = make([]jsonSeries, 1)
		err = json.Unmarshal(result.Result, &list[0].Value)
	default:
		err = json.Unmarshal(result.Result, &list)
	}
	return list, err
}

// DecodeVector decodes the upstream's response to an instant query, which must be a scalar or a vector of floats.
func DecodeVector(data json.RawMessage) (prom.Vector, error) {
	list, err := decodeResult(data, "scalar", "vector")
	if err != nil {
		return nil, err
	}

	vector := make(prom.Vector, len(list))
	for i, s := range list {
		switch {
		case s.Histogram != nil:
			return nil, ErrNativeHistogram
		case s.Value == nil:
			return nil, errors.New("a sample has no value")
		}
		vector[i] = prom.Sample{Metric: labels.FromMap(s.Metric), F: s.Value.F}
	}
	return vector, nil
}

// decodeSeries decodes a scalar, vector or matrix, whose points must lie on the evaluation times
// at.
func decodeSeries(data json.RawMessage, at Instants) ([]prom.Series, error) {
	list, err := decodeResult(data, "scalar", "vector", "matrix")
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
		return prom.Series{}, ErrNativeHistogram
	}
	if s.Value != nil {
		s.Values = []jsonSample{*s.Value}
	}
	floats, next := make([]prom.FPoint, len(s.Values)), at.From
	for i, p := range s.Values {
		if err := at.checkPoint(p.T, next); err != nil {
			return prom.Series{}, err
		}
		floats[i], next = prom.FPoint(p), p.T+1
	}
	return prom.Series{Metric: labels.FromMap(s.Metric), Floats: floats}, nil
}

// checkPoint rejects a point before earliest or between the evaluation times, which the engine would
// silently ignore.
func (i Instants) checkPoint(t, earliest int64) error {
	if t < earliest || t > i.To || i.Step > 0 && (t-i.From)%i.Step != 0 {
		return errors.New("the upstream's points are not at the requested times: turn off the alignment of steps in its query frontend")
	}
	return nil
}

// decodeHeatMaps decodes a vector or matrix of native histograms.
func decodeHeatMaps(data json.RawMessage, at Instants) (list []HeatMap, _ error) {
	var result struct{ Result []jsonSeries }
	if err := json.Unmarshal(data, &result); err != nil {
		return nil, err
	}
	for _, s := range result.Result {
		if s.Histogram != nil {
			s.Histograms = []json.RawMessage{s.Histogram}
		}
		if len(s.Histograms) == 0 {
			return nil, errors.New("the upstream's series of that name are not native histograms")
		}
		m, next := HeatMap{Labels: labels.FromMap(s.Metric)}, at.From
		for _, raw := range s.Histograms {
			var seconds [1]float64
			err := json.Unmarshal(raw, &seconds)
			t := int64(math.Round(seconds[0] * 1000))
			if err = cmp.Or(err, at.checkPoint(t, next)); err != nil {
				return nil, err
			}
			m.Histograms, next = append(m.Histograms, Histogram{T: t, Raw: raw}), t+1
		}
		list = append(list, m)
	}
	return list, nil
}
