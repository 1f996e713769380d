package promql

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	promstorage "github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// maxEngineNotes bounds the warnings, and the infos, that are taken from the engine.
const maxEngineNotes = 10

var engine = prom.NewEngine(prom.EngineOpts{
	Parser:     language,
	MaxSamples: 4 * maxPoints, // an operator holds both operands, a step of each, and its result
	Timeout:    time.Hour,     // the context of the request ends first
	// Parts have points at exactly the instants that are evaluated. A longer lookback would
	// fill their gaps.
	LookbackDelta:            time.Millisecond,
	EnableAtModifier:         true,
	EnableNegativeOffset:     true,
	NoStepSubqueryIntervalFn: func(int64) int64 { return subqueryStep.Milliseconds() },
})

// leaves holds the results of the parts by synthetic metric name. It is the engine's storage.
type leaves map[string][]prom.Series

// add stores the result of a part, and returns the expression that replaces the part.
func (l leaves) add(series []prom.Series, p part) parser.Expr {
	name := "__dmt_part_" + strconv.Itoa(len(l))
	l[name] = series
	leaf := &parser.VectorSelector{Name: name}
	switch {
	case p.read != nil && p.read.around != nil:
		return p.read.around(leaf)
	case (*p.expr).Type() == parser.ValueTypeScalar:
		return &parser.Call{Func: parser.Functions["scalar"], Args: parser.Expressions{leaf}}
	}
	return leaf
}

// Querier implements promstorage.Queryable.
func (l leaves) Querier(int64, int64) (promstorage.Querier, error) {
	return querier{promstorage.NoopQuerier(), l}, nil
}

type querier struct {
	promstorage.Querier
	leaves leaves
}

// Select implements promstorage.Querier. Any selector that is no leaf is of an unknown metric.
func (q querier) Select(_ context.Context, _ bool, _ *promstorage.SelectHints, matchers ...*labels.Matcher) promstorage.SeriesSet {
	return &seriesSet{rest: q.leaves[exactName(matchers)]}
}

type seriesSet struct {
	current prom.Series
	rest    []prom.Series
}

func (s *seriesSet) Next() bool {
	if len(s.rest) == 0 {
		return false
	}
	s.current, s.rest = s.rest[0], s.rest[1:]
	return true
}

func (s *seriesSet) At() promstorage.Series          { return prom.NewStorageSeries(s.current) }
func (*seriesSet) Err() error                        { return nil }
func (*seriesSet) Warnings() annotations.Annotations { return nil }

// runEngine evaluates an expression whose parts have been replaced.
func (v *evaluation) runEngine(e parser.Expr, l leaves, at Instants) (*Result, error) {
	var q prom.Query
	var err error
	if from := time.UnixMilli(at.From); at.Step == 0 {
		q, err = engine.NewInstantQuery(v.ctx, l, nil, e.String(), from)
	} else {
		q, err = engine.NewRangeQuery(v.ctx, l, nil, e.String(), from, time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond)
	}
	if err != nil {
		return nil, cmp.Or(v.ctx.Err(), invalid("%v", err))
	}
	// The query is not closed: that would only hand the points of the result to a pool.
	result := q.Exec(v.ctx)
	if result.Err != nil {
		if err := v.ctx.Err(); err != nil {
			return nil, err
		}
		return nil, failed("%v", result.Err)
	}
	var notes Notes
	notes.Warnings, notes.Infos = result.Warnings.AsStrings("", maxEngineNotes, maxEngineNotes)
	slices.Sort(notes.Warnings)
	slices.Sort(notes.Infos)
	v.Merge(notes)
	return &Result{Value: result.Value, Stats: q.Stats()}, nil
}

// constant returns the value of an expression of numbers and operators.
func (v *evaluation) constant(e parser.Expr) (value float64, ok bool) {
	if n, ok := unwrap(e).(*parser.NumberLiteral); ok {
		return n.Val, true
	}
	ok = true
	parser.Inspect(e, func(node parser.Node, _ []parser.Node) error {
		if _, call := node.(*parser.Call); call { // every other scalar is a call, such as time()
			ok = false
		}
		return nil
	})
	if !ok {
		return 0, false
	}
	result, err := v.runEngine(e, nil, Instants{})
	if err != nil { // it fails again when the whole expression is evaluated
		return 0, false
	}
	return result.Value.(prom.Scalar).V, true
}
