package promql

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"
	promstorage "github.com/prometheus/prometheus/storage"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// probe implements coverage.API.
func (p *referencePrometheus) probe(_ context.Context, path string, form url.Values) (json.RawMessage, error) {
	millis := func(name string) int64 {
		n, _ := strconv.ParseInt(form.Get(name), 10, 64)
		return n * 1000
	}
	at := Instants{millis("start"), millis("end"), millis("step")}
	switch {
	case path == "query":
		return p.evalToJSON(form.Get("query"), Instants{From: millis("time"), To: millis("time")})
	case path == "query_range":
		return p.evalToJSON(form.Get("query"), at)
	case path == "status/config" && p.config == "":
		return nil, errors.New("404")
	case path == "status/config":
		return json.Marshal(map[string]string{"yaml": p.config})
	}
	matchers, err := promParser.ParseMetricSelector(form.Get("match[]"))
	if err != nil {
		return nil, err
	}
	var series []labels.Labels
	var edges []string
	for _, s := range p.Select(context.Background(), false, nil, matchers...).(*seriesSet).remainingSeries {
		if s.Floats[0].T <= at.To && s.Floats[len(s.Floats)-1].T >= at.From {
			series, edges = append(series, s.Metric), lists.AppendMissing(edges, s.Metric.Get(LeLabel))
		}
	}
	if path == "series" {
		return json.Marshal(series)
	}
	return json.Marshal(edges)
}

// twoSources is dmt in front of a Prometheus. Each series has the rate 1 in dmt and 100 in Prometheus,
// so a result shows its source. Times are in seconds since begin, and the present is 615.
type twoSources struct {
	*testStore
	prometheus *referencePrometheus
	calls      atomic.Int64
	fault      func(ctx context.Context, query string) error // fails a call of the upstream, if set
	warning    error                                         // accompanies the data of each call for a comparison, if set
	probe      coverage.API                                  // answers the calls for a comparison
}

const (
	longAgo, present = -7200, 615
	shop             = `x{job="shop"}`
	totalRate        = "sum(rate(x_count[1m]))"
)

func withTwoSources(t *testing.T, rules remotewrite.Options, test func(*twoSources)) {
	synctest.Test(t, func(t *testing.T) {
		s := &twoSources{testStore: newStore(t, window.ForeverTiers()), prometheus: &referencePrometheus{Querier: promstorage.NoopQuerier()}}
		s.prometheus.config = "global: {evaluation_interval: 1m}"
		s.probe = s.prometheus.probe
		admit := func(ctx context.Context, query string) error {
			s.calls.Add(1)
			if s.fault != nil {
				return s.fault(ctx, query)
			}
			return nil
		}
		s.upstream = func(ctx context.Context, expression string, at Instants) (json.RawMessage, Notes, error) {
			if err := admit(ctx, expression); err != nil {
				return nil, Notes{}, err
			}
			return s.prometheus.query(ctx, expression, at)
		}
		s.senderNodeLabel = rules.NodeLabel
		s.coverage = coverage.NewCache(s.db, func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
			if err := admit(ctx, form.Get("query")); err != nil {
				return nil, err
			}
			data, err := s.probe(ctx, path, form)
			return data, cmp.Or(err, s.warning)
		}, rules)
		defer s.coverage.Close()
		test(s)
	})
}

// scrape adds a classic histogram and a counter x_total to Prometheus, with a scrape every 10 s.
func (s *twoSources) scrape(metric, instance string, from, to int64) {
	b := labels.NewBuilder(labels.FromStrings(InstanceLabel, instance))
	for _, l := range window.Metric(metric).Labels() {
		b.Set(l.Name, l.Value)
	}
	for _, kind := range [][2]string{{"_count"}, {"_total"}, {"_bucket", "1.0"}, {"_bucket", "+Inf"}} {
		series := prom.Series{Metric: b.Set(NameLabel, window.Metric(metric).Name()+kind[0]).Set(LeLabel, kind[1]).Labels()}
		for at := from + 5; at < to; at += 10 {
			series.Floats = append(series.Floats, prom.FPoint{T: (begin + at) * 1000, F: float64(1e6 + 100*(at-from))})
		}
		s.prometheus.series = append(s.prometheus.series, series)
	}
}

