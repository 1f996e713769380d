// Package promql evaluates PromQL on sketches, with the parser and engine of Prometheus.
//
// An expression is split into subexpressions (plan.go). A subexpression that reads a stored
// histogram, such as histogram_quantile(0.9, sum by (le) (rate(x_bucket[5m]))), becomes a query of
// merged sketches. A subexpression that reads other metrics is sent to the upstream Prometheus, if
// there is one. The engine receives the results as float series, and evaluates the rest, except for
// plain arithmetic in graphs (arithmetic.go). It never sees a histogram and so never interpolates,
// which keeps the bounds selected by dmt_bound certified. Steps for which dmt lacks data come from
// the upstream (sources.go).
//
// The caller checks permissions. docs/grafana.md describes the semantics.
package promql

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/stats"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxPoints limits the total points of an expression's precomputed subexpressions. Each point
	// takes about 50 bytes while the engine processes it.
	maxPoints = 1 << 22

	// maxSubexprs limits the precomputed subexpressions of an expression. Each needs a few storage
	// queries.
	maxSubexprs = 50
)

// Source reads the stored metrics. storage.DB implements it, and documents the methods.
type Source interface {
	QueryWindows(context.Context, storage.WindowsQuery, func(storage.WindowsPart) error) error
	QueryNumbers(context.Context, storage.WindowsQuery, evaluate.Numbers) (storage.WindowsPart, error)
	LiveGroups(ctx context.Context, f storage.Filter, groupBy []string, byNode bool) ([]storage.LiveGroup, error)
	Names(context.Context, storage.Filter) (map[string][]string, error)
	LabelNames(context.Context, storage.Filter) ([]string, error)
	NodeIDs(context.Context, storage.Filter) ([]string, error)
	SomeNodeIDs(ctx context.Context, f storage.Filter, limit int) ([]string, error)
	BucketEdges(context.Context, storage.Filter, func(storage.Series, []float64)) error
	LiveUntil(ctx context.Context, f storage.Filter, since int64) (map[string]int64, error)
	Arrivals(context.Context, storage.Filter) (federation.Arrivals, error)
}

// Upstream evaluates an expression on another Prometheus. It returns the field "data" of the
// response.
type Upstream func(ctx context.Context, expression string, at Instants) (json.RawMessage, Notes, error)

// Evaluator evaluates the expressions of one request.
type Evaluator struct {
	Source   Source
	Remote   Remote          // nil unless Source calls other processes
	Upstream Upstream        // nil if no upstream Prometheus is configured
	Coverage *coverage.Cache // of the same upstream; if nil, dmt answers all steps of its histograms
	Now      time.Time
	Tiers    window.Tiers

	// SenderNodeLabel is the label that remote write stores as the node. Empty means "instance".
	SenderNodeLabel string
	// PreferNodeLabel makes results call the node "node" instead of "instance".
	PreferNodeLabel bool
	// NeedsStats makes Prometheus' engine apply all operators, so that Result.Stats is set.
	NeedsStats bool
}

// Instants are the evaluation times of a query, in Unix milliseconds: From, and every Step up to
// To. Step is 0 for an instant query.
type Instants struct{ From, To, Step int64 }

// Len returns the number of evaluation times.
func (i Instants) Len() int {
	switch {
	case i.To < i.From:
		return 0
	case i.Step == 0:
		return 1
	}
	return int((i.To-i.From)/i.Step) + 1
}

// At returns the nth evaluation time.
func (i Instants) At(n int) int64 { return i.From + int64(n)*i.Step }

// Notes holds the warnings and infos that accompany a result. A warning means that the result may
// be incomplete or wrong.
type Notes struct{ Warnings, Infos []string }

// Warn adds a warning, unless it is a duplicate.
func (n *Notes) Warn(format string, args ...any) {
	n.Warnings = lists.AppendMissing(n.Warnings, fmt.Sprintf(format, args...))
}

// WarnUnknown warns about a metric that dmt does not store and cannot fetch from an upstream.
func (n *Notes) WarnUnknown(name string) {
	if escaped, ok := escapeSeriesName(name); ok {
		n.Warn("there is no metric %.200s: dmt escapes names that are not ASCII, so write %.1000s", name, escaped)
		return
	}
	n.Warn("there is no metric %.200s: dmt stores only histograms, and other metrics need --prometheus-upstream and a token without limits", name)
}

func (n *Notes) addInfo(format string, args ...any) {
	n.Infos = lists.AppendMissing(n.Infos, fmt.Sprintf(format, args...))
}

