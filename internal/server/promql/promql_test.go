package promql

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type measurement struct {
	route, node string
	at          int64
	value       float64
}

// addRandom stores ten minutes of random values for three nodes and two routes.
func addRandom(s *testStore, random *rand.Rand) (all []measurement) {
	for at := begin; at < begin+600; at++ {
		for n := range 3 {
			m := measurement{[]string{"/cart", "/pay"}[random.IntN(2)], fmt.Sprint("web-", n+1), at, float64(1000*n + random.IntN(1000))}
			s.add(`lat{route="`+m.route+`"}`, m.node, at, m.value)
			all = append(all, m)
		}
	}
	return all
}

// exactQuantile interpolates between sorted values.
func exactQuantile(values []float64, q float64) float64 {
	slices.Sort(values)
	at := q * float64(len(values)-1)
	below := int(at)
	return values[below] + (at-float64(below))*(values[min(below+1, len(values)-1)]-values[below])
}

func TestEval_EqualsSortedValues(t *testing.T) {
	seed := testenv.Seed(t)
	s := newStore(t, window.ForeverTiers())
	all := addRandom(s, rand.New(rand.NewPCG(seed, 0)))
	f := func(expression string, q float64, length int64, at Instants, labels, route, node string) {
		t.Helper()
		for _, series := range matrixOf(s.mustEval(expression, at)) {
			if series.Metric.String() != labels || len(series.Floats) != at.Len() {
				continue
			}
			for _, p := range series.Floats {
				end := p.T / 1000 / 10 * 10
				var values []float64
				for _, m := range all {
					if m.at >= end-length && m.at < end && strings.HasPrefix(m.route, route) && strings.HasPrefix(m.node, node) {
						values = append(values, m.value)
					}
				}
				if want := exactQuantile(values, q); math.Abs(p.F-want) > 0.01*want+1e-9 {
					t.Errorf("seed %d: %s at %d = %v, want %v", seed, expression, p.T, p.F, want)
				}
			}
			return
		}
		t.Errorf("seed %d: %s has no whole series %s", seed, expression, labels)
	}
	for _, at := range []Instants{instant(600), graph(127, 600, 15), graph(300, 400, 1)} {
		f("histogram_quantile(0.5, sum(rate(lat[1m])))", 0.5, 60, at, "{}", "", "")
		f("histogram_quantile(0.99, sum(rate(lat_bucket[55s])) by (le)) * 1", 0.99, 60, at, "{}", "", "")
		f("histogram_quantile(0.9, sum by (le, route) (increase(lat_bucket[2m]) * 60))", 0.9, 120, at, `{route="/pay"}`, "/pay", "")
		f(`histogram_quantile(0.9, rate(lat{route="/cart",node=~"(web-1|web-3)"}[2m]))`, 0.9, 120, at, `{node="web-3", route="/cart"}`, "/cart", "web-3")
		f(`histogram_quantile(0.25, sum without (route) (rate(lat{node!~"web-[0-9]*2"}[2m])))`, 0.25, 120, at, `{node="web-1"}`, "", "web-1")
		f(`max(histogram_quantile(0.5, sum by (node) (rate(lat[2m]))))`, 0.5, 120, at, `{}`, "", "web-3")
		f(`topk(1, histogram_quantile(0.5, sum by (node) (rate(lat{node=~"web-\\d+"}[2m]))) > 50)`, 0.5, 120, at, `{node="web-3"}`, "", "web-3")
		f(`histogram_quantile(0.5, sum by (le, r) (label_replace(rate(lat_bucket[2m]), "r", "all", "route", "/.*")))`, 0.5, 120, at, `{r="all"}`, "", "")
	}
}

// newCountingStore returns a store with the values 1 to 60, one per second, alternating between two
// nodes.
func newCountingStore(t *testing.T) *testStore {
	s := newStore(t, window.ForeverTiers())
	for i := range int64(60) {
		s.add("x", fmt.Sprint("n", i%2), begin+i, float64(i+1))
	}
	return s
}

