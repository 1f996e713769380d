// Package promql answers questions written in PromQL, as far as dashboards ask them about
// histograms. rate, increase and irate of a metric are the merged sketches of a window, and
// histogram_quantile reads them; x_bucket, x_count and x_sum are parts of the metric x, so
// that expressions made for the histograms of Prometheus work as they are.
//
// It turns an expression into questions of package window, which a Source answers, and
// combines the results. It has no clock, disk or network, and decides nothing about rights.
// docs/grafana.md lists what is supported.
package promql

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/display"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxPoints bounds what an expression holds while it is worked out, at 8 bytes each.
	maxPoints = 1 << 22

	// maxSelectors bounds the selectors of an expression: each is one question or more.
	maxSelectors = 50
)

// Source answers questions. It may be asked for a metric that does not exist: that is
// window.ErrUnknownMetric, or an empty list.
type Source interface {
	// Query answers a question that is not checked.
	Query(context.Context, window.Query) (window.Answer, error)
	// QueryStream is Query in parts, which allows for more results by node.
	QueryStream(ctx context.Context, q window.Query, take func(window.Answer) error) error
	// Count is Query for a question that needs only the numbers of values and nodes.
	Count(context.Context, window.Query) (window.Answer, error)
	// Units returns those of the names that have values at any time, each with the sorted
	// units that its metrics state.
	Units(ctx context.Context, names []string) (map[string][]string, error)
	// LabelNames lists the stored names of the labels of the metrics in a scope.
	LabelNames(context.Context, Scope) ([]string, error)
	// Nodes lists, sorted, the nodes in a scope that match.
	Nodes(ctx context.Context, s Scope, match func(id string) bool) ([]string, error)
}

// Scope selects the metrics of a name that meet some conditions, and their nodes, if the
// time from their first to their last value overlaps a span.
type Scope struct {
	Name   string
	Labels []Condition
	Span   window.Span
}

// Instants are the times of an answer, in unix milliseconds: From, and every Step up to To.
type Instants struct{ From, To, Step int64 }

// Len returns how many there are.
func (i Instants) Len() int {
	if i.Step <= 0 || i.To <= i.From {
		return 1
	}
	return int((i.To-i.From)/i.Step) + 1
}

// At returns one of them.
func (i Instants) At(n int) int64 { return i.From + int64(n)*i.Step }

// Clock says what time it is, and in which buckets time is stored.
type Clock struct {
	Now   time.Time
	Tiers window.Tiers
}

// Result is the value of an expression.
type Result struct {
	// Scalar is set for a number, which is the same at every instant.
	Scalar *float64
	Series []Series
	// Warnings say what is missing, Infos what else is worth knowing.
	Warnings, Infos []string
}

// Series has either a value or a histogram for each instant.
type Series struct {
	Labels     []window.Label // by name
	Values     []float64      // see Absent
	Histograms []*Histogram   // nil where there is none
}

// Histogram is what a heat map shows of one instant.
type Histogram struct {
	Count, Sum  float64
	Bins        []Bin // that are not empty, ascending
	ClosedRight bool
}

// Bin has the values in [From, To), or in (From, To] with ClosedRight.
type Bin struct{ From, To, Count float64 }

// absent is a NaN that no calculation gives.
var absent = math.Float64frombits(0x7ff0000000000002)

// Absent reports whether a series has no value there.
func Absent(v float64) bool { return math.Float64bits(v) == math.Float64bits(absent) }

// Eval answers an expression. An *Error says what of it is wrong or not supported; all other
// errors are those of the Source.
func Eval(ctx context.Context, source Source, clock Clock, expression string, at Instants) (*Result, error) {
	e, err := parse(expression)
	if err != nil {
		return nil, err
	}
	if at.Len() > window.MaxPoints {
		return nil, bad("%d steps, at most %d are answered: take a longer step", at.Len(), window.MaxPoints)
	}
	v := &evaluation{ctx: ctx, source: source, clock: clock, at: at, looked: map[string]bool{}}
	result, err := v.eval(e)
	if err != nil {
		return nil, err
	}
	if m, ok := result.(*merged); ok {
		if result, err = v.shown(m); err != nil {
			return nil, err
		}
	}
	if v.widths.Wide() {
		v.infos = append(v.infos, v.widths.Line())
	}
	r := &Result{Warnings: v.warnings, Infos: v.infos}
	if n, ok := result.(float64); ok {
		r.Scalar = &n
		return r, nil
	}
	r.Series = slices.DeleteFunc(result.([]Series), Series.empty)
	return r, nil
}

