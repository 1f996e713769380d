package promql

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// maxForwardedRanges limits the upstream requests for one expression. Beyond it, one request also
// evaluates steps that dmt answers.
const maxForwardedRanges = 4

// maxForwardWait limits the wait for forwarded steps. With a larger value, Grafana gives up first while
// the upstream hangs. With a smaller one, slow queries lose these steps.
const maxForwardWait = 20 * time.Second

// upstreamLatency is how long before the present the upstream may withhold results. VictoriaMetrics does so
// for 30 s by default, in graphs whose steps are shorter than a minute. A larger value allows for a higher
// setting, and makes the upstream evaluate more steps that dmt answers.
const upstreamLatency = 2 * time.Minute

// evaluateOnBothSources evaluates a planned expression of which some steps are forwarded. If the
// upstream fails, dmt answers these steps too, and warns.
func (v *evaluation) evaluateOnBothSources(root *parser.Expr, expression string, at Instants, s stepSources) (*Result, error) {
	local, respell := rangesOf(at, s.isForwarded, false, 1), v.edgeRespeller()
	// The original text may say start() or end(), so it is valid only for the whole range.
	text := v.upstreamExpression(root)
	isUnchanged := len(local) == 0 && text == (*root).String() && (respell == nil || v.readsOtherMetrics())
	if isUnchanged {
		text = expression
	}
	wait := maxForwardWait
	if slices.ContainsFunc(v.sketchQueries(), func(r *sketchQuery) bool { return r.coverage.Err != nil }) {
		wait = maxOptionalWait
	}
	var forwarded *Result
	err := waitAtMost(v.ctx, wait, func(ctx context.Context) (err error) {
		if isUnchanged || at.Step == 0 && (*root).Type() != parser.ValueTypeVector {
			forwarded, err = v.forwardToUpstream(ctx, text, at)
		} else {
			forwarded, err = v.forwardSteps(ctx, text, at, s.isForwarded, respell)
		}
		return err
	})
	if err != nil {
		v.Warn("the result has only dmt's data, although %s: %v", s.reason, err)
		return v.evaluatePlan(root, at)
	}
	n := len(slices.DeleteFunc(slices.Clone(s.isForwarded), func(is bool) bool { return !is }))
	v.addInfo("%d of %d steps come from the upstream Prometheus: %s", n, at.Len(), s.reason)
	if len(local) == 0 {
		v.needsLocalData = !v.readsOtherMetrics()
		return forwarded, nil
	}
	if _, err := v.plan(root, local[0]); err != nil {
		return nil, err
	}
	own, err := v.evaluatePlan(root, local[0])
	if err != nil {
		return nil, err
	}
	forwarded.Stats = own.Stats
	forwarded.addSteps(own, func(t int64) bool { return !s.isForwarded[(t-at.From)/at.Step] })
	return forwarded, nil
}

// rangesOf returns the runs of steps whose flag is want. The last of limit ranges encloses all
// further runs.
func rangesOf(at Instants, flags []bool, want bool, limit int) (ranges []Instants) {
	for i, flag := range flags {
		switch {
		case flag != want:
		case len(ranges) == limit || i > 0 && flags[i-1] == want:
			ranges[len(ranges)-1].To = at.At(i)
		default:
			ranges = append(ranges, Instants{From: at.At(i), To: at.At(i), Step: at.Step})
		}
	}
	return ranges
}

// stepsToRequest returns the forwarded steps, and those that the upstream needs to answer them. VictoriaMetrics
// fills the most recent steps with the result of an earlier one, and leaves them empty if a request has none.
func stepsToRequest(at Instants, isForwarded []bool, now time.Time) []bool {
	if at.Step >= time.Minute.Milliseconds() {
		return isForwarded
	}

	isRequested := slices.Clone(isForwarded)
	settled := now.Add(-upstreamLatency).UnixMilli()
	for i := len(isRequested) - 1; i > 0 && at.At(i) > settled; i-- {
		isRequested[i-1] = isRequested[i-1] || isRequested[i]
	}
	return isRequested
}