func TestEval_Numbers(t *testing.T) {
	s := newCountingStore(t)
	s.add("own_sum", "n0", begin, 8)
	f := func(expression, want string) {
		t.Helper()
		s.want(expression, instant(60), want)
	}
	f("1+1", "{} 2")
	f("sum(increase(x_count[1m])) by (node)", `{node="n0"} 30; {node="n1"} 30`)
	f("sum(increase(x_sum[1m]))", "{} 1830")
	f(`sum(rate(x_bucket{le="15"}[1m])) / sum(rate(x_bucket{le="+Inf"}[1m]))`, "{} 0.25")
	f("histogram_avg(sum(rate(x[1m])))", "{} 30.5")
	f("sum(histogram_count(increase(x[1m])))", "{} 60")
	f("histogram_count(-sum(increase(x[30s * 2])) / (1 + 1))", "{} -30")
	f("histogram_sum(increase(x{node='n1'}[1m])) / 2", `{node="n1"} 465`)
	f("histogram_fraction(15, 30, sum(rate(x[1m])))", "{} 0.25")
	f("histogram_fraction(-Inf, +Inf, sum(rate(x[1m])))", "{} 1")
	f("histogram_fraction(2, 1, sum(rate(x[1m])))", "{} 0")
	f("histogram_quantile(2, sum(rate(x[1m])))", "{} +Inf")
	f("histogram_quantile(-1, sum(rate(x[1m])))", "{} -Inf")
	f("histogram_quantile(NaN, sum(rate(x[1m])))", "{} NaN")
	f("histogram_quantile(0.5, sum(rate(x{dmt_bound='upper'}[1m]))) >= histogram_quantile(0.5, sum(rate(x{dmt_bound='lower'}[1m])))", "{} 30.5")
	f("sum(rate(x_count[1m] offset 1m)) or vector(0)", "{} 0")
	f("sum(increase(x_count[25s]))", "{} 25")
	f("sum(increase(x_count[0.0001]))", "{} 1")
	f("histogram_quantile(0.5, sum(rate(x[1m])) * 0)", "{} NaN")
	f("sum(increase(x_count[1m] @ end()))", "{} 60")
	f(`sum(rate({__name__=~"x_co.*"}[1m]))`, "{} 1")
	f(`rate(x_count{node=""}[5m])`, "")
	f(`sum(rate(x_count{node=~".+",other=~".*",le=""}[1m]))`, "{} 1")
	f(`sum(rate(x_count{node=~"n.",node=~".1"}[1m]))`, "{} 0.5")
	f(`rate(x_count{"http.route"="/"}[5m])`, "")
	f(`rate(x_count{le="1"}[5m])`, "")
	f("histogram_avg(sum(rate(own_sum[1m])))", "{} 8") // own_sum is a stored metric, not the _sum of a histogram
	f("sum(increase(x_bucket[1m])) by (le) > 30", `{le="+Inf"} 60; {le="31.5"} 31; {le="40"} 40; {le="50"} 50; {le="63"} 60`)
}

func TestEval_Buckets(t *testing.T) {
	s := newCountingStore(t)
	f := func(matchers, want, note string) {
		t.Helper()
		s.wantNoted(`sum by (le) (increase(x_bucket{`+matchers+`}[1m]))`, instant(60), want, note)
	}
	f(`le="7.0"`, `{le="7.0"} 7`, "")
	f(`le=~"7(\\.0)?"`, `{le="7"} 7`, "")
	f(`le=~"^(2.5|[34]0|\\+Inf|many)$"`, `{le="+Inf"} 60; {le="2.5"} 2; {le="30"} 30; {le="40"} 40`, "")
	f(`le=~"3|4",le!="4.0"`, `{le="3"} 3`, "")
	f(`le=~"[45]\\d+\\.0"`, `{le="40"} 40; {le="50"} 50`, "")
	f(`le!~"[1-5+].*",le!="8"`, `{le="6.3"} 6; {le="63"} 60`, "")
	f(`le="many"`, "", "")
	f(`le=~"6.."`, `{le="6.3"} 6`, "")
	f(`le=~"6."`, `{le="63"} 60`, "")
	s.wantNoted(`sum(increase(x_bucket{le=~"3|4"}[1m]))`, instant(60), "{} 7", "keep le")
	s.wantNoted(`count(sum by (le) (increase(x_bucket[1m])) > 55)`, instant(60), "{} 2", "differs from the result of Prometheus")
	s.wantNoted(`max(sum by (le) (increase(x_bucket[1m])) > 55)`, instant(60), "{} 60", "dmt chooses the le")
	s.wantNoted(`histogram_quantile(1, sum(rate(x_bucket[1m])))`, instant(60), "{} 60", "Prometheus gives no result")
	s.wantNoted(`histogram_quantile(1, sum by (le) (rate(x_bucket{le!="1"}[1m])))`, instant(60), "{} 60", "whatever le selects")
}