func (s Series) empty() bool {
	return !slices.ContainsFunc(s.Values, func(v float64) bool { return !Absent(v) }) &&
		!slices.ContainsFunc(s.Histograms, func(h *Histogram) bool { return h != nil })
}

// evaluation works out one expression.
type evaluation struct {
	ctx       context.Context
	source    Source
	clock     Clock
	at        Instants
	looked    map[string]bool // for missing nodes, by question
	byUnit    bool            // an enclosing by (..) or on (..) names the unit
	selectors int
	points    int

	warnings, infos []string
	widths          display.Widths
}

// note adds a sentence that is not there yet.
func note(list []string, format string, args ...any) []string {
	if s := fmt.Sprintf(format, args...); !slices.Contains(list, s) {
		list = append(list, s)
	}
	return list
}

// eval returns a float64, []Series, or a *merged that is not asked for yet.
func (v *evaluation) eval(e expr) (any, error) {
	switch e := e.(type) {
	case number:
		return float64(e), nil
	case selector:
		if e.window == 0 {
			return nil, bad("%s alone would be all values since the start; ask for a window: rate(%s[5m])", e, e)
		}
		return nil, bad("%s has several values for one time; take rate(%s)", e, e)
	case call:
		return v.call(e)
	case aggregation:
		return v.aggregate(e)
	case binary:
		return v.binary(e)
	}
	return nil, bad("the text %.60s is no value", e)
}

// numbers evaluates an expression whose value has to be series of numbers.
func (v *evaluation) numbers(e expr) ([]Series, error) {
	value, err := v.eval(e)
	if err != nil {
		return nil, err
	}
	return v.series(value, e)
}

// constant evaluates an expression that has to be a number.
func (v *evaluation) constant(e expr, of string) (float64, error) {
	value, err := v.eval(e)
	if n, ok := value.(float64); ok || err != nil {
		return n, err
	}
	return 0, bad("%s of %s is no number", e, of)
}

// histogram evaluates an expression whose value has to be histograms.
func (v *evaluation) histogram(e expr, of string) (*merged, error) {
	value, err := v.eval(e)
	if err != nil {
		return nil, err
	}
	if m, ok := value.(*merged); ok && m.part == whole {
		return m, nil
	}
	return nil, bad("%s takes a histogram, and %s is none; write %s(.., sum(rate(latency_us[5m])))", of, e, of)
}

// arithmetic are functions of one number; the others of them are constants.
var arithmetic = map[string]func(x float64, of []float64) float64{
	"abs":   func(x float64, _ []float64) float64 { return math.Abs(x) },
	"ceil":  func(x float64, _ []float64) float64 { return math.Ceil(x) },
	"floor": func(x float64, _ []float64) float64 { return math.Floor(x) },
	"sqrt":  func(x float64, _ []float64) float64 { return math.Sqrt(x) },
	"exp":   func(x float64, _ []float64) float64 { return math.Exp(x) },
	"ln":    func(x float64, _ []float64) float64 { return math.Log(x) },
	"log2":  func(x float64, _ []float64) float64 { return math.Log2(x) },
	"log10": func(x float64, _ []float64) float64 { return math.Log10(x) },
	"round": func(x float64, to []float64) float64 {
		if len(to) == 0 {
			return math.Floor(x + 0.5)
		}
		return math.Floor(x/to[0]+0.5) * to[0]
	},
	"clamp_min": func(x float64, to []float64) float64 { return math.Max(x, to[0]) },
	"clamp_max": func(x float64, to []float64) float64 { return math.Min(x, to[0]) },
	"clamp":     func(x float64, to []float64) float64 { return math.Max(to[0], math.Min(x, to[1])) },
}

