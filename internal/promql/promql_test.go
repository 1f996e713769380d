package promql

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// begin is when the values of tests begin.
const begin int64 = 1_790_000_000

type measured struct {
	metric window.Metric
	node   string
	at     int64
	value  int64
}

// memory answers questions from a list of values, each on its own.
type memory struct {
	values []measured
	asked  int
}

func (m *memory) Query(_ context.Context, q window.Query) (window.Answer, error) {
	m.asked++
	q, err := q.Check(time.Unix(begin, 0), window.TenSeconds)
	if err != nil {
		return window.Answer{}, err
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return window.Answer{}, err
	}
	nodes, err := q.NodeMatcher()
	if err != nil {
		return window.Answer{}, err
	}
	windows := []window.Span{q.Span}
	if q.Rolls() {
		windows = nil
		q.Windows(q.Span, func(w window.Span) bool { windows = append(windows, w); return true })
	}
	a := window.Answer{Span: window.Span{From: windows[0].From, To: q.Span.To}}
	for i, w := range windows {
		groups := map[string]*window.Result{}
		sketches := map[string]*sketch.Sketch{}
		units := map[string]string{}
		for _, v := range m.values {
			if !sel.Match(v.metric) || !nodes.Match(v.node) || v.at < w.From || v.at >= w.To {
				continue
			}
			r := window.Result{Labels: v.metric.Group(q.GroupBy), Node: window.AllNodes, Span: w}
			if q.ByNode {
				r.Node = v.node
			}
			key := fmt.Sprint(r.Labels, r.Node, i)
			if groups[key] == nil {
				groups[key], sketches[key] = &r, sketch.New(sketch.DefaultPrecision)
			}
			sketches[key].AddInt(v.value)
			if unit := v.metric.Unit(); units[key] == "" {
				units[key] = unit
			} else if unit != "" && unit != units[key] {
				a.Units = slices.Compact(slices.Sorted(slices.Values(append(a.Units, unit, units[key]))))
			}
		}
		for key, r := range groups {
			q.Describe(r, sketches[key])
			a.Results = append(a.Results, *r)
		}
	}
	slices.SortFunc(a.Results, func(a, b window.Result) int {
		return strings.Compare(fmt.Sprint(a.Labels, a.Node, a.Span.From), fmt.Sprint(b.Labels, b.Node, b.Span.From))
	})
	if q.Step == 0 && !q.ByNode && len(q.GroupBy) == 0 {
		a.Completeness = &window.Completeness{Expected: 3, Missing: 1, MissingNodes: []window.MissingNode{{Node: "web-9"}}}
	}
	return a, nil
}

// Count answers without values, so that a caller who needs them fails.
// QueryStream hands over a part without results, and then one for each node.
func (m *memory) QueryStream(ctx context.Context, q window.Query, take func(window.Answer) error) error {
	a, err := m.Query(ctx, q)
	rest := a.Results
	if a.Results = nil; err == nil {
		err = take(a)
	}
	for err == nil && len(rest) > 0 {
		n := 1
		for n < len(rest) && rest[n].Node == rest[0].Node {
			n++
		}
		a.Results, rest = rest[:n], rest[n:]
		err = take(a)
	}
	return err
}

func (m *memory) Count(ctx context.Context, q window.Query) (window.Answer, error) {
	a, err := m.Query(ctx, q)
	for i, r := range a.Results {
		a.Results[i] = window.Result{Labels: r.Labels, Node: r.Node, Span: r.Span, Count: r.Count, Nodes: r.Nodes}
	}
	return a, err
}

