package promql

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	promstorage "github.com/prometheus/prometheus/storage"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// These tests feed the same scrapes to dmt and to Prometheus' engine with its default settings, and
// compare the results. Prometheus gets classic histograms with narrow buckets.

// referencePrometheus is an in-memory Prometheus.
type referencePrometheus struct {
	promstorage.Querier
	series          []prom.Series
	config          string   // served as status/config, unless empty
	receivedQueries []string // expressions received in the role of an upstream
}

var referenceEngine = prom.NewEngine(prom.EngineOpts{
	Parser: promParser, MaxSamples: 1e7, Timeout: time.Hour, EnableAtModifier: true, EnableNegativeOffset: true,
	NoStepSubqueryIntervalFn: func(int64) int64 { return 60_000 },
})

func (p *referencePrometheus) Select(_ context.Context, _ bool, _ *promstorage.SelectHints, matchers ...*labels.Matcher) promstorage.SeriesSet {
	return &seriesSet{remainingSeries: slices.DeleteFunc(slices.Clone(p.series), func(s prom.Series) bool {
		return slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Metric.Get(m.Name)) })
	})}
}

func (p *referencePrometheus) eval(expression string, at Instants) (*Result, error) {
	ctx, from := context.Background(), time.UnixMilli(at.From)
	store := promstorage.QueryableFunc(func(int64, int64) (promstorage.Querier, error) { return p, nil })
	q, err := referenceEngine.NewInstantQuery(ctx, store, nil, expression, from)
	if at.Step > 0 {
		q, err = referenceEngine.NewRangeQuery(ctx, store, nil, expression, from, time.UnixMilli(at.To), time.Duration(at.Step)*time.Millisecond)
	}
	if err != nil {
		return nil, err
	}
	r := q.Exec(ctx)
	return &Result{Value: r.Value}, r.Err
}

// query implements Upstream.
func (p *referencePrometheus) query(_ context.Context, expression string, at Instants) (json.RawMessage, Notes, error) {
	p.receivedQueries = append(p.receivedQueries, expression)
	data, err := p.evalToJSON(expression, at)
	return data, Notes{}, err
}

func (p *referencePrometheus) evalToJSON(expression string, at Instants) (json.RawMessage, error) {
	if at.Len()-1 > 11_000 {
		return nil, fmt.Errorf("%d steps", at.Len()-1)
	}
	r, err := p.eval(expression, at)
	if err != nil {
		return nil, err
	}
	result, err := json.Marshal(r.Value)
	return fmt.Appendf(nil, `{"resultType":%q,"result":%s}`, r.Value.Type(), result), err
}

// Scrapes happen every 10 s, starting half an hour before begin.
const firstScrape, lastScrape = begin - 1795, begin + 605

// addFloats adds a series with a value for each scrape.
func (p *referencePrometheus) addFloats(name string, l labels.Labels, value func(at int64) float64) {
	s := prom.Series{Metric: labels.NewBuilder(l).Set(NameLabel, name).Labels()}
	for at := firstScrape; at <= lastScrape; at += 10 {
		s.Floats = append(s.Floats, prom.FPoint{T: at * 1000, F: value(at)})
	}
	p.series = append(p.series, s)
}

var scrapedValues = []float64{0.0031, 0.043, 0.37, 1.7, 43}

// addHistogram adds a histogram that gains counts[i] * load(at) occurrences of scrapedValues[i] at
// each scrape. Unless s is nil, the same values are added to dmt.
func (p *referencePrometheus) addHistogram(s *testStore, metric, instance string, counts []int, load func(at int64) int) {
	var values []float64
	for i, n := range counts {
		values = append(values, repeat(scrapedValues[i], n)...)
	}
	total := map[int64]int{}
	for at := firstScrape; at <= lastScrape; at += 10 {
		total[at] = total[at-10] + load(at)
		if s != nil {
			s.add(metric, instance, at, slices.Repeat(values, load(at))...)
		}
	}
	b := labels.NewBuilder(labels.FromStrings(InstanceLabel, instance))
	for _, l := range window.Metric(metric).Labels() {
		b.Set(l.Name, l.Value)
	}
	counter := func(suffix string, weight func(v float64) float64) {
		var each float64
		for _, v := range values {
			each += weight(v)
		}
		p.addFloats(window.Metric(metric).Name()+suffix, b.Labels(), func(at int64) float64 { return each * float64(total[at]) })
	}
	counter("_count", func(float64) float64 { return 1 })
	counter("_sum", func(v float64) float64 { return v })
	edges := []float64{0.5, 1, math.Inf(1)}
	for _, v := range scrapedValues {
		edges = append(edges, v*0.999, v*1.001)
	}
	for _, edge := range edges {
		b.Set(LeLabel, strconv.FormatFloat(edge, 'g', 6, 64))
		counter("_bucket", func(v float64) float64 { return max(0, math.Copysign(1, edge-v)) })
	}
}