// receive adds the scrapes of a histogram to dmt.
func (s *twoSources) receive(metric, node string, from, to int64) {
	for at := from + 5; at < to; at += 10 {
		s.add(metric, node, begin+at, repeat(0.25, 10)...)
	}
}

func (s *twoSources) scrapeAndReceive(metric, instance string, from, to int64) {
	s.scrape(metric, instance, from, to)
	s.receive(metric, instance, from, to)
}

func TestSources_HistoryComesFromTheUpstream(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(shop, "a", -3*86400, present)
		s.receive(shop, "a", 0, present)
		s.scrapeAndReceive(`y{job="shop"}`, "a", longAgo, present)
		s.wantNoted(totalRate, graph(-60, 180, 60), "{} 100 100 100 1 1", "3 of 5 steps come from the upstream")
		s.want(totalRate, graph(600-2*86400, 600, 86400), "{} 100 100 1")
		s.want("sum(rate(x_count[2d]))", instant(600), "{} 100")
		s.want("sum(rate(x_count[1m] offset 1h))", instant(600), "{} 100")
		s.want("max_over_time("+totalRate+"[5m:1m])", graph(300, 600, 300), "{} 100 1")
		s.want(totalRate+" + sum(rate(x_count[1m] @ end()))", graph(0, 600, 600), "{} 200 2")
		s.want(totalRate+" / sum(rate(y_count[1m]))", graph(0, 600, 600), "{} 1 1")
		s.want("scalar("+totalRate+")", graph(0, 600, 600), "{} 100 1")
		s.want("absent(x_count)", graph(-600, 600, 600), "")
		for _, le := range []string{"1", "1.0"} {
			s.want(`sum by (le) (rate(x_bucket{le="`+le+`"}[1m]))`, graph(0, 600, 600), `{le="`+le+`"} 100 1`)
		}
		s.want("sum by (le) (rate(x_bucket[1m]))", instant(0), `{le="+Inf"} 100; {le="1"} 100`)
		s.want(`sum by (le) (rate(x_bucket{le!="1"}[1m]))`, instant(0), `{le="+Inf"} 100`)
		s.want(`sum by (node) (rate(x_count{node="a"}[1m]))`, graph(0, 600, 600), `{node="a"} 100 1`)

		s.wantNoted(`sum(increase(x_count{dmt_bound="lower"}[1h]))`, instant(600), "{} 600", "incomplete")
		s.wantNoted(`sum(increase(x_bucket{le="0.7"}[1h]))`, instant(600), "{} 600", "incomplete")
		s.wantNoted("histogram_count(sum(increase(x_bucket[1h])))", instant(600), "{} 600", "incomplete")
		s.wantNoted("histogram_count(sum(increase(x[1h])))", instant(600), "{} 600", "")
	})
}

// Each source evaluates only some of the steps, and the operand of a subquery has steps of its own.
func TestSources_DurationsAreThoseOfTheWholeQuery(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(shop, "a", longAgo, present)
		s.receive(shop, "a", 0, present)
		f := func(expression, resolved string) {
			t.Helper()
			at := graph(-600, 600, 120)
			got, want := s.mustEval(expression, at).Value, s.mustEval(resolved, at).Value
			if want.String() == "" || got.String() != want.String() {
				t.Errorf("%s = %v, want %v as for %s", expression, got, want, resolved)
			}
		}

		f("sum(increase(x_count[range()/10]))", "sum(increase(x_count[2m]))")
		f("sum_over_time("+totalRate+"[range()/10:range()/40])", "sum_over_time("+totalRate+"[2m:30s])")

		const median = "histogram_quantile(0.5, rate(x_bucket[1m]))"
		f(median+" * x_total offset (range()/10)", median+" * x_total offset 2m")
		f(median+" * max_over_time(x_total[1m:10s] offset (range()/10))", median+" * max_over_time(x_total[1m:10s] offset 2m)")
		f("max_over_time(("+median+" * increase(x_total[step()]))[1m:30s])", "max_over_time(("+median+" * increase(x_total[2m]))[1m:30s])")
	})
}

