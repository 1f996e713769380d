package promql

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestNameWithUnit(t *testing.T) {
	f := func(name, unit, want string) {
		t.Helper()
		m := window.Metric(fmt.Sprintf("%s{%s=%q}", name, window.UnitLabel, unit))
		if got := NameWithUnit(m.Name(), m.Unit()); got != want {
			t.Errorf("NameWithUnit(%s) = %q, want %q", m, got, want)
		}
		if want != "" { // every name that is listed must also resolve in a query
			storeOf(t, string(m)).want("sum(increase("+want+"_count[1m]))", instant(600), "{} 1")
		}
	}
	f("lat", "s", "lat_seconds")
	f("lat", "ms", "lat_milliseconds")
	f("speed", "By/s", "speed_bytes_per_second")
	f("speed", "{packet}/s", "speed_per_second")
	f("count", "apples", "count_apples")
	f("_a__b_", "s", "_a__b__seconds")
	f("lat", "", "")
	f("lat", "1", "")
	f("lat", "{request}", "")
	f("lat_seconds", "s", "")
	f("lat", "a b c d e", "")
	f("_", "s", "")
}

// storeOf returns a store with 1 value of the first metric, 2 of the second, 4 of the third, and so
// on.
func storeOf(t *testing.T, metrics ...string) *testStore {
	s := newStore(t, window.ForeverTiers())
	for i, metric := range metrics {
		s.add(metric, "n", begin+590, repeat(1, 1<<i)...)
	}
	return s
}

func TestEval_WarnsOfUnescapedNames(t *testing.T) {
	s := storeOf(t, `gr_uf6__udf_e_ms{_u533a_="x"}`)
	f := func(expression, warning, want string) {
		t.Helper()
		s.wantNoted(expression, instant(600), want, warning)
	}
	f(`increase({"größe.ms_count"}[1m])`, "write gr_uf6__udf_e_ms_count", "")
	f(`increase(gr_uf6__udf_e_ms_count{"区"="x"}[1m])`, "write _u533a_ for the label 区", "")
	f(`sum by ("区") (increase(gr_uf6__udf_e_ms_count[1m]))`, "write _u533a_ for the label 区", "{} 1")
	f(`sum by (_u533a_) (increase(gr_uf6__udf_e_ms_count{_u533a_="x"}[1m]))`, "", `{_u533a_="x"} 1`)
}