// forwardSteps evaluates some steps on the upstream. relabel, unless nil, is applied to float series.
func (v *evaluation) forwardSteps(ctx context.Context, text string, at Instants, isForwarded []bool,
	relabel func(labels.Labels) labels.Labels,
) (*Result, error) {
	all := new(Result)
	isRequested := stepsToRequest(at, isForwarded, v.Now)
	for _, piece := range rangesOf(at, isRequested, true, maxForwardedRanges) {
		part, err := v.forwardToUpstream(ctx, text, piece)
		if err == nil {
			part, err = v.decodeForwarded(part.Raw, piece, relabel)
		}
		if err != nil || at.Step == 0 {
			return part, err
		}
		all.addSteps(part, func(t int64) bool { return isForwarded[(t-at.From)/at.Step] })
	}
	return all, nil
}

func (v *evaluation) decodeForwarded(data json.RawMessage, at Instants, relabel func(labels.Labels) labels.Labels) (*Result, error) {
	v.forwardedBytes += len(data)
	if err := v.memory.Need(querymem.Upstream, v.forwardedBytes, decodingFactor); err != nil {
		return nil, err
	}
	if v.isHeatMap {
		heatMaps, err := decodeHeatMaps(data, at)
		return &Result{HeatMaps: heatMaps}, err
	}
	series, err := decodeSeries(data, at)
	for i := 0; relabel != nil && i < len(series); i++ {
		series[i].Metric = relabel(series[i].Metric)
	}
	if at.Step > 0 {
		return &Result{Value: prom.Matrix(series)}, err
	}
	var vector prom.Vector
	for _, s := range series {
		for _, p := range s.Floats {
			vector = append(vector, prom.Sample{Metric: s.Metric, T: p.T, F: p.F})
		}
	}
	return &Result{Value: vector}, err
}

// addSteps moves the points of another range result to r, if keep accepts their time.
func (r *Result) addSteps(other *Result, keep func(t int64) bool) {
	if more, ok := other.Value.(prom.Matrix); ok {
		matrix, _ := r.Value.(prom.Matrix) // r may still be empty
		fields := func(s *prom.Series) (labels.Labels, *[]prom.FPoint) { return s.Metric, &s.Floats }
		r.Value = prom.Matrix(mergeSeries(matrix, more, keep, fields, func(p prom.FPoint) int64 { return p.T }))
		return
	}
	fields := func(m *HeatMap) (labels.Labels, *[]Histogram) { return m.Labels, &m.Histograms }
	r.HeatMaps = mergeSeries(r.HeatMaps, other.HeatMaps, keep, fields, func(h Histogram) int64 { return h.T })
}

// mergeSeries adds the kept points of more to the series with the same labels, and sorts by labels.
func mergeSeries[S, P any](all, more []S, keep func(int64) bool, fields func(*S) (labels.Labels, *[]P), timeOf func(P) int64) []S {
	for i := range more {
		_, points := fields(&more[i])
		if *points = slices.DeleteFunc(*points, func(p P) bool { return !keep(timeOf(p)) }); len(*points) > 0 {
			all = append(all, more[i])
		}
	}
	byLabels := func(a, b S) int {
		x, _ := fields(&a)
		y, _ := fields(&b)
		return labels.Compare(x, y)
	}
	slices.SortStableFunc(all, byLabels)
	var merged []S
	for _, s := range all {
		if len(merged) == 0 || byLabels(merged[len(merged)-1], s) != 0 {
			merged = append(merged, s)
			continue
		}
		_, to := fields(&merged[len(merged)-1])
		_, from := fields(&s)
		*to = slices.Concat(*to, *from)
		slices.SortStableFunc(*to, func(a, b P) int { return cmp.Compare(timeOf(a), timeOf(b)) })
	}
	return merged
}