func TestEval_HeatMap(t *testing.T) {
	s := newCountingStore(t)
	s.add("x", "n0", begin+80)
	r := s.mustEval("sum(increase(x{node='n0'}[20s]))", graph(20, 80, 60))
	want := []Histogram{
		{T: (begin + 20) * 1000, Count: 10, Sum: 100, Bins: []Bin{
			{1, 1.25, 1, 1}, {2.5, 3.15, 1, 5}, {5, 6.3, 1, 8}, {6.3, 8, 1, 9},
			{8, 10, 1, 10}, {10, 12.5, 1, 11}, {12.5, 16, 2, 12}, {16, 20, 2, 13},
		}},
		{T: (begin + 80) * 1000},
	}
	if len(r.HeatMaps) != 1 || !reflect.DeepEqual(r.HeatMaps[0].Histograms, want) {
		t.Errorf("heat map = %+v, want %+v", r.HeatMaps, want)
	}
	if r = s.mustEval("sum(rate(x_bucket[1m]))", instant(60)); len(r.HeatMaps) != 1 || !strings.Contains(fmt.Sprint(r.Warnings), "cumulative buckets") {
		t.Errorf("buckets without le = %+v, want a heat map with a warning", r)
	}
	if r = s.mustEval(`sum(rate(x{dmt_bound="lower"}[1m]))`, instant(60)); !strings.Contains(fmt.Sprint(r.Warnings), "no effect") {
		t.Errorf("a bound of a heat map = %+v, want a warning", r)
	}
}

func TestEval_RejectsWithAdvice(t *testing.T) {
	s := newCountingStore(t)
	s.add("y", "n0", begin, 1)
	f := func(expression, want string) {
		t.Helper()
		r, err := s.eval(expression, instant(60))
		var e *Error
		if !errors.As(err, &e) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.100s = %v, %v, want %q", expression, r, err, want)
		}
	}
	f("x", "use rate(x[5m])")
	f("sum(x_count)", "use rate(x_count[5m])")
	f("count(x_bucket)", "without a window")
	f("x[5m]", "use rate, irate or increase")
	f("avg_over_time(x[5m])", "use rate, irate or increase")
	f("max(rate(x[5m]))", "use histogram_quantile(0.5, rate(x[5m]))")
	f("sum(rate(x_bucket[5m])) > 0", "x_count")
	f("histogram_quantile(0.5, max by (le) (rate(x_bucket[5m])))", "sum by (le)")
	f("histogram_quantile(0.5, sum by (le) (avg by (le, node) (rate(x_bucket[5m]))))", "sum by (le)")
	f("histogram_quantile(time(), sum by (le) (rate(x_bucket[5m])))", "constant numbers")
	f("histogram_quantile(time(), sum(rate(x[5m])))", "constant numbers")
	f("histogram_stddev(sum(rate(x[5m])))", "interquartile range")
	f(`histogram_quantile(0.5, sum by (le, n) (label_replace(rate(x_bucket[5m]), "n", "$1", "instance", "(n).")))`, "group by instance")
	f(`rate({__name__=~"._count"}[5m])`, "several metrics")
	f("rate(x{dmt_bound='up'}[5m])", `"upper"`)
	f("rate(x_count[5m]) / on () rate(x_count[5m])", "many-to-many")
	f("sum(", "parse error")
}