// scrapedShop returns a dmt store with the histograms of a small fleet, and a Prometheus with all
// metrics of that fleet.
func scrapedShop(t *testing.T) (*testStore, *referencePrometheus) {
	s, p := newStore(t, window.ForeverTiers()), &referencePrometheus{Querier: promstorage.NoopQuerier()}
	counts := [][]int{{2, 9, 3, 2, 1}, {1, 2, 13, 4, 3}}
	steady := func(n int) func(int64) int { return func(int64) int { return n } }
	for i, instance := range []string{"a:80", "b:80", "c:80"} {
		for k, route := range []string{"/x", "/y"} {
			p.addHistogram(s, `lat{job="shop",route="`+route+`"}`, instance, counts[k], steady(1+i+3*k))
		}
		p.addHistogram(s, fmt.Sprintf(`kube{node="worker-%d"}`, i/2), instance, counts[i%2], steady(i+1))
		target := labels.FromStrings(InstanceLabel, instance, "job", "shop")
		p.addFloats("up", target, func(int64) float64 { return float64(min(i, 1)) })
		p.addFloats("cpu_seconds_total", target, func(at int64) float64 { return float64(int(at-firstScrape) * (i + 1)) })
		p.addFloats("pod_info", labels.NewBuilder(target).Set("node", fmt.Sprint("worker-", i/2)).Labels(), func(int64) float64 { return 1 })
		p.addFloats("build_info", labels.NewBuilder(target).Set("version", fmt.Sprint("v", i/2)).Labels(), func(int64) float64 { return 1 })
	}
	p.addHistogram(s, `idle{code="200"}`, "a:80", counts[0], steady(1))
	p.addHistogram(s, `idle{code="500"}`, "a:80", counts[0], func(at int64) int { return int(max(0, min(1, begin-900-at))) })
	p.addHistogram(s, "spike", "a:80", counts[0], func(at int64) int { return 1 + 20*int(max(0, min(1, at-begin-580))) })
	p.addHistogram(nil, `lat{job="unsent"}`, "d:80", counts[0], steady(0))
	p.addHistogram(nil, "unsent", "a:80", counts[1], steady(1))
	return s, p
}

// expandLetters replaces the abbreviations in an expression.
var expandLetters = strings.NewReplacer(
	"$C", `rate(lat_count{job="shop"}[1m])`, "$B", `rate(lat_bucket{job="shop"}[1m])`, "$S", `rate(lat_sum{job="shop"}[1m])`,
	"$R", `sum by (route) (rate(lat_count{job="shop"}[1m]))`,
	"$Q", `histogram_quantile(0.5, sum by (le, route) (rate(lat_bucket{job="shop"}[1m])))`,
).Replace