func TestSources_LagIsNoticedBetweenSurveys(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		const errorRate = `sum(rate(x_count{code="500"}[20s]))`
		s.scrape(shop, "a", longAgo, 1000)
		s.receive(shop, "a", longAgo, present)
		s.scrapeAndReceive(`x{job="mail"}`, "b", longAgo, 1000)
		s.wantNoted(totalRate, instant(present), "{} 2", "")
		s.scrape(`x{code="500",job="shop"}`, "a", 610, 1000)
		s.advance(15)
		s.wantNoted(errorRate, instant(630), "{} 100", "1 of 1 steps")
		s.wantNoted(`sum(rate(x_count{job="mail"}[1m]))`, instant(630), "{} 1", "")
		s.advance(360)
		s.want(totalRate, graph(0, 990, 990), "{} 2 300")
		synctest.Wait()

		s.receive(shop, "a", 610, 1000)
		s.receive(`x{code="500",job="shop"}`, "a", 610, 1000)
		s.advance(10)
		s.wantNoted(totalRate, graph(0, 990, 990), "{} 2 3", "")
	})
}

func TestSources_SeriesThatNeverArrived(t *testing.T) {
	for _, byTarget := range []bool{false, true} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.fault = func(_ context.Context, query string) error {
				if byTarget && strings.HasPrefix(query, "time()") {
					return coverage.ErrTooLarge
				}
				return nil
			}
			s.scrapeAndReceive(`x{job="shop",path="/"}`, "a", longAgo, present)
			s.scrape(`x{job="mail",path="/"}`, "b", longAgo, present)
			s.scrapeAndReceive(`x{job="shop",path="/"}`, "short-lived", -9000, -8900)
			s.want(`sum by (job) (rate(x_count{path="/"}[1m]))`, instant(600), `{job="mail"} 100; {job="shop"} 100`)
			s.want("count(rate(x_count[6h]))", instant(600), "{} 3")
			s.wantNoted(`sum(rate(x_count{job="shop"}[1m]))`, instant(600), "{} 1", "")
		})
	}
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrapeAndReceive(shop, "a", -20000, present)
		s.scrape(shop, "between.steps", -9000, -8900)
		s.want(totalRate, graph(-8900, 600, 9500), "{} 200 1")
	})
}

func TestSources_DataOfDMTDoesNotVanish(t *testing.T) {
	for name, other := range map[string][2]string{
		"node": {shop, "b"}, "job": {`x{job="go"}`, "a"}, "label": {`x{cluster="us",job="shop"}`, "a"}, "no labels": {"x", "a"},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				s.scrape(shop, "a", longAgo, present)
				s.receive(shop, "a", 0, present)
				if name == "node" { // a new node outdates the cached survey
					s.want("sum(rate(x_count[1h]))", graph(0, 600, 600), "{} 100 100")
				}
				s.receive(other[0], other[1], 100, 120)
				s.wantNoted("sum(increase(x_count[1h]))", graph(0, 600, 600), "{} 360000 620", "incomplete")
				s.want("sum(rate(x_count[20s])) + sum(rate(x_total[1m]))", graph(120, 600, 480), "{} 102 200")
			})
		})
	}
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) { // beyond the upstream's retention
		s.scrape(shop, "a", -1200, present)
		s.receive(shop, "a", longAgo, 300)
		s.want(totalRate, graph(-6600, 600, 3600), "{} 1 1 100")
		s.wantNoted("sum(increase(x_count[1h]))", instant(600), "{} 3300", "incomplete")
	})
}

// The steps of the survey of a day are at -17415 and -13815.
func TestSources_DifferencesBetweenTwoSteps(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) { // an outage that ends with a rollout
		s.scrape(shop, "old", -30000, -15000)
		s.receive(shop, "old", -30000, -16000)
		s.scrapeAndReceive(shop, "new", -15000, present)
		s.scrapeAndReceive(`x{job="later"}`, "a", -11000, -9000)
		s.want(totalRate, graph(-17500, -7500, 1000), "{} 1 1 100 100 1 1 1 2 2 1 1")
	})
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) { // the end of the upstream's retention
		s.scrape(shop, "a", -15000, present)
		s.scrape(shop, "unsent", -15000, present)
		s.receive(shop, "a", -17000, present)
		s.want(totalRate, graph(-16500, -14500, 1000), "{} 1 1 200")
	})
}