// arguments are how many each function takes, at least and at most.
var arguments = map[string][2]int{
	"rate": {1, 1}, "increase": {1, 1}, "irate": {1, 1}, "vector": {1, 1},
	"histogram_quantile": {2, 2}, "histogram_count": {1, 1}, "histogram_sum": {1, 1}, "histogram_avg": {1, 1}, "histogram_fraction": {3, 3},
	"abs": {1, 1}, "ceil": {1, 1}, "floor": {1, 1}, "sqrt": {1, 1}, "exp": {1, 1}, "ln": {1, 1}, "log2": {1, 1}, "log10": {1, 1},
	"round": {1, 2}, "clamp_min": {2, 2}, "clamp_max": {2, 2}, "clamp": {3, 3},
}

// instead has the nearest form of what is not supported.
var instead = map[string]string{
	"avg_over_time": "a longer window has the values of all of it: histogram_avg(rate(x[1h]))", "max_over_time": "histogram_quantile(1, rate(x[1h])) is the greatest value of a window",
	"min_over_time": "histogram_quantile(0, rate(x[1h])) is the least value of a window", "quantile_over_time": "histogram_quantile(0.5, rate(x[1h])) is the quantile of a window",
	"sum_over_time": "histogram_sum(increase(x[1h])) is the sum of a window", "count_over_time": "histogram_count(increase(x[1h])) is the number of values in a window",
	"delta": "increase(x[5m]) counts what came in a window", "idelta": "increase(x[5m]) counts what came in a window",
	"label_replace": "Grafana renames series by their legend, {{node}}", "label_join": "Grafana renames series by their legend, {{node}}",
	"sort": "Grafana sorts tables itself", "sort_desc": "topk(10, x) has the greatest",
	"histogram_stddev": "the interquartile range is histogram_quantile(0.75, x) - histogram_quantile(0.25, x)",
	"histogram_stdvar": "the interquartile range is histogram_quantile(0.75, x) - histogram_quantile(0.25, x)",
	"absent":           "count(x) or vector(0) is 0 without data", "scalar": "sum(x) has no labels either",
	"quantile": "histogram_quantile(0.5, sum(rate(x[5m]))) is that of all values together", "group": "take count",
	"stddev": "take max - min", "stdvar": "take max - min", "count_values": "take histogram_fraction or a heat map",
}

func unsupported(name string) error {
	if near := instead[name]; near != "" {
		return bad("%s is not supported: %s", name, near)
	}
	return bad("%.60s is not supported; there are histogram_quantile, histogram_avg, histogram_count, histogram_sum and histogram_fraction of rate(x[5m])", name)
}

func (v *evaluation) call(c call) (any, error) {
	takes, ok := arguments[c.function]
	if !ok {
		return nil, unsupported(c.function)
	}
	if len(c.args) < takes[0] || len(c.args) > takes[1] {
		return nil, bad("%s has %d arguments in %s, it takes %d", c.function, len(c.args), c, takes[1])
	}
	switch c.function {
	case "rate", "increase", "irate":
		s, ok := c.args[0].(selector)
		if !ok || s.window == 0 {
			return nil, bad("%s takes a metric with a window, as in %s(latency_us[5m]), not %s", c.function, c.function, c.args[0])
		}
		return v.window(s, c.function != "increase")
	case "vector":
		n, err := v.constant(c.args[0], c.function)
		return []Series{{Values: slices.Repeat([]float64{n}, v.at.Len())}}, err
	case "histogram_quantile", "histogram_count", "histogram_sum", "histogram_avg", "histogram_fraction":
		return v.shape(c)
	}
	return v.arithmetic(c)
}

func (v *evaluation) arithmetic(c call) (any, error) {
	var constants []float64
	for _, a := range c.args[1:] {
		n, err := v.constant(a, c.function)
		if err != nil {
			return nil, err
		}
		constants = append(constants, n)
	}
	series, err := v.numbers(c.args[0])
	return each(series, func(x float64) float64 { return arithmetic[c.function](x, constants) }), err
}

// each applies a function to every value that is there.
func each(series []Series, f func(float64) float64) []Series {
	for _, s := range series {
		for i, x := range s.Values {
			if !Absent(x) {
				s.Values[i] = f(x)
			}
		}
	}
	return series
}

// unknown turns the error for a metric that does not exist into none: there is no data.
func unknown(err error) (bool, error) {
	if errors.Is(err, window.ErrUnknownMetric) {
		return true, nil
	}
	return false, err
}