// ownExpressions can be evaluated without an upstream.
var ownExpressions = strings.Split(expandLetters(`$C
$Q
histogram_quantile(0.9, $B)
histogram_quantile(99 / 100, avg by (le) ($B)) * 1000
histogram_quantile(0.75, sum without (instance) (60 * $B > 0))
histogram_quantile(0.9, sum by (le, op) (label_join($B, "op", " ", "job", "route")))
histogram_quantile(0.9, sum by (le, op) (label_replace($B, "op", "any", "route", "/.")))
histogram_quantile(0.9, sum by (le, host) (label_replace($B, "host", "$1", "instance", "(.*):.*")))
histogram_quantile(0.9, sum by (le) (irate(lat_bucket{job="shop",route="/y"}[5m])))
histogram_quantile(0.5, sum by (le, code) (rate(idle_bucket[1m])))
max by (instance) ($C)
count(count by (instance) ($C))
avg without (instance) ($S / $C)
$C / on (instance) group_left sum by (instance) ($C)
sum by (job, route) ($C) > ignoring (job) $R / 2
sum by (node) (rate(kube_count[1m]))
rate(kube_count{node="worker-0"}[1m])
rate(kube_count[1m]) / ignoring (node) rate(spike_count[5m] offset 1m)
sum without (node) (rate(kube_count[1m])) / rate(spike_count[5m] offset 1m)
sum by (node, instance) (label_replace(rate(spike_count[5m] offset 1m), "node", "w", "instance", ".*"))
sum(rate(lat_count{instance=~"[^d]:\\d+",instance!~"b.*",route=~"(?i)/X|",missing=""}[1m]))
sum by (le) (rate(lat_bucket{job="shop",le=~"0.5|1(\\.0)?"}[1m]))
1 - sum(rate(lat_bucket{job="shop",le="0.5"}[5m])) / sum(rate(lat_count{job="shop"}[5m]))
rate(lat_bucket{job="shop",le="1"}[1m]) / ignoring (le) $C
1 - sum(rate(idle_count{code="500"}[5m])) / sum(rate(idle_count[5m]))
rate(idle_count[1m]) == 0
sum(rate(idle_count[1m]) / 0)
sum(irate(spike_count[5m]))
sum(increase(lat_count[45s]))
sum(increase(lat_count[10m] offset 5m))
sum(irate(spike_count[1m] @ start()))
max_over_time($Q[5m:1m])
avg_over_time(max_over_time($R[2m:20s])[5m:] offset 1m)
min_over_time($R[3m:70s] @ 1790035500)
topk(1.5, $R) or vector(time())
$R / scalar(sum($C))
label_replace(sort_desc($R), "r", "$1", "route", "/(.*)")
count_values("v", round($R))
quantile(0.5, $C) + stddev($C)
absent(rate(lat_count{job="none"}[1m]))
absent(lat_count{job="none",route=~"/x"})
absent_over_time(lat_bucket{job="shop"}[5m])
present_over_time(kube_count[5m])
count by (route) (lat_count{job="shop"})
group by (code) (idle_bucket)`), "\n")

// mixedExpressions read metrics that only Prometheus has, or have forms that sketches cannot
// evaluate.
var mixedExpressions = strings.Split(expandLetters(`up == 0
sum by (instance) ($C) / on (instance) rate(cpu_seconds_total[1m])
$C * on (instance) group_left (version) build_info
histogram_quantile(0.9, sum by (le, instance) ($B)) and on (instance) up == 1
up or $Q
sum by (node) (rate(cpu_seconds_total[1m]) / sum without (route) ($C) * on (instance) group_left (node) pod_info)
max_over_time((sum($C) / sum(up))[4h:1s] @ end())
$R / scalar(count(up))
topk(scalar(sum(up)), $C)
max_over_time((sum($C) / sum(up))[5m:1m] offset 30s)
sum($C) + sum(rate(cpu_seconds_total[1m] @ end()))
$Q / on () group_left histogram_quantile(0.5, sum by (le) (rate(unsent_bucket[1m])))
sum(lat_sum) / sum(lat_count) + sum($C)
sum(rate(lat_bucket[1m]))
sum(rate(lat_bucket{route="/x"}[1m]) or vector(0)) / sum(rate(lat_bucket[1m]))
sum by (job) (rate(lat_count{job="unsent"}[1m])) or sum($C)
absent(lat_count{job="unsent"})
quantile_over_time(scalar(sum($C)) / 1000, up[5m])
{__name__=~"up|build_info"}`), "\n")

// randomExpression builds a random expression from rates that are rounded, so that they are equal
// in dmt and Prometheus.
func randomExpression(random *rand.Rand, depth int, leaves []string) string {
	choose := func(list ...string) string { return list[random.IntN(len(list))] }
	if depth == 0 {
		return "round(" + expandLetters(choose(leaves...)) + " + 0.01)"
	}
	a, b, number := randomExpression(random, depth-1, leaves), randomExpression(random, depth-1, leaves), choose("0", "2", "-1", "NaN", "Inf")
	operator, matching := choose("+", "-", "*", "/", ">", "!=", "<= bool"), choose("", "on (route)", "ignoring (job)", "on (instance)", "on ()")
	return choose(
		fmt.Sprintf("(%s) %s %s (%s)", a, operator, matching, b),
		fmt.Sprintf("(%s) %s %s (%s)", a, choose("and", "or", "unless"), matching, b),
		fmt.Sprintf("(%s) %s %s", a, operator, number),
		fmt.Sprintf("%s %s (%s)", choose("sum", "min", "max", "count"), choose("", "by (route)", "without (instance)"), a),
		fmt.Sprintf("max_over_time((%s)[2m:30s])", a),
	)
}