func TestSources_AmbiguousSenderIsNotTheUpstream(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(shop, "a", longAgo, present)
		s.receive(`x{cluster="eu",job="shop"}`, "a", longAgo, present)
		s.receive(`x{cluster="ap",job="shop"}`, "a", longAgo, 0)
		s.want(`sum(rate(x_count{cluster="ap"}[1m]))`, instant(600), "")
	})
}

func TestSources_ExcludedValuesAreNoGap(t *testing.T) {
	all, recent := window.Span{From: window.MinTime, To: window.MaxTime}, window.Span{From: begin, To: begin + 600}
	node := []string{"bad"}
	for name, c := range map[string]struct {
		entry storage.Entry
		want  string
	}{
		"node":   {storage.Entry{Kind: storage.KindDelete, Deletion: &storage.Deletion{Metric: shop, Nodes: node, Span: all}}, "{} 1"},
		"window": {storage.Entry{Kind: storage.KindDelete, Deletion: &storage.Deletion{Metric: shop, Span: recent}}, "{} 0"},
		"metric": {storage.Entry{Kind: storage.KindDelete, Deletion: &storage.Deletion{Metric: shop, Span: all}}, ""},
		"selector": {storage.Entry{Kind: storage.KindQuarantine, Quarantine: &storage.Quarantine{
			Deletion: storage.Deletion{Metric: window.Metric(shop).Name() + `{job=~"sh.*"}`, Nodes: node, Span: all},
		}}, "{} 1"},
		"quarantine": {storage.Entry{
			Kind: storage.KindQuarantine, Quarantine: &storage.Quarantine{Deletion: storage.Deletion{Metric: shop, Nodes: node, Span: all}},
		}, "{} 1"},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				for _, node := range []string{"a", "bad"} {
					s.scrape(shop, node, longAgo, 1000)
					s.receive(shop, node, 0, present)
				}
				s.want(totalRate, instant(600), "{} 2")
				s.apply(&c.entry)
				s.wantNoted(totalRate, instant(600), c.want, "deleted or quarantined")
				s.want(totalRate+" + 0 * sum(x_total)", instant(600), c.want)
				s.want(totalRate, instant(-600), "{} 200")
				s.advance(300)
				if c.entry.Kind != storage.KindQuarantine {
					s.want(totalRate, instant(900), "{} 200")
				}
			})
		})
	}
}

func TestSources_ErasedNamesAreNoGap(t *testing.T) {
	all := window.Span{From: window.MinTime, To: window.MaxTime}
	for pattern, want := range map[string]string{"bad": "{} 1", "bad*": "{} 1", "*": ""} {
		d := storage.Deletion{Metric: shop, Nodes: []string{pattern}, Span: all}
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			for _, node := range []string{"a", "bad"} {
				s.scrape(shop, node, longAgo, 1000)
				s.receive(shop, node, 0, present)
			}
			s.want(totalRate, instant(600), "{} 2")
			s.apply(&storage.Entry{Kind: storage.KindDelete, Deletion: &d})
			erased, err := s.db.EraseUnusedNames(context.Background(), nil, func(choose func() erasure.Names) (storage.Status, error) {
				s.apply(&storage.Entry{Kind: storage.KindErase, WriterTerm: 1, Erased: choose()})
				return storage.Applied, nil
			})
			if err != nil || erased.Nodes == 0 {
				t.Fatalf("EraseUnusedNames = %+v, %v", erased, err)
			}

			s.wantNoted(totalRate, instant(600), want, "deleted or quarantined")
			s.want(totalRate, instant(-600), "{} 200")
		})
	}
}

