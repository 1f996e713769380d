package promapi

import (
	"bufio"
	"math"
	"strings"
	"time"

	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/util/stats"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/window"
)

func (p *request) query() (data, error) {
	at, err := p.timeParameter("time", p.reader.Now().UnixMilli())
	if err != nil {
		return nil, err
	}
	return p.evalQueryParameter(promql.Instants{From: at, To: at})
}

func (p *request) queryRange() (data, error) {
	var ends [2]int64
	for i, name := range []string{"start", "end"} {
		if p.form.Get(name) == "" {
			return nil, invalid("%s: there is no time", name)
		}
		var err error
		if ends[i], err = p.timeParameter(name, 0); err != nil {
			return nil, err
		}
	}
	step, err := p.durationParameter("step")
	at := promql.Instants{From: ends[0], To: ends[1], Step: step.Milliseconds()}
	switch {
	case err != nil:
		return nil, err
	case at.Step <= 0 || at.To < at.From:
		return nil, invalid("step has to be more than 0, and start not after end")
	case at.Len()-1 > window.MaxPoints:
		return nil, invalid("%d steps, at most %d are answered: use a longer step", at.Len()-1, window.MaxPoints)
	}
	return p.evalQueryParameter(at)
}

func (p *request) formatQuery() (data, error) {
	formatted, err := promql.Format(p.form.Get("query"))
	return text(jsonText(formatted)), err
}

func (p *request) evalQueryParameter(at promql.Instants) (data, error) {
	expression := p.form.Get("query")
	if strings.TrimSpace(expression) == "" {
		return nil, invalid("query: there is no expression")
	}
	if max(-at.From, at.To) > math.MaxInt64/int64(time.Millisecond) { // the engine counts nanoseconds
		return nil, invalid("the time of a query must lie between the years 1678 and 2262")
	}
	var prometheus promql.Upstream
	if p.upstream != nil {
		prometheus = p.queryUpstream
	}
	r, err := p.eval(expression, at, prometheus)
	if err != nil {
		return nil, err
	}
	if p.Merge(r.Notes); r.Raw != nil {
		return raw(r.Raw), nil
	}
	switch value := r.Value.(type) {
	case prom.Vector:
		r.Value = firstSeriesOf(p, value)
	case prom.Matrix:
		r.Value = firstSeriesOf(p, value)
	}
	r.HeatMaps = firstSeriesOf(p, r.HeatMaps)
	var statistics string
	if p.form.Get("stats") != "" && r.Stats != nil {
		statistics = jsonText(stats.NewQueryStats(r.Stats))
	}
	return func(w *bufio.Writer) { writeResult(w, r, at.Step > 0, statistics) }, nil
}

// firstSeriesOf applies the parameter limit to the series of a result.
func firstSeriesOf[S ~[]E, E any](p *request, list S) S {
	if p.limit == 0 || len(list) <= p.limit {
		return list
	}
	p.Warn("results truncated due to limit")
	return list[:p.limit]
}

func (p *request) eval(expression string, at promql.Instants, prometheus promql.Upstream) (*promql.Result, error) {
	tiers, err := p.reader.Tiers()
	if err != nil {
		return nil, err
	}
	return promql.Evaluator{Source: p.reader, Upstream: prometheus, Now: p.reader.Now(), Tiers: tiers}.Eval(p.ctx, expression, at)
}