func (m *memory) Units(_ context.Context, names []string) (map[string][]string, error) {
	units := make(map[string][]string)
	for _, v := range m.values {
		if name := v.metric.Name(); slices.Contains(names, name) {
			units[name] = slices.DeleteFunc(sortedSet(append(units[name], v.metric.Unit())), func(unit string) bool { return unit == "" })
		}
	}
	return units, nil
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

// in returns the values of a scope.
func (m *memory) in(s Scope) []measured {
	return slices.DeleteFunc(slices.Clone(m.values), func(v measured) bool {
		return v.metric.Name() != s.Name || !s.Span.Contains(v.at) ||
			slices.ContainsFunc(s.Labels, func(c Condition) bool { return !c.Match(v.metric.Group([]string{c.Label()})[0].Value) })
	})
}

func (m *memory) LabelNames(_ context.Context, s Scope) (names []string, _ error) {
	for _, v := range m.in(s) {
		for _, l := range v.metric.Labels() {
			names = append(names, l.Name)
		}
	}
	return sortedSet(names), nil
}

func (m *memory) Nodes(_ context.Context, s Scope, match func(string) bool) (ids []string, _ error) {
	for _, v := range m.in(s) {
		if match(v.node) {
			ids = append(ids, v.node)
		}
	}
	return sortedSet(ids), nil
}

// values are ten minutes of three nodes and two routes.
func values(random *rand.Rand) *memory {
	m := &memory{}
	for at := begin; at < begin+600; at++ {
		for n := range 3 {
			route := []string{"/cart", "/pay"}[random.IntN(2)]
			m.values = append(m.values, measured{window.Metric(`lat{route="` + route + `"}`), fmt.Sprint("web-", n+1), at, int64(1000*n) + random.Int64N(1000)})
		}
	}
	return m
}

func eval(m *memory, expression string, at Instants) (*Result, error) {
	return Eval(context.Background(), m, Clock{time.Unix(begin+605, 0), window.ForeverTiers()}, expression, at)
}

// exact is the quantile of the values that are chosen, by sorting them.
func exact(m *memory, q float64, from, to int64, chosen func(measured) bool) float64 {
	var list []float64
	for _, v := range m.values {
		if v.at >= from && v.at < to && chosen(v) {
			list = append(list, float64(v.value))
		}
	}
	slices.Sort(list)
	at := q * float64(len(list)-1)
	below := int(at)
	return list[below] + (at-float64(below))*(list[min(below+1, len(list)-1)]-list[below])
}

func TestEval_EqualsSortedValues(t *testing.T) {
	seed := rand.Uint64()
	m := values(rand.New(rand.NewPCG(seed, 0)))
	every := func(measured) bool { return true }
	f := func(expression string, q float64, window int64, at Instants, labels string, chosen func(measured) bool) {
		t.Helper()
		r, err := eval(m, expression, at)
		if err != nil {
			t.Fatalf("seed %d: %s: %v", seed, expression, err)
		}
		i := slices.IndexFunc(r.Series, func(s Series) bool { return textOf(s.Labels) == labels })
		if i < 0 {
			t.Fatalf("seed %d: %s has the series %v, want %s", seed, expression, r.Series, labels)
		}
		for k, got := range r.Series[i].Values {
			end := at.At(k) / 1000 / 10 * 10
			want := exact(m, q, end-window, end, chosen)
			if math.Abs(got-want) > 0.01*want+1e-9 {
				t.Errorf("seed %d: %s at %d = %v, want %v", seed, expression, at.At(k), got, want)
			}
		}
	}
	one := Instants{From: (begin + 600) * 1000}
	odd := Instants{From: (begin + 127) * 1000, To: (begin + 600) * 1000, Step: 15_000}
	second := Instants{From: (begin + 300) * 1000, To: (begin + 400) * 1000, Step: 1000}
	for _, at := range []Instants{one, odd, second} {
		f("histogram_quantile(0.5, sum(rate(lat[1m])))", 0.5, 60, at, "{}", every)
		f("histogram_quantile(0.99, sum(irate(lat_bucket[55s])) by (le)) * 1", 0.99, 60, at, "{}", every)
		f("histogram_quantile(0.9, sum by (le, route) (increase(lat_bucket[2m]) * 60))", 0.9, 120, at, `{route="/pay"}`, func(v measured) bool { return strings.Contains(string(v.metric), "pay") })
		f(`histogram_quantile(0.9, rate(lat{route="/cart",node=~"(web-1|web-3)"}[2m]))`, 0.9, 120, at, `{node="web-3",route="/cart"}`, func(v measured) bool { return v.node == "web-3" && strings.Contains(string(v.metric), "cart") })
		f(`histogram_quantile(0.25, sum without (route) (rate(lat{node!~"web-[0-9]*2"}[2m])))`, 0.25, 120, at, `{node="web-1"}`, func(v measured) bool { return v.node == "web-1" })
		f(`max(histogram_quantile(0.5, sum by (node) (rate(lat[2m]))))`, 0.5, 120, at, `{}`, func(v measured) bool { return v.node == "web-3" })
		f(`topk(1, histogram_quantile(0.5, sum by (node) (rate(lat{node=~"web-\\d+"}[2m]))) > 50)`, 0.5, 120, at, `{node="web-3"}`, func(v measured) bool { return v.node == "web-3" })
	}
}

func textOf(labels []window.Label) string {
	list := make([]string, len(labels))
	for i, l := range labels {
		list[i] = fmt.Sprintf("%s=%q", l.Name, l.Value)
	}
	return "{" + strings.Join(list, ",") + "}"
}

func TestEval_Numbers(t *testing.T) {
	m := &memory{}
	for i := range int64(60) { // 1 to 60, of two nodes
		m.values = append(m.values, measured{"x", fmt.Sprint("n", i%2), begin + i, i + 1})
	}
	m.values = append(m.values, measured{`own{node="a",le="b"}`, "n0", begin, 7}, measured{"own_sum", "n0", begin, 8})
	f := func(expression, want string) {
		t.Helper()
		r, err := eval(m, expression, Instants{From: (begin + 60) * 1000})
		if err != nil {
			t.Errorf("%s: %v", expression, err)
			return
		}
		var got []string
		for _, s := range r.Series {
			if s.Histograms != nil {
				b, _ := json.Marshal(s.Histograms[0])
				got = append(got, textOf(s.Labels)+" "+string(b))
				continue
			}
			got = append(got, fmt.Sprintf("%s %.6g", textOf(s.Labels), s.Values[0]))
		}
		if r.Scalar != nil {
			got = append(got, fmt.Sprint(*r.Scalar))
		}
		if s := strings.Join(got, "; "); s != want {
			t.Errorf("%s = %s, want %s", expression, s, want)
		}
	}
	f("1+1", "2")
	f("2 > 1", "1")
	f("vector(1)", "{} 1")
	f("sum(rate(x_count[1m]))", "{} 1")
	f("sum(increase(x_count[1m])) by (node)", `{node="n0"} 30; {node="n1"} 30`)
	f("sum(increase(x_sum[1m]))", "{} 1830")
	f("sum(rate(x_sum[1m])) / sum(rate(x_count[1m]))", "{} 30.5")
	f(`sum(rate(x_bucket{le="15"}[1m])) / sum(rate(x_bucket{le="+Inf"}[1m]))`, "{} 0.25")
	f("histogram_avg(sum(rate(x[1m])))", "{} 30.5")
	f("sum(histogram_count(increase(x[1m])))", "{} 60")
	f("histogram_sum(increase(x{node='n1'}[1m])) / 2", `{node="n1"} 465`)
	f("histogram_fraction(15, 30, sum(rate(x[1m])))", "{} 0.25")
	f("histogram_fraction(-Inf, +Inf, sum(rate(x[1m])))", "{} 1")
	f("histogram_fraction(2, 1, sum(rate(x[1m])))", "{} 0")
	f("histogram_quantile(2, sum(rate(x[1m])))", "{} +Inf")
	f("histogram_quantile(-1, sum(rate(x[1m])))", "{} -Inf")
	f("histogram_quantile(0.5, sum(rate(x{dmt_bound='upper'}[1m]))) >= histogram_quantile(0.5, sum(rate(x{dmt_bound='lower'}[1m])))", "{} 30.5")
	f("sum(rate(x_count[1m] offset 1m)) or vector(0)", "{} 0")
	f("sum(rate(x_count[1m])) unless vector(1)", "")
	f("sum(rate(x_count[1m])) and vector(1)", "{} 1")
	f("sum(rate(x_count[1m])) > bool 5", "{} 0")
	f("rate(x_count[1m]) * on (node) rate(x_sum[1m])", `{node="n0"} 7.5; {node="n1"} 7.75`)
	f("count(rate(x_count[1m]))", "{} 2")
	f("avg(increase(x_sum[1m])) - min(increase(x_sum[1m]))", "{} 15")
	f("round(sum(rate(x_sum[1m])), 20)", "{} 40")
	f("clamp(sum(rate(x_sum[1m])), 1, 2)", "{} 2")
	f("bottomk(1, increase(x_sum[1m]))", `{node="n0"} 900`)
	f(`sum(rate(x_count{instance=~"n0|n1"}[1m])) by (le, instance)`, `{instance="n0"} 0.5; {instance="n1"} 0.5`)
	f(`sum(rate(x_count{instance!="n1"}[1m])) without (instance)`, `{} 0.5`)
	f("rate(nothing[5m])", "")
	f("sum(rate(nothing_count[5m])) + 1", "")
	f(`rate(x_count{node=""}[5m])`, "")
	f(`sum(rate(x_count{node=~".+",other=~".*"}[1m]))`, "{} 1")
	f(`rate(x_count{"http.route"="/"}[5m])`, "")
	// A metric's own labels do not get in the way.
	f("increase(own_count[1m])", `{exported_le="b",exported_node="a",node="n0"} 1`)
	f(`sum(increase(own_count{exported_node="a"}[1m])) by (exported_le)`, `{exported_le="b"} 1`)
	f("histogram_avg(sum(rate(own_sum[1m])))", "{} 8") // a metric of its own
	// Heat maps, as they are now and as they were.
	f("sum(increase(x{node='n0'}[1m]))", `{} {"Count":30,"Sum":900,"Bins":[{"From":1,"To":1.25,"Count":1},{"From":2.5,"To":3.15,"Count":1},{"From":5,"To":6.3,"Count":1},{"From":6.3,"To":8,"Count":1},`+
		`{"From":8,"To":10,"Count":1},{"From":10,"To":12.5,"Count":1},{"From":12.5,"To":16,"Count":2},{"From":16,"To":20,"Count":2},{"From":20,"To":25,"Count":2},`+
		`{"From":25,"To":31.5,"Count":4},{"From":31.5,"To":40,"Count":4},{"From":40,"To":50,"Count":5},{"From":50,"To":63,"Count":5}],"ClosedRight":false}`)
	f("sum(increase(x_bucket[1m])) by (le) > 30", `{le="31.5"} 31; {le="40"} 40; {le="50"} 50; {le="63"} 60; {le="+Inf"} 60`)
}

func TestEval_SaysWhatWorks(t *testing.T) {
	m := values(rand.New(rand.NewPCG(1, 1)))
	f := func(expression, want string) {
		t.Helper()
		r, err := eval(m, expression, Instants{From: (begin + 60) * 1000})
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s = %v, %v, want %q", expression, r, err, want)
		}
	}
	f("lat", "rate(lat[5m])")
	f("lat[5m]", "take rate(lat[300s])")
	f("rate(lat)", "rate(latency_us[5m])")
	f("sum(lat)", "ask for a window")
	f("max(rate(lat[5m]))", "take histogram_quantile(0.5, rate(lat[300s]))")
	f("histogram_quantile(0.5, max by (le) (rate(lat_bucket[5m])))", "sum(rate(latency_us[5m]))")
	f("histogram_quantile(rate(lat_count[5m]), rate(lat[5m]))", "is no number")
	f("histogram_quantile(0.5)", "1 arguments")
	f("avg_over_time(lat[5m])", "histogram_avg(rate(x[1h]))")
	f("label_replace(rate(lat[5m]), 'a', 'b', 'c', 'd')", "legend")
	f("holt_winters(1)", "there are histogram_quantile")
	f("quantile(0.5, rate(lat[5m]))", "of all values together")
	f("stddev(rate(lat_count[5m]))", "max - min")
	f("sum(5, rate(lat[5m]))", "takes one argument")
	f("topk(rate(lat_count[5m]))", "topk(5, ..)")
	f("rate(lat[5m]) + 1", "histogram_quantile")
	f("1 and rate(lat_count[5m])", "vector(0)")
	f("sum(1)", "vector(1)")
	f("'a'", "is no value")
	f("rate({a='b'}[5m])", "names no metric")
	f("rate(lat{__name__=~'a'}[5m])", "about one metric")
	f("rate(lat{le='5'}[5m])", "histogram_fraction")
	f("rate(lat_bucket{le=~'5'}[5m])", `le="0.5"`)
	f("rate(lat{dmt_bound='up'}[5m])", `"upper"`)
	f("rate(lat{node='a',node='b'}[5m])", "two conditions")
	f("rate(lat_count[5m]) / on (route) rate(lat_count[5m])", "several series")
	f(strings.Repeat("rate(lat_count[5m]) + ", 51)+"1", "more than 50 selectors")
}