func TestEval_Units(t *testing.T) {
	s := storeOf(t, `lat{__res_unit="s"}`, `lat{__res_unit="ms"}`, `lat`, `size{__res_unit="By"}`, `size{__res_unit="bytes"}`,
		`wait{__res_unit="s"}`, `wait_seconds`, `mass{__res_unit="g",unit="crate"}`)
	f := func(expression, warning, want string) {
		t.Helper()
		s.wantNoted(expression, instant(600), want, warning)
	}
	f(`increase(lat_count[1m])`, "", `{instance="n"} 7`)
	f(`increase(lat_count{unit="s"}[1m])`, "", `{instance="n"} 1`)
	f(`sum by (unit) (increase(lat_count[1m]))`, "", `{unit="ms"} 2; {unit="s"} 1; {} 4`)
	f(`max by (unit) (histogram_count(increase(lat[1m])))`, "", `{unit="ms"} 2; {unit="s"} 1; {} 4`)
	f(`increase(lat_count[1m]) / on (unit) increase(wait_count[1m])`, "", `{unit="s"} 0.03125`)
	f(`sum by (unit) (increase(wait_count[1m])) or increase(lat_seconds_count[1m])`, "", `{instance="n"} 1; {unit="s"} 32`)

	f(`histogram_count(increase(lat_seconds[1m]))`, "", `{instance="n",node="n"} 1`)
	f(`increase(lat_milliseconds_sum[1m])`, "", `{instance="n"} 2`)
	f(`increase(lat_milliseconds_bucket{le="1"}[1m])`, "", `{instance="n",le="1"} 2`)
	f(`increase(lat_seconds_count{unit="ms"}[1m])`, "", "")
	f(`increase(lat_hours_count[1m])`, "there is no metric lat_hours_count", "")
	f(`increase(size_bytes_count[1m])`, "", `{instance="n"} 24`)
	f(`increase(mass_grams_count[1m])`, "", `{instance="n",unit="crate"} 128`)
	f(`increase(wait_seconds_count[1m])`, `write wait_count{unit="s"}`, `{instance="n"} 64`)

	// Only the number of values has no unit.
	for _, expression := range []string{
		`increase(lat_sum[1m])`, `increase(lat_bucket{le="1"}[1m])`, `sum by (le) (increase(lat_bucket[1m]))`,
		`histogram_quantile(0.5, sum(rate(lat[1m])))`, `histogram_avg(sum(rate(lat[1m])))`, `sum(rate(lat[1m]))`,
	} {
		if _, err := s.eval(expression, instant(600)); err == nil || !strings.Contains(err.Error(), "different units (ms, s, none)") {
			t.Errorf("%s fails with %v, want the different units", expression, err)
		}
	}

	// Each service may have a unit of its own, unless their results are merged.
	apart := storeOf(t, `lat{__res_unit="s",job="a"}`, `lat{__res_unit="ms",job="b"}`)
	const ofJobs = `histogram_quantile(0.5, sum by (job) (rate(lat[1m])))`
	for expression, isRejected := range map[string]bool{
		ofJobs: false, "count(" + ofJobs + ")": false, `max by (unit) (histogram_quantile(0.5, rate(lat[1m])))`: false,
		"max(" + ofJobs + ")": true, `sum(rate(lat_sum[1m]) > 1)`: true, `max by (__unit__) (` + ofJobs + `)`: true,
	} {
		if _, err := apart.eval(expression, instant(600)); strings.Contains(fmt.Sprint(err), "different units") != isRejected {
			t.Errorf("%s fails with %v, want it rejected for its units: %t", expression, err, isRejected)
		}
	}
	f(`increase(lat_sum{unit=~"ms|"}[1m]) > bool 0`, "(ms, none) are not known to be equal", `{instance="n"} 1`)
}

func TestUnits_IncludeThoseOfPrometheus(t *testing.T) {
	s := storeOf(t, `lat{__unit__="seconds"}`, `lat{__unit__="milliseconds"}`, `size{__unit__="token"}`, `size{__unit__="word"}`)
	for expression, isRejected := range map[string]bool{
		`histogram_quantile(0.5, sum(rate(lat[1m])))`:                          true,
		`histogram_quantile(0.5, sum(rate(lat{__unit__="milliseconds"}[1m])))`: false,
		`histogram_quantile(0.5, sum by (__unit__) (rate(lat[1m])))`:           false,
		`max by (__unit__) (histogram_quantile(0.5, rate(lat[1m])))`:           false,
		`max by (unit) (histogram_quantile(0.5, rate(lat[1m])))`:               true,
	} {
		if _, err := s.eval(expression, instant(600)); (err != nil) != isRejected {
			t.Errorf("%s fails with %v, want it rejected: %t", expression, err, isRejected)
		}
	}

	result, err := s.eval(`histogram_quantile(0.5, sum(rate(size[1m])))`, instant(600))
	if err != nil || !strings.Contains(fmt.Sprint(result.Warnings), "(token, word) are not known to be equal") {
		t.Errorf("the merge of unknown units gives %+v, %v, want a warning", result, err)
	}
}

// sourceDuringDelete has the name x, with a delete in progress, and lists x_count if it may omit x.
type sourceDuringDelete struct{ Source }

func (sourceDuringDelete) Names(_ context.Context, f storage.Filter) (map[string][]string, error) {
	if f.Awaits.Accepts(storage.NameInRemoval{Name: "x"}) {
		return map[string][]string{"x": nil}, nil
	}
	return map[string][]string{"x_count": nil}, nil
}

func TestLookupMetric_WithAnUpstreamAlwaysWaitsForTheHistogram(t *testing.T) {
	v := &evaluation{Evaluator: Evaluator{Source: sourceDuringDelete{}, Coverage: new(coverage.Cache)}, ctx: t.Context()}
	if got, err := v.lookupMetric("x_count"); got.name != "x" || err != nil {
		t.Errorf("lookupMetric(x_count) = %+v, %v, want x", got, err)
	}
}