func TestSources_ExpiredTimeComesFromTheUpstream(t *testing.T) {
	testenv.Long(t)
	oneDay := window.ForeverTiers()
	for i := range oneDay {
		oneDay[i].KeepNode, oneDay[i].KeepFleet = 86400, 86400
	}

	for name, entry := range map[string]storage.Entry{
		"rule":  {Kind: storage.KindRetentionRule, RetentionRule: &retention.Rule{Pattern: "x", MaxAgeSeconds: 86400}},
		"tiers": {Kind: storage.KindRetention, Tiers: oneDay},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				s.scrapeAndReceive(shop, "a", -3*86400, present)
				days := graph(600-2*86400, 600, 86400)
				s.want(totalRate, days, "{} 1 1 1")

				s.apply(&entry)
				s.want(totalRate, days, "{} 100 1 1")
			})
		})
	}
}

func TestSources_ExternalLabels(t *testing.T) {
	for _, config := range []string{"global:\n  external_labels: {cluster: e$u, prometheus_replica: a}", ""} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.prometheus.config = config
			s.scrape(shop, "a", longAgo, present)
			s.receive(`x{cluster="e$u",job="shop"}`, "a", 0, present)
			const ours, theirs = `{cluster="e$u",instance="a",job="shop"}`, `{instance="a",job="shop"}`
			both := graph(0, 600, 600)
			for _, matcher := range []string{"", `cluster="e$u"`, `cluster=~"e.*"`, `cluster!=""`, `cluster!="us"`} {
				s.want("rate(x_count{"+matcher+"}[1m])", both, ours+" 100 1")
			}
			s.want("rate(x_count[1m])", instant(0), ours+" 100")
			s.want("count by (cluster) (x_count)", both, `{cluster="e$u"} 1 1`)
			s.want(`rate(x_count{cluster="us"}[1m])`, both, "")
			s.want(`sum(rate(x_count{cluster=""}[1m]))`, both, "{} 100 100")
			s.want(`sum(rate(x_count{cluster=~"|us"}[1m]))`, both, "{} 100 100")
			s.wantNoted("rate(x_count[1m]) / rate(x_total[1m])", both, theirs+" 1 1", "combines counts")
			s.want("histogram_quantile(0.5, rate(x_bucket[1m])) and x_total", both, theirs+" 0.5 0.25")
			s.want(`rate(x_count{dmt_bound="lower"}[1m]) and x_total`, instant(600), theirs+" 1")
		})
	}
}

func TestSources_ExternalLabelsOfAnotherForm(t *testing.T) {
	const theirs, ours = `{instance="a",job="shop"}`, `{cluster="eu",instance="a",job="shop"}`
	f := func(upstreamName, expression, want string) {
		t.Helper()
		for _, config := range []string{"global: {external_labels: {cluster: eu}}", ""} {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				p := s.prometheus
				p.config = config
				target := labels.FromStrings(InstanceLabel, "a", "job", "shop")
				one := func(int64) float64 { return 1 }
				p.addFloats("limit", target, one)
				if strings.HasSuffix(upstreamName, "_bucket") {
					target = labels.NewBuilder(target).Set(LeLabel, "+Inf").Labels()
				}
				p.addFloats(upstreamName, target, one) // a survey reads only timestamps

				s.receive(`x{cluster="eu",job="shop"}`, "a", -1800, present)
				s.wantNoted(expression, instant(600), want, "")
			})
		}
	}

	f("x", "histogram_quantile(0.5, rate(x_bucket[1m])) < limit", theirs+" 0.25")
	f("x", "rate(x_count[1m]) / limit", theirs+" 1")
	f("x", "rate(x_sum[1m]) / limit", theirs+" 0.25")
	f("x_bucket", "histogram_quantile(0.5, rate(x[1m])) < limit", theirs+" 0.25")
	f("x_bucket", "rate(x_count[1m]) / limit", theirs+" 1")

	// The label stays without other metrics, and if the histogram is not from the upstream.
	f("x", "histogram_quantile(0.5, rate(x_bucket[1m]))", ours+" 0.25")
	f("y", "histogram_quantile(0.5, rate(x_bucket[1m])) and on () limit", ours+" 0.25")
}

func TestSources_DistantHistoryHasTodaysLabels(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(`x{job="shop",node="w"}`, "a", -4*86400, present)
		s.receive(`x{cluster="eu",job="shop",node="w"}`, "a", 0, present)
		s.want(`rate(x_count[1m]) / rate(x_count{cluster="eu",node="w"}[1m] offset 3d)`, instant(600),
			`{cluster="eu",instance="a",job="shop",node="w"} 1`)
	})
}