// Merge adds the notes of other, skipping duplicates.
func (n *Notes) Merge(other Notes) {
	n.Warnings, n.Infos = lists.AppendMissing(n.Warnings, other.Warnings...), lists.AppendMissing(n.Infos, other.Infos...)
}

// Result is the value of an expression, in one of three forms: Value, Raw or HeatMaps. If Value and
// Raw are both nil, the result is HeatMaps, even if that is empty.
type Result struct {
	Value    parser.Value
	Raw      json.RawMessage // the upstream's response data, if it evaluated the whole expression
	HeatMaps []HeatMap
	Stats    *stats.BuiltinStats // the engine's statistics; set only together with Value
	// NeedsLocalData is false if the expression is one for the upstream, whatever the state of dmt.
	NeedsLocalData bool
	Notes
}

// SizeBytes estimates the memory that a matrix holds. It returns false for any other result.
func (r *Result) SizeBytes() (size int64, ok bool) {
	matrix, ok := r.Value.(prom.Matrix)
	for _, s := range matrix {
		size += int64(sizeOfSeries(s))
	}
	return size, ok
}

// LabelValues returns the value of the named label for each sample of an instant vector. It returns
// nil for any other result type.
func (r *Result) LabelValues(name string) (values []string) {
	vector, _ := r.Value.(prom.Vector) // any other result type yields no label values
	for _, s := range vector {
		values = append(values, s.Metric.Get(name))
	}
	return values
}

// Error reports an invalid expression or parameter, or a failed evaluation.
type Error struct {
	Message string
	// Execution is true if the expression is valid PromQL, and the error arose while it was
	// evaluated.
	Execution bool
}

func (e *Error) Error() string { return e.Message }

func invalidQueryError(format string, args ...any) error {
	return &Error{Message: fmt.Sprintf(format, args...)}
}

func executionError(format string, args ...any) error {
	return &Error{Message: fmt.Sprintf(format, args...), Execution: true}
}

// evaluation is the state of one expression.
type evaluation struct {
	Evaluator
	Notes
	ctx    context.Context
	memory *querymem.Account
	blocks storage.BlockCache

	background sync.WaitGroup // see startIfRemote

	resolvedBySelector map[*parser.VectorSelector]*resolvedSelector
	subexprs           []subexpr
	scans              []*scan
	isHeatMap          bool // the only subexpression is the whole expression, and yields histograms
	needsLocalData     bool
	labelUsage         labelUsage
	// second names to add to the final result's labels, such as "node" for "instance"
	aliasByLabel      map[string]string
	hasLabelNamedNode bool // some series in the expression has a real label called "node"
	ends              windowEnds

	schedulesByKey map[string]reportingSchedule                   // by selector and time
	arrivalsByKey  map[string]func() (federation.Arrivals, error) // by resolvedSelector.seriesKey
	lastLiveUntil  liveUntilResult
	// the pairs of selector and window that noteMissingNodes has already checked
	isCheckedForMissingNodes map[string]bool
	numPoints                int // points held so far, limited by maxPoints
	totalSeriesTimesSteps    int // series times steps so far, limited by maxSeriesSteps
	heldBytes                int // see hold
	forwardedBytes           int // size of the upstream responses that were decoded for whole steps
	wideIntervals            display.Widths
}

// Eval evaluates an expression. Any error that is not an *Error comes from the Source, the Upstream
// or the context.
func (e Evaluator) Eval(ctx context.Context, expression string, at Instants) (*Result, error) {
	if err := checkExpressionSize(expression); err != nil {
		return nil, err
	}
	if e.Coverage != nil {
		e.Source = sourceWithExclusions{e.Source, e.Coverage}
	}
	ctx, cancel := context.WithCancel(ctx)
	v := &evaluation{
		Evaluator: e, ctx: ctx, memory: querymem.From(ctx),
		resolvedBySelector: make(map[*parser.VectorSelector]*resolvedSelector), aliasByLabel: make(map[string]string),
		isCheckedForMissingNodes: make(map[string]bool),
		arrivalsByKey:            make(map[string]func() (federation.Arrivals, error)),
	}
	defer v.background.Wait()
	defer cancel()
	result, err := v.evaluate(expression, at)
	if err != nil {
		return nil, err
	}
	if v.wideIntervals.Wide() {
		v.addInfo("%s", v.wideIntervals.Line())
	}
	v.addLabelAliases(result)
	result.Notes, result.NeedsLocalData = v.Notes, v.needsLocalData
	return result, nil
}