// compare checks that dmt and Prometheus agree on an expression. It reports whether Prometheus
// returned any series.
func compare(t *testing.T, s *testStore, p *referencePrometheus, expression string) (found bool) {
	t.Helper()
	for _, at := range []Instants{instant(600), graph(300, 570, 45)} {
		want, wantErr := p.eval(expression, at)
		got, err := s.eval(expression, at)
		if err != nil || wantErr != nil {
			if err == nil || wantErr == nil {
				t.Errorf("%s at %v fails with %v, and in Prometheus with %v", expression, at, err, wantErr)
			}
			continue
		}
		ours, expected := matrixOf(got), matrixOf(want)
		if got.Raw != nil {
			if ours, err = decodeSeries(got.Raw, at); err != nil {
				t.Fatalf("%s: %v", expression, err)
			}
		}
		byLabels := func(a, b prom.Series) int { return labels.Compare(a.Metric, b.Metric) }
		slices.SortFunc(ours, byLabels)
		slices.SortFunc(expected, byLabels)
		if !slices.EqualFunc(ours, expected, func(a, b prom.Series) bool {
			return byLabels(a, b) == 0 && slices.EqualFunc(a.Floats, b.Floats, closePoints)
		}) {
			t.Errorf("%s at %v:\n       dmt %s\nPrometheus %s", expression, at, textOf(&Result{Value: ours}), textOf(want))
		}
		found = found || len(expected) > 0
	}
	return found
}

// closePoints reports whether two points agree to within twice the width of a bin.
func closePoints(a, b prom.FPoint) bool {
	return a.T == b.T && (a.F == b.F || math.IsNaN(a.F) && math.IsNaN(b.F) || math.Abs(a.F-b.F) <= 0.011*math.Abs(b.F)+1e-9 && !math.IsInf(b.F, 0))
}

func compareAll(t *testing.T, s *testStore, p *referencePrometheus, fixed, leaves []string) {
	t.Helper()
	for _, expression := range fixed {
		if !compare(t, s, p, expression) && !strings.HasPrefix(expression, "absent") {
			t.Errorf("%s is empty in Prometheus, so it tests little", expression)
		}
	}
	random := rand.New(rand.NewPCG(1, 1))
	for range testenv.Rounds(30, 150) {
		compare(t, s, p, randomExpression(random, 1+random.IntN(3), leaves))
	}
}

var ownLeaves = []string{"$C", "$R", "sum($C)", "sum by (job, route) ($C)", "sum by (instance) ($C)", "rate(idle_count[1m])"}

func TestEval_AgreesWithPrometheus(t *testing.T) {
	s, p := scrapedShop(t)
	compareAll(t, s, p, ownExpressions, ownLeaves)
}

func TestEval_AgreesWithItsUpstream(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		s, p := scrapedShop(t)
		s.upstream, s.coverage = p.query, coverage.NewCache(s.db, p.probe, remotewrite.Options{})
		defer s.coverage.Close()
		compareAll(t, s, p, ownExpressions, ownLeaves)
		mixedLeaves, received := append(ownLeaves, "up", "rate(cpu_seconds_total[1m])", "sum(build_info)"), p.receivedQueries
		compareAll(t, s, p, mixedExpressions, mixedLeaves)

		// Most of these were forwarded whole. Now combine the sources locally, as for data that only dmt has.
		s.coverage, p.receivedQueries = nil, received
		isUnsent := func(expression string) bool { return strings.Contains(expression, `job="unsent"`) }
		compareAll(t, s, p, slices.DeleteFunc(slices.Clone(mixedExpressions), isUnsent), mixedLeaves)
		for _, expression := range p.receivedQueries {
			if strings.Contains(expression, `job="shop"`) && !strings.HasPrefix(expression, "quantile_over_time") {
				t.Errorf("the upstream was queried for %s, which dmt has", expression)
			}
		}
	})
}
