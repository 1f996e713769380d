package promql

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	promstorage "github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/prometheus/prometheus/util/stats"
)

// maxEngineNotes limits how many warnings, and how many infos, are copied from the engine's result.
const maxEngineNotes = 10

var engine = sync.OnceValue(func() *prom.Engine { return prom.NewEngine(engineOptions) })

var engineOptions = prom.EngineOpts{
	Parser: promParser,
	// A binary operator can hold four times its input: both operands, a copy of one step of each,
	// and the result.
	MaxSamples: 4 * maxPoints,
	Timeout:    time.Hour, // effectively unlimited: the request's context expires first
	// Precomputed subexpressions have points at exactly the evaluation times. A longer lookback
	// would fill in their gaps.
	LookbackDelta:            time.Millisecond,
	EnableAtModifier:         true,
	EnableNegativeOffset:     true,
	NoStepSubqueryIntervalFn: func(int64) int64 { return defaultSubqueryStep.Milliseconds() },
}

// precomputedSeries holds the results of the precomputed subexpressions, keyed by a synthetic
// metric name. It serves as the engine's storage.
type precomputedSeries map[string][]prom.Series

// add stores the result of subexpression p, and returns the expression that replaces p in the
// syntax tree.
func (ps precomputedSeries) add(series []prom.Series, p subexpr) parser.Expr {
	name := "__dmt_part_" + strconv.Itoa(len(ps))
	ps[name] = series
	leaf := &parser.VectorSelector{Name: name}
	switch {
	case p.sketchQuery != nil && p.sketchQuery.wrapResult != nil:
		return p.sketchQuery.wrapResult(leaf)
	case (*p.expr).Type() == parser.ValueTypeScalar:
		return &parser.Call{Func: parser.Functions["scalar"], Args: parser.Expressions{leaf}}
	}
	return leaf
}

// Querier implements promstorage.Queryable.
func (ps precomputedSeries) Querier(int64, int64) (promstorage.Querier, error) {
	return precomputedQuerier{promstorage.NoopQuerier(), ps}, nil
}

type precomputedQuerier struct {
	promstorage.Querier
	seriesByName precomputedSeries
}

// Select implements promstorage.Querier. A selector without a precomputed result refers to an
// unknown metric, and yields no series.
func (q precomputedQuerier) Select(_ context.Context, _ bool, _ *promstorage.SelectHints, matchers ...*labels.Matcher) promstorage.SeriesSet {
	return &seriesSet{remainingSeries: q.seriesByName[exactMetricName(matchers)]}
}

type seriesSet struct {
	current         prom.Series
	remainingSeries []prom.Series
}

func (s *seriesSet) Next() bool {
	if len(s.remainingSeries) == 0 {
		return false
	}
	s.current, s.remainingSeries = s.remainingSeries[0], s.remainingSeries[1:]
	return true
}

func (s *seriesSet) At() promstorage.Series          { return prom.NewStorageSeries(s.current) }
func (*seriesSet) Err() error                        { return nil }
func (*seriesSet) Warnings() annotations.Annotations { return nil }

// runEngine evaluates e with Prometheus' engine. The subexpressions of e that read data must
// already be replaced by selectors of the series in precomputed.
func (v *evaluation) runEngine(e parser.Expr, precomputed precomputedSeries, at Instants) (*Result, error) {
	var q prom.Query
	var err error
	from := time.UnixMilli(at.From)
	if at.Step == 0 {
		q, err = engine().NewInstantQuery(v.ctx, precomputed, nil, e.String(), from)
	} else {
		q, err = engine().NewRangeQuery(v.ctx, precomputed, nil, e.String(), from, time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond)
	}
	if err != nil {
		return nil, cmp.Or(v.ctx.Err(), invalidQueryError("%v", err))
	}
	// The query is deliberately not closed: Close would only return the result's points to a pool.
	result := q.Exec(v.ctx)
	if result.Err != nil {
		if err := v.ctx.Err(); err != nil {
			return nil, err
		}
		return nil, executionError("%v", result.Err)
	}
	var notes Notes
	notes.Warnings, notes.Infos = result.Warnings.AsStrings("", maxEngineNotes, maxEngineNotes)
	slices.Sort(notes.Warnings)
	slices.Sort(notes.Infos)
	v.Merge(notes)

	statistics := stats.NewQueryStats(q.Stats()).Builtin()
	return &Result{Value: result.Value, Stats: &statistics}, nil
}

// evalConstant evaluates an expression that consists only of numbers and operators. It returns
// false for any other expression.
func (v *evaluation) evalConstant(e parser.Expr) (value float64, ok bool) {
	if n, ok := unwrapParens(e).(*parser.NumberLiteral); ok {
		return n.Val, true
	}
	ok = true
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		// any non-constant scalar involves a function call, such as time()
		if _, call := node.(*parser.Call); call {
			ok = false
		}
		return nil
	})
	if !ok {
		return 0, false
	}
	result, err := v.runEngine(e, nil, Instants{})
	if err != nil { // the error is reported later, when the whole expression is evaluated
		return 0, false
	}
	return result.Value.(prom.Scalar).V, true
}