func (v *evaluation) evaluate(expression string, at Instants) (*Result, error) {
	root, err := promParser.ParseExpr(expression)
	if err == nil {
		// PreprocessExpr resolves start(), end() and arithmetic on durations.
		root, err = prom.PreprocessExpr(root, time.UnixMilli(at.From), time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond)
	}
	if err != nil {
		return v.forwardUnparsableExpression(expression, at, err)
	}
	dropDurationExprs(root)
	v.labelUsage = collectLabelUsage(root)
	from, err := v.plan(&root, at)
	switch {
	case err != nil:
		return nil, err
	case from == fromUpstream:
		return v.forwardToUpstream(v.ctx, expression, at)
	case len(v.subexprs) > maxSubexprs:
		return nil, invalidQueryError("the expression reads %d selectors, the limit is %d: split it", len(v.subexprs), maxSubexprs)
	}
	v.needsLocalData = from == fromPrecomputed || v.Upstream == nil
	sources, err := v.chooseSources(root, at)
	switch {
	case err != nil:
		return nil, err
	case sources.isForwarded != nil:
		return v.evaluateOnBothSources(&root, expression, at, sources)
	}
	return v.evaluatePlan(&root, at)
}

// plan splits the whole expression into v.subexprs. It does not change the expression.
func (v *evaluation) plan(root *parser.Expr, at Instants) (dataSource, error) {
	r, err := v.planHeatMap(*root, at)
	if v.isHeatMap = r != nil; v.isHeatMap || err != nil {
		v.subexprs = []subexpr{{root, at, r}}
		return fromPrecomputed, err
	}
	v.subexprs = nil
	return v.planExpr(root, at)
}

// evaluatePlan evaluates a planned expression with dmt's histograms. It consumes the syntax tree.
func (v *evaluation) evaluatePlan(root *parser.Expr, at Instants) (*Result, error) {
	if v.isHeatMap {
		return v.evaluateHeatMap(v.subexprs[0].sketchQuery)
	}
	precomputed, err := v.precomputeSubexprs(root)
	if err == nil {
		_, err = v.checkCost(*root, at)
	}
	if err != nil {
		return nil, err
	}
	if !v.NeedsStats && at.Step > 0 {
		precomputed.foldArithmetic(root)
		if name, ok := precomputed.plainSeries(*root); ok {
			return &Result{Value: prom.Matrix(precomputed[name])}, v.ctx.Err()
		}
	}
	return v.runEngineWithinMemory(*root, precomputed, at)
}

// precomputeSubexprs evaluates the planned subexpressions, and replaces each with a selector of its
// result. It queries the upstream Prometheus first, because an upstream label "node" changes how
// dmt names its own nodes.
func (v *evaluation) precomputeSubexprs(root *parser.Expr) (precomputedSeries, error) {
	var remote, local []subexpr
	for _, p := range v.subexprs {
		if p.sketchQuery == nil {
			remote = append(remote, p)
		} else {
			local = append(local, p)
		}
	}
	if err := v.planWindows(v.sketchQueries()...); err != nil {
		return nil, err
	}
	all := make(precomputedSeries)
	replace := func(p subexpr, series []prom.Series) error {
		*p.expr = all.add(series, p)
		return v.chargeSeriesTimesSteps(len(series), p.instants)
	}
	for _, p := range remote {
		series, err := v.upstreamSeries(v.ctx, *p.expr, p.instants)
		if err := cmp.Or(err, replace(p, series)); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(series, func(s prom.Series) bool { return s.Metric.Has(NodeLabel) }) {
			v.hasLabelNamedNode = true
		}
	}
	compute := make([]seriesFunc, len(local))
	for i, p := range local {
		err := v.hold(p.instants.Len() * stepBytes)
		if err != nil {
			return nil, err
		}
		if compute[i], err = v.planSubexpr(p, p.expr == root); err != nil {
			return nil, err
		}
	}
	for i, p := range local {
		series, err := compute[i]()
		if err := cmp.Or(err, replace(p, series)); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// addToPointCount adds to the number of points held in memory, and fails if the total exceeds
// maxPoints.
func (v *evaluation) addToPointCount(points int) error {
	if v.numPoints += points; v.numPoints > maxPoints {
		return executionError("the expression reads more than %d points: select fewer series, aggregate with sum by (..), or use a longer step", maxPoints)
	}
	return nil
}