func TestEval_Limits(t *testing.T) {
	s := newCountingStore(t)
	f := func(expression string, at Instants, want string) {
		t.Helper()
		if _, err := s.eval(expression, at); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s = %v, want %q", expression, err, want)
		}
	}
	f(strings.Repeat("rate(x_count[5m]) + ", maxSubexprs+1)+"1", instant(60), "51 selectors")
	f(strings.Repeat("(", maxDepth+1)+"1"+strings.Repeat(")", maxDepth+1), instant(60), "nested")
	f(strings.Repeat("-", maxOperators+1)+"1", instant(60), "operators")
	f("x{"+strings.Repeat(`a="b",`, maxTokens)+"}", instant(60), "more than")
	f(`x{a="`+strings.Repeat("b", maxExpressionBytes)+`"}`, instant(60), "bytes")
	f(`x{a=~"`+strings.Repeat("(ab{1000})", 1100)+`"}`, instant(60), "repeat too much")
	f(`x{a=~"(?i)`+strings.Repeat(`[B-\\x{1e942}]`, 3000)+`"}`, instant(60), "Unicode classes")
	f("max_over_time(vector(1)[10y:1ms])", instant(60), "a subquery has")
	f("max_over_time(rate(x_count[1m])[10y:1ms])", instant(60), "a subquery has")
	f("quantile_over_time(0.5, quantile_over_time(0.5, vector(time())[15h:1s])[15h:1s])", instant(60), "points together")
	f(`count_over_time(count_values("v", vector(time()))[1d:1s])`, instant(60), "count_values")
	join := func(e string) string { return `label_join(` + e + `, "a", "-"` + strings.Repeat(`, "a"`, 100) + `)` }
	f(join(join(join("vector(1)"))), instant(60), "bytes to a series")
	f("histogram_quantile(0.5, "+join(join(join("rate(x[1m])")))+")", instant(60), "bytes to a series")
	f(`max_over_time(increase(x_bucket{le=~"[1-9][0-9]"}[2m] @ 1790035260)[1d:1s])`, instant(60), "points")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, expression := range []string{"vector(1)", "rate(x_count[1m])"} {
		if _, err := (Evaluator{Source: s.db, Now: time.Unix(s.now, 0), Tiers: s.tiers}).Eval(ctx, expression, instant(60)); !errors.Is(err, context.Canceled) {
			t.Errorf("%s after the end of the context = %v", expression, err)
		}
	}
}

func TestEval_Notes(t *testing.T) {
	s := newCountingStore(t)
	s.add("x", "n0", begin+90, 1)
	r := s.mustEval("histogram_quantile(0.5, sum(rate(x[1m]))) + sum(rate(no[1m]))", graph(60, 120, 10))
	if len(r.Warnings) != 2 || !strings.HasPrefix(r.Warnings[0], "there is no metric no:") || r.Warnings[1] != "1 of 2 nodes are missing at the end: n1" {
		t.Errorf("warnings = %q", r.Warnings)
	}
}

// Grafana queries "this year" up to the end of the year, days that begin at midnight in any time
// zone, and last week's values next to today's.
func TestEval_AnyStepUpToThePresent(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	addRandom(s, rand.New(rand.NewPCG(1, 1)))
	s.want("sum(increase(lat_count[1m]))", graph(420, 86400, 60), "{} 180 180 180 180")
	s.want("sum(increase(lat_count[12h]))", graph(600-400*43200, 600+20*43200, 43200), "{} 1800")
	s.want("sum(increase(lat_count[1m] offset 5m))", graph(360-400*43200, 360, 43200), "{} 180")
	s.want("sum(increase(lat_count[1d]))", graph(600-30*86410, 600, 86410), "{} 1800")
	// An instant in the future keeps its own window, unless it is within the allowed clock skew.
	s.want("sum(increase(lat_count[1d]))", instant(86400+300), "{} 900")
	s.want("sum(increase(lat_count[1m]))", instant(86400), "")
	s.want("sum(increase(lat_count[1m]))", instant(640), "{} 180")
}