func TestSources_LabelsThatDMTDoesNotStore(t *testing.T) {
	merge, err := intake.ParseMergeRules([]string{"x:path"})
	if err != nil {
		t.Fatal(err)
	}
	for want, rules := range map[string]remotewrite.Options{"{} 2": {MergeRules: merge}, "{} 200": {}} {
		withTwoSources(t, rules, func(s *twoSources) {
			for _, path := range []string{"a", "b"} {
				s.scrape(`x{job="shop",path="`+path+`"}`, "a", longAgo, present)
				s.receive(shop, "a", longAgo, present)
			}
			s.want(totalRate, instant(600), want)
			s.want("sum by (path) (rate(x_count[1m]))", instant(600), `{path="a"} 100; {path="b"} 100`)
			s.want(`sum(rate(x_count{path!="a"}[1m]))`, instant(600), "{} 100")
		})
	}
	withTwoSources(t, remotewrite.Options{NodeLabel: "pod"}, func(s *twoSources) {
		s.scrape(`x{job="shop",pod="p"}`, "host:80", longAgo, present)
		s.receive(shop, "p", 0, present)
		both := graph(0, 600, 600)
		s.want("rate(x_count[1m])", both, `{instance="p",job="shop"} 100 1`)
		s.want(`sum by (pod) (rate(x_count{pod="p"}[1m]))`, both, `{pod="p"} 100 1`)
		s.want(`rate(x_count{pod="p"}[1m])`, both, `{instance="p",job="shop",pod="p"} 100 1`)
		s.want(`sum(rate(x_count{instance="p"}[1m]))`, both, "{} 100 1")
		s.want(`sum(rate(x_count{instance="host:80"}[1m]))`, both, "{} 100 100")
	})
}

func TestSources_CoveredQueriesDoNotWait(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(shop, "a", longAgo, 1000)
		s.receive(shop, "a", 0, 1000)
		s.receive("y", "a", 0, 1000)
		s.want(totalRate, instant(600), "{} 1")
		calls := s.calls.Load()
		s.advance(30)
		s.wantNoted(`sum(rate(x_count{code="500"}[1m])) or sum(rate(x_count{job="shop"}[5m]))`, graph(600, 640, 40), "{} 1 1", "")
		if n := s.calls.Load() - calls; n != 0 {
			t.Errorf("a covered query made %d upstream calls, want 0", n)
		}

		s.fault = func(ctx context.Context, _ string) error {
			<-ctx.Done()
			return ctx.Err()
		}
		wantWait := func(expression, note string, want time.Duration) {
			began := time.Now()
			s.wantNoted(expression, instant(900), "{} 1", note)
			if time.Since(began) != want {
				t.Errorf("%s waited for %v, want %v", expression, time.Since(began), want)
			}
		}
		s.advance(300)
		wantWait(totalRate, "", 0)
		wantWait("sum(rate(y_count[1m]))", "was not compared", 3*time.Second)
		wantWait("sum(rate(y_count[1m]))", "was not compared", 0)
		s.wantNoted("sum(increase(x_count[1h]))", instant(600), "{} 600", "has not answered")
	})
}

func TestSources_UpstreamIsDown(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.scrape(shop, "a", longAgo, present)
		s.receive(shop, "a", 0, present)
		down := errors.New("connection refused")
		s.fault = func(context.Context, string) error { return down }
		s.wantNoted("1+1", instant(60), "{} 2", "")
		s.wantNoted(totalRate, graph(-600, 600, 1200), "{} 1", "only dmt's data")
		for _, expression := range []string{"up", totalRate + " / up"} {
			if _, err := s.eval(expression, instant(600)); !errors.Is(err, down) {
				t.Errorf("%s = %v, want the upstream's error", expression, err)
			}
		}
		if _, err := s.eval("sum(", instant(60)); err == nil || !strings.Contains(err.Error(), "parse error") {
			t.Errorf("a syntax error = %v", err)
		}
		s.fault = nil
		s.advance(5)
		s.want("sum(rate(x_count[1h]))", instant(600), "{} 100")
	})
}

