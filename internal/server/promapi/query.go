package promapi

import (
	"bufio"
	"context"
	"errors"
	"math"
	"strings"
	"time"

	"connectrpc.com/connect"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func (p *apiRequest) instantQuery() (dataWriter, error) {
	at, err := p.timeParameter("time", p.reader.Now().UnixMilli())
	if err != nil {
		return nil, err
	}
	return p.evalQueryParameter(promql.Instants{From: at, To: at})
}

func (p *apiRequest) rangeQuery() (dataWriter, error) {
	for _, name := range []string{"start", "step"} {
		if p.form.Get(name) == "" {
			return nil, badRequestErrorf("%s: parameter is missing", name)
		}
	}
	var ends [2]int64
	for i, name := range []string{"start", "end"} {
		var err error
		if ends[i], err = p.timeParameter(name, p.reader.Now().UnixMilli()); err != nil {
			return nil, err
		}
	}
	step, err := p.durationParameter("step")
	at := promql.Instants{From: ends[0], To: ends[1], Step: step.Milliseconds()}
	switch {
	case err != nil:
		return nil, err
	case at.Step <= 0 || at.To < at.From:
		return nil, badRequestErrorf("step must be positive, and start must not be after end")
	case at.Len()-1 > window.MaxPoints:
		return nil, badRequestErrorf("range has %d steps, at most %d are allowed: use a longer step", at.Len()-1, window.MaxPoints)
	}
	return p.evalQueryParameter(at)
}

func (p *apiRequest) formatQuery() (dataWriter, error) {
	formatted, err := promql.Format(p.form.Get("query"))
	return jsonTextWriter(jsonText(formatted)), err
}

func (p *apiRequest) evalQueryParameter(at promql.Instants) (dataWriter, error) {
	expression := p.form.Get("query")
	if !p.form.Has("query") {
		return nil, badRequestErrorf("query: parameter is missing; %s", formAdvice)
	}
	if strings.TrimSpace(expression) == "" {
		return nil, badRequestErrorf("query: expression is empty")
	}
	// The PromQL engine stores times as int64 nanoseconds, which limits their range.
	if max(-at.From, at.To) > math.MaxInt64/int64(time.Millisecond) {
		return nil, badRequestErrorf("the time of a query must lie between the years 1678 and 2262")
	}
	r, at, err := p.evalKnownTimes(expression, at)
	if err != nil {
		return nil, err
	}
	if size, ok := r.SizeBytes(); ok { // a slow client holds only the result
		querymem.From(p.ctx).Shrink(size)
	}
	p.isUpstreamOnly = !r.NeedsLocalData
	p.Merge(r.Notes)
	if r.Raw != nil {
		return rawJSONWriter(r.Raw), nil
	}
	switch value := r.Value.(type) {
	case prom.Vector:
		r.Value = applySeriesLimit(p, value)
	case prom.Matrix:
		r.Value = applySeriesLimit(p, value)
	}
	r.HeatMaps = applySeriesLimit(p, r.HeatMaps)
	var statistics string
	if p.form.Get("stats") != "" && r.Stats != nil {
		statistics = jsonText(r.Stats)
	}
	return func(w *bufio.Writer) { writeResult(w, r, at, statistics) }, nil
}

// evalKnownTimes evaluates an expression, and returns the times that the result covers. A source that is out of date
// omits the times after its last values, because an old or empty result would silence an alert.
func (p *apiRequest) evalKnownTimes(expression string, at promql.Instants) (*promql.Result, promql.Instants, error) {
	eval := func(at promql.Instants) (*promql.Result, error) {
		var prometheus promql.Upstream
		if p.upstream != nil {
			prometheus, p.instants = p.queryUpstream, at
		}
		return p.evalExpression(expression, at, prometheus)
	}

	// An offset or an @ moves the time that a step reads.
	excessMs := func(at promql.Instants) int64 { return promql.LatestRead(expression, at) - p.staleness.CompleteUntilMs }

	isKnown := p.staleness.Cause == "" || excessMs(at) <= 0
	if isKnown || p.upstream != nil {
		if r, err := eval(at); isKnown || err != nil || !r.NeedsLocalData {
			return r, at, err
		}
	}

	at.To -= excessMs(at)
	if at.Len() == 0 || excessMs(at) > 0 {
		return nil, at, connect.NewError(connect.CodeUnavailable, errors.New("the values of this time are unknown: "+p.staleness.Cause))
	}
	r, err := eval(at)
	return r, at, err
}

// applySeriesLimit truncates the series of a result to the request's limit parameter, and adds a
// warning if it drops any.
func applySeriesLimit[S ~[]E, E any](p *apiRequest, list S) S {
	if p.resultLimit == 0 || len(list) <= p.resultLimit {
		return list
	}
	p.Warn("results truncated due to limit")
	return list[:p.resultLimit]
}

func (p *apiRequest) evalExpression(expression string, at promql.Instants, prometheus promql.Upstream) (*promql.Result, error) {
	evaluator, err := p.newEvaluator(p.reader.Now(), prometheus)
	if err != nil {
		return nil, err
	}
	return evaluator.Eval(p.ctx, expression, at)
}

func (p *apiRequest) newEvaluator(now time.Time, prometheus promql.Upstream) (*promql.Evaluator, error) {
	tiers, err := p.reader.Tiers()
	if err != nil {
		return nil, err
	}
	evaluator := &promql.Evaluator{
		Source: warningSource{p.reader, p}, Upstream: prometheus, Now: now, Tiers: tiers,
		SenderNodeLabel: p.senderNodeLabel, PreferNodeLabel: p.preferNodeLabel, NeedsStats: p.form.Get("stats") != "",
	}
	evaluator.Remote, _ = p.reader.(promql.Remote) // nil on a member
	if prometheus != nil {
		evaluator.Coverage = p.coverage
	}
	return evaluator, nil
}

// warningSource adds the senders' problems to a request's warnings. The evaluator resolves the
// selectors one by one, by passing Names the candidates without suffixes such as _bucket.
type warningSource struct {
	promql.Source
	request *apiRequest
}

// Names implements promql.Source.
func (s warningSource) Names(ctx context.Context, f storage.Filter) (map[string][]string, error) {
	p := s.request
	stored, err := s.Source.Names(ctx, f)
	for _, name := range f.Names {
		if _, ok := stored[name]; ok {
			p.Merge(promql.Notes{Warnings: p.reader.Warnings(ctx, name)})
		} else if len(stored) == 0 && p.upstream == nil && name != "" {
			if quote := p.reader.ExplainUnknown(ctx, name); quote != "" {
				p.Warn("%s", quote)
			}
		}
	}
	return stored, err
}
