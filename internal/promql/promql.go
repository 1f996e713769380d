// Package promql evaluates PromQL on sketches, with the parser and engine of Prometheus.
//
// An expression is split into parts (plan.go). A part that reads a stored histogram, such as
// histogram_quantile(0.9, sum by (le) (rate(x_bucket[5m]))), becomes a query of merged sketches.
// A part that reads other metrics goes to the upstream Prometheus, if there is one. The engine
// gets the results as series of floats and evaluates the rest. It never sees a histogram, so it
// never interpolates, and dmt_bound stays certain.
//
// The package decides nothing about permissions. docs/grafana.md describes the semantics.
package promql

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	prom "github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/stats"

	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxPoints bounds the points of all parts of an expression. Each takes about 50 bytes on
	// its way through the engine.
	maxPoints = 1 << 22

	// maxParts bounds the parts of an expression, each of which takes a few queries.
	maxParts = 50
)

// Source reads the stored metrics. storage.DB implements it, and documents the methods.
type Source interface {
	QueryWindows(context.Context, storage.WindowsQuery, func(storage.WindowsPart) error) error
	LiveGroups(ctx context.Context, f storage.Filter, groupBy []string, byNode bool) ([]storage.LiveGroup, error)
	Names(context.Context, storage.Filter) (map[string][]string, error)
	LabelNames(context.Context, storage.Filter) ([]string, error)
	SomeNodeIDs(ctx context.Context, f storage.Filter, limit int) ([]string, error)
	FirstValue(context.Context, storage.Filter) (int64, error)
}

// Upstream evaluates an expression on another Prometheus. It returns the field "data" of the
// response.
type Upstream func(ctx context.Context, expression string, at Instants) (json.RawMessage, Notes, error)

// Evaluator evaluates the expressions of one request.
type Evaluator struct {
	Source   Source
	Upstream Upstream // may be nil
	Now      time.Time
	Tiers    window.Tiers
}

// Instants are the times of a result in Unix milliseconds: From, and every Step up to To.
// Step is 0 for an instant query.
type Instants struct{ From, To, Step int64 }

// Len returns the number of instants.
func (i Instants) Len() int {
	switch {
	case i.To < i.From:
		return 0
	case i.Step == 0:
		return 1
	}
	return int((i.To-i.From)/i.Step) + 1
}

// At returns the nth instant.
func (i Instants) At(n int) int64 { return i.From + int64(n)*i.Step }

// Notes are shown beside a result. Warnings say that it may be incomplete or wrong.
type Notes struct{ Warnings, Infos []string }

// Warn adds a warning, unless it is there already.
func (n *Notes) Warn(format string, args ...any) {
	n.Warnings = appendNew(n.Warnings, fmt.Sprintf(format, args...))
}

// WarnUnknown warns of a metric that dmt does not have, and cannot take from an upstream.
func (n *Notes) WarnUnknown(name string) {
	if escaped, ok := escapeSeriesName(name); ok {
		n.Warn("there is no metric %.200s: dmt escapes names that are not ASCII, so write %.1000s", name, escaped)
		return
	}
	n.Warn("there is no metric %.200s: dmt stores only histograms, and other metrics need --prometheus-upstream and a token without limits", name)
}

func (n *Notes) inform(format string, args ...any) {
	n.Infos = appendNew(n.Infos, fmt.Sprintf(format, args...))
}

// Merge adds the notes of other that are not there already.
func (n *Notes) Merge(other Notes) {
	n.Warnings, n.Infos = appendNew(n.Warnings, other.Warnings...), appendNew(n.Infos, other.Infos...)
}

func appendNew(list []string, more ...string) []string {
	for _, s := range more {
		if !slices.Contains(list, s) {
			list = append(list, s)
		}
	}
	return list
}

// Result is the value of an expression: Value, or else Raw, or else HeatMaps.
type Result struct {
	Value    parser.Value
	Raw      json.RawMessage // the upstream's data for the whole expression
	HeatMaps []HeatMap
	Stats    *stats.Statistics // of the engine, with Value
	Notes
}

// LabelValues returns the values of a label in a result that is a vector of floats.
func (r *Result) LabelValues(name string) (values []string) {
	vector, _ := r.Value.(prom.Vector) // or it has no such values
	for _, s := range vector {
		values = append(values, s.Metric.Get(name))
	}
	return values
}