// Pods come and go, and some of their scrapes never reach dmt. No step may have less than all values.
func TestSources_NoStepIsIncomplete(t *testing.T) {
	var ours, theirs int
	for seed := range uint64(testenv.Rounds(10, 30)) {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			random, complete := rand.New(rand.NewPCG(seed, 1)), newStore(s.t, s.tiers)
			for pod := range 4 {
				from := 10 * (random.Int64N(400) - 450)
				to, node := min(610, from+10*(3+random.Int64N(500))), fmt.Sprint("pod-", pod)
				s.scrape(shop, node, from, to)
				(&twoSources{testStore: complete}).receive(shop, node, from, to)
				if lost := from + 10*random.Int64N(300); lost+310 < to {
					s.receive(shop, node, from, lost)
					from = lost + 10*(31+random.Int64N(50))
				}
				s.receive(shop, node, from, to)
			}
			at := graph(-4500, 600, 30)
			upstream, err := s.prometheus.eval(totalRate, at)
			if err != nil {
				s.t.Fatal(err)
			}
			got, own := matrixOf(s.mustEval(totalRate, at))[0].Floats, matrixOf(complete.mustEval(totalRate, at))[0].Floats
			for _, want := range matrixOf(upstream)[0].Floats {
				switch i := slices.IndexFunc(got, func(p prom.FPoint) bool { return p.T == want.T }); {
				case i >= 0 && closePoints(got[i], want):
					theirs++
				case i >= 0 && slices.Contains(own, got[i]):
					ours++
				default:
					s.t.Fatalf("seed %d: the step at %d is %v, want all values of one source", seed, want.T/1000-begin, got[max(0, i):i+1])
				}
			}
		})
	}
	if ours < theirs || theirs == 0 {
		t.Errorf("%d steps came from dmt and %d from the upstream, want most but not all from dmt", ours, theirs)
	}
}

func TestSources_HeatMapHasBothSources(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.prometheus.addFloats("x", labels.FromStrings(InstanceLabel, "a"), func(int64) float64 { return 1 })
		s.receive("x", "a", 0, present)
		const sample = `[1790035200,{"count":"7","sum":"1","buckets":[[3,"-1","1","7"]]}]`
		s.upstream = fixedUpstream(`{"resultType":"matrix","result":[{"metric":{},"histograms":[` + sample + `]}]}`)
		got := s.mustEval("sum(rate(x[1m]))", graph(0, 600, 600)).HeatMaps
		if len(got) != 1 || len(got[0].Histograms) != 2 || string(got[0].Histograms[0].Raw) != sample || got[0].Histograms[1].Count != 1 {
			t.Errorf("the heat map is %+v, want the upstream's sample and then dmt's", got)
		}
	})
}

func TestEval_WarnsOfLagFromTheSecondMissedInterval(t *testing.T) {
	for _, interval := range []int64{15, 30, 60} {
		s := newStore(t, window.ForeverTiers())
		for at := 599 - 30*interval; at < 600; at += interval {
			s.add(`x{path="/"}`, "late", begin+at, 1)
			s.add("ended", "a", begin+at, 1)
			s.add(`x{path="/other"}`, "punctual", begin+at+400, 1)
		}
		s.pending.Reports = append(s.pending.Reports, storage.SeriesReport{Metric: "ended", Node: "a", At: begin + 600, Ended: true})
		f := func(expression string, at int64, want bool) {
			t.Helper()
			s.now = begin + at
			if got := s.mustEval(expression, instant(at)).Warnings; len(got) > 0 != want {
				t.Errorf("interval %d: %s at %d warns %q, want a warning of lag: %v", interval, expression, at, got, want)
			}
		}
		f("sum(rate(x_count[5m]))", 598+2*interval, false)
		f("sum(rate(x_count[5m]))", 600+2*interval, true)
		f(`histogram_quantile(0.5, rate(x{path="/"}[1m]))`, 960, true)
		f(`sum(rate(x_count{path="/other"}[5m]))`, 960, false)
		f("sum(rate(x_count[5m] offset 6m))", 960, false)
		f("sum(rate(ended_count[5m]))", 800, false)
	}
}