func TestEval_Notes(t *testing.T) {
	m := values(rand.New(rand.NewPCG(1, 1)))
	r, err := eval(m, "histogram_quantile(0.5, sum(rate(lat[1m]))) + sum(rate(no[1m]))", Instants{From: (begin + 60) * 1000, To: (begin + 600) * 1000, Step: 10_000})
	if err != nil || !slices.Equal(r.Warnings, []string{"1 of 3 nodes are missing at the end: web-9"}) || !slices.Equal(r.Infos, []string{"there is no metric no"}) {
		t.Errorf("%+v, %v", r, err)
	}
	if m.asked != 2 {
		t.Errorf("%d questions for a range and its missing nodes, want 2", m.asked)
	}
	if r, err = eval(m, "sum(rate(lat_count[1m]))", Instants{From: 0, To: 1e9, Step: 1000}); err == nil {
		t.Errorf("a million steps are answered: %v", r)
	}
}

// Grafana asks for "this year" up to its end, for days that begin at midnight somewhere, and
// for last week's values beside today's.
func TestEval_AnyStepUpToThePresent(t *testing.T) {
	m := values(rand.New(rand.NewPCG(1, 1)))
	f := func(expression string, from, to, step int64, want ...float64) {
		t.Helper()
		r, err := eval(m, expression, Instants{From: from * 1000, To: to * 1000, Step: step * 1000})
		if err != nil || len(r.Series) != 1 {
			t.Fatalf("%s: %+v, %v", expression, r, err)
		}
		got := slices.DeleteFunc(r.Series[0].Values, Absent)
		if !slices.Equal(got, want) {
			t.Errorf("%s from %d to %d every %d s = %v, want %v", expression, from, to, step, got, want)
		}
	}
	f("sum(increase(lat_count[1m]))", begin+420, begin+86400, 60, 180, 180, 180, 180)
	f("sum(increase(lat_count[12h]))", begin+600-400*43200, begin+600+20*43200, 43200, 1800)
	f("sum(increase(lat_count[1m] offset 5m))", begin+360-400*43200, begin+360, 43200, 180)
	f("sum(increase(lat_count[1d]))", begin+600-30*86410, begin+600, 86410, 1800)
}