// Error reports an invalid expression or parameter, or a failed evaluation.
type Error struct {
	Message string
	// Execution is set if the expression is valid, but fails on this data.
	Execution bool
}

func (e *Error) Error() string { return e.Message }

func invalid(format string, args ...any) error { return &Error{Message: fmt.Sprintf(format, args...)} }

func failed(format string, args ...any) error {
	return &Error{Message: fmt.Sprintf(format, args...), Execution: true}
}

// evaluation is the state of one expression.
type evaluation struct {
	Evaluator
	Notes
	ctx context.Context

	selections map[*parser.VectorSelector]*selection
	parts      []part
	mentions   mentions
	aliases    map[string]string // see addAliases
	hasOwnNode bool              // some series has a label node that is not dmt's node
	latest     int64             // see settle

	checked     map[string]bool // for missing nodes, by selector and window
	fallbackErr error           // of the first fallback that failed
	points      int             // see maxPoints
	cells       int             // see maxCells
	widths      display.Widths
}

// Eval evaluates an expression. Errors other than *Error are those of the Source, the Upstream
// or the context.
func (e Evaluator) Eval(ctx context.Context, expression string, at Instants) (*Result, error) {
	if err := checkSize(expression); err != nil {
		return nil, err
	}
	v := &evaluation{
		Evaluator: e, ctx: ctx,
		selections: make(map[*parser.VectorSelector]*selection), aliases: make(map[string]string), checked: make(map[string]bool),
	}
	result, err := v.evaluate(expression, at)
	if err != nil {
		return nil, err
	}
	if v.widths.Wide() {
		v.inform("%s", v.widths.Line())
	}
	v.addAliases(result)
	result.Notes = v.Notes
	return result, nil
}

func (v *evaluation) evaluate(expression string, at Instants) (*Result, error) {
	root, err := language.ParseExpr(expression)
	if err == nil {
		// This resolves start(), end() and arithmetic on durations.
		root, err = prom.PreprocessExpr(root, time.UnixMilli(at.From), time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond)
	}
	if err != nil {
		return v.forwardUnparsed(expression, at, err)
	}
	v.mentions = mentionsOf(root)
	if h, err := v.planHeatMap(root, at); h != nil || err != nil {
		if err != nil {
			return nil, err
		}
		return v.heatMapResult(h, expression)
	}
	from, err := v.plan(&root, at)
	switch {
	case err != nil:
		return nil, err
	case from == fromUpstream:
		return v.forward(v.ctx, expression, at)
	case len(v.parts) > maxParts:
		return nil, invalid("the expression reads %d selectors, the limit is %d: split it", len(v.parts), maxParts)
	}
	leaves, err := v.replaceParts(&root)
	if err == nil {
		_, err = v.checkCost(root, at)
	}
	if err != nil {
		return nil, err
	}
	return v.runEngine(root, leaves, at)
}

// replaceParts evaluates the parts of an expression, and puts leaves in their places. Those of the
// upstream go first, because the names of dmt's labels depend on theirs.
func (v *evaluation) replaceParts(root *parser.Expr) (leaves, error) {
	var remote, local []part
	var reads []*read
	for _, p := range v.parts {
		if p.read == nil {
			remote = append(remote, p)
		} else {
			local, reads = append(local, p), append(reads, p.read)
		}
	}
	if err := v.settle(reads...); err != nil {
		return nil, err
	}
	all := make(leaves)
	for _, p := range append(remote, local...) {
		series, err := v.evaluatePart(p, p.expr == root)
		if err == nil {
			err = v.reserve(len(series), p.at)
		}
		if err != nil {
			return nil, err
		}
		if p.read == nil && slices.ContainsFunc(series, func(s prom.Series) bool { return s.Metric.Has(NodeLabel) }) {
			v.hasOwnNode = true
		}
		*p.expr = all.add(series, p)
	}
	return all, nil
}

// hold counts points that are kept, and fails beyond the limit.
func (v *evaluation) hold(points int) error {
	if v.points += points; v.points > maxPoints {
		return failed("the expression reads more than %d points: select fewer series, aggregate with sum by (..), or use a longer step", maxPoints)
	}
	return nil
}