func TestEval_IdleSeriesAreZero(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := begin; at < begin+600; at += 10 {
		s.add(`pay{code="200"}`, "a", at, 1)
		if at < begin+60 {
			s.add(`pay{code="500"}`, "a", at, 1)
			s.add(`pay{code="200"}`, "gone", at, 1)
		} else {
			s.add(`pay{code="500"}`, "a", at)
		}
	}
	at := graph(0, 600, 60)
	s.want(`sum(increase(pay_count{code="500"}[1m]))`, at, "{} 6 0 0 0 0 0 0 0 0 0")
	s.want(`increase(pay_sum[1m]) < 6`, instant(600), `{code="500",instance="a"} 0`)
	s.want(`sum by (le) (rate(pay_bucket{code="500"}[1m]))`, instant(600), `{le="+Inf"} 0`)
	s.want(`histogram_quantile(0.5, sum by (le, code) (rate(pay_bucket[1m])))`, instant(600), `{code="200"} 1; {code="500"} NaN`)
	s.want(`histogram_quantile(0.5, sum by (le, code) (rate(pay_bucket[1m]) > 0))`, instant(600), `{code="200"} 1`)
	s.want(`count(pay_count)`, graph(60, 600, 180), "{} 3 2 2 2")
	s.want(`absent(pay_count{instance="gone",code=~"2.."})`, instant(600), `{instance="gone"} 1`)
	s.want(`absent_over_time(pay_count{code="500"}[1m])`, instant(600), "")
}

func TestEval_IdleGroupsAreZeroBesideFullOnes(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for minute := range int64(4) {
		for job, counts := range map[string][]int{"full": {1, 1, 1, 1}, "idle": {0, 0, 0, 0}, "pauses": {0, 1, 0, 1}} {
			// Each minute has another pod, so no label set is live throughout.
			metric := fmt.Sprintf(`pay{job=%q,pod="%d"}`, job, minute)
			s.add(metric, "a", begin+60*minute, repeat(1, counts[minute])...)
			s.add(metric, "b", begin+60*minute)
		}
	}

	at := graph(60, 240, 60)
	s.want(`sum by (job) (increase(pay_count[1m]))`, at, `{job="full"} 1 1 1 1; {job="idle"} 0 0 0 0; {job="pauses"} 0 1 0 1`)
	s.want(`sum by (node) (increase(pay_count{job="full"}[1m]))`, at, `{node="a"} 1 1 1 1; {node="b"} 0 0 0 0`)
}

func TestEval_SteadyTrafficGivesSteadyRateOrNote(t *testing.T) {
	for _, every := range []int64{5, 10, 15, 20, 30, 45, 60, 120} {
		s := newStore(t, window.ForeverTiers())
		for at := begin - 1797; at < begin+610; at += every {
			s.add("pay", "a", at, repeat(1, int(every))...)
		}
		s.commitAsClient()
		period := lcm(every, 10)
		for _, length := range []int64{25, 40, 60, 70, 75, 130, 240, 300, 360} {
			expression := fmt.Sprintf("sum(rate(pay_count[%ds]))", length)
			r := s.mustEval(expression, graph(0, 600, 10))
			steady := textOf(r) == "{}"+strings.Repeat(" 1", 61)
			advice := "data source to " + window.FormatDuration(time.Duration(period)*time.Second)
			if noted := strings.HasSuffix(strings.Join(r.Infos, ""), advice); steady == noted || steady != (period == 10 || length%period == 0) {
				t.Errorf("values every %d s: %s = %s with %q", every, expression, textOf(r), r.Infos)
			}
		}
		s.wantNoted("sum(irate(pay_count[5m]))", graph(500, 600, 10), "{}"+strings.Repeat(" 1", 11), "")
	}
}

func TestEval_MixedIntervals(t *testing.T) {
	for _, slow := range [][2]string{{`pay{job="fast"}`, "a-slow"}, {`pay{job="fast"}`, "z-slow"}, {`pay{job="slow"}`, "n1"}} {
		s := newStore(t, window.ForeverTiers())
		for at := begin + 3; at < begin+610; at += 15 {
			for i := range 9 {
				s.scrape(`pay{job="fast"}`, fmt.Sprint("n", i), at, 15, 0)
			}
			if at%60 == 3 {
				s.scrape(slow[0], slow[1], at, 60, 0)
			}
		}
		for end := int64(550); end <= 600; end += 10 {
			s.wantNoted("sum(irate(pay_count[5m]))", instant(end), "{} 10", "")
			s.wantNoted("sum(rate(pay_count[90s]))", instant(end), "{} 10", "")
			if r := s.mustEval("sum(increase(pay_count[90s]))", instant(end)); !strings.Contains(fmt.Sprint(r.Infos), "data source to 1m") {
				t.Errorf("slow sender %v: a window of 90 s at %d has the notes %q", slow, end, r.Infos)
			}
		}
	}
}

func TestEval_IdleNodesDoNotHideTheInterval(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := begin + 3; at < begin+610; at += 15 {
		s.add(`pay{code="200"}`, "busy", at, 1)
		for i := range numSampledNodes {
			s.add(`pay{code="500"}`, fmt.Sprint("idle", i), at)
		}
	}
	s.wantNoted("sum(increase(pay_count[40s]))", instant(600), "{} 2", "data source to 30s")
}

func TestEval_WaitsForTheLastScrape(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.now = begin + 602
	for at := begin + 58; at < begin+598; at += 60 { // the scrape at second 598 is still in flight
		s.add("pay", "a", at, repeat(1, 60)...)
	}
	s.add("once", "a", begin+598, 1)
	s.want("sum(rate(pay_count[4m]))", instant(602), "{} 1")
	s.want("sum(increase(once_count[4m]))", instant(602), "{} 1")
}

func TestEval_PresenceEndsWithTheSeries(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := begin + 10; at <= begin+550; at += 60 {
		s.add("pay", "slow", at, 1)
		s.add("pay", "ended", at, 1)
		if at < begin+400 {
			s.add("pay", "silent", at, 1)
		}
	}
	s.pending.Reports = append(s.pending.Reports, storage.SeriesReport{Metric: "pay", Node: "ended", At: begin + 570, Ended: true})
	s.want("group by (__name__, instance) (pay_count)", instant(615), `{__name__="pay_count",instance="slow"} 1`)
	s.want("count(pay_count)", graph(360, 600, 120), "{} 3 2 1")
}

func TestEval_IrateFollowsTheNewestValues(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	for at := begin + 3; at < begin+570; at += 15 {
		s.add("pay", "a", at, repeat(1, 15)...)
	}
	s.add("pay", "a", begin+573, repeat(9, 1500)...)
	s.add("pay", "a", begin+588, repeat(9, 1500)...)
	s.want("sum(irate(pay_count[5m]))", graph(570, 600, 30), "{} 1 100")
	s.want("histogram_quantile(0.01, sum(irate(pay[5m])))", instant(600), "{} 9")
	s.want("sum(irate(pay_count[5m]))", instant(615), "{} 100") // the scrape at second 603 is still in flight
}

func TestEval_MatchesThousandsOfHosts(t *testing.T) {
	testenv.Long(t)
	s := newStore(t, window.ForeverTiers())
	var hosts []string
	for i := range 5000 {
		s.add(fmt.Sprintf(`pay{pod="p-%d"}`, i%500), fmt.Sprintf("web-%d.example:9090", i), begin, 1)
		hosts = append(hosts, fmt.Sprintf(`web-%d\\.example:9090`, i))
	}
	f := func(matchers, want string) {
		t.Helper()
		s.want("sum(increase(pay_count{"+matchers+"}[1m]))", instant(60), want)
	}
	f(`instance=~"(`+strings.Join(hosts, "|")+`)"`, "{} 5000")
	f(`instance=~"(`+strings.Join(hosts[1:], "|")+`)"`, "{} 4999")
	f(`instance!~"`+strings.Join(hosts[7:], "|")+`"`, "{} 7")
	f(`instance=~"(?i)WEB-\\d{1,3}\\..*"`, "{} 1000")
	f(`pod=~"`+strings.Repeat("other|", 1000)+`p-1"`, "{} 10")
}

func FuzzEval(f *testing.F) {
	for _, expression := range ownExpressions {
		f.Add(expression)
	}
	s := newStore(f, window.StandardTiers())
	s.add(`lat{route="/x"}`, "a", begin+590, 1, 2, 3)
	s.commit()
	f.Fuzz(func(t *testing.T, expression string) {
		_, err := s.eval(expression, graph(540, 600, 30))
		var e *Error
		var input *window.InputError
		if err != nil && !errors.As(err, &e) && !errors.As(err, &input) {
			t.Errorf("%q: %v", expression, err)
		}
	})
}
