package promql

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestNameWithUnit(t *testing.T) {
	f := func(name, unit, want string) {
		t.Helper()
		m := window.Metric(fmt.Sprintf("%s{%s=%q}", name, window.UnitLabel, unit))
		if got := NameWithUnit(m.Name(), m.Unit()); got != want {
			t.Errorf("NameWithUnit(%s) = %q, want %q", m, got, want)
		}
		if want != "" { // every listed name resolves
			wantCounts(t, valuesOf(m), "sum(increase("+want+"_count[1m]))", "{} 1")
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

// valuesOf has 1 value of the first metric, 2 of the second, 4 of the third, and so on.
func valuesOf(metrics ...window.Metric) *memory {
	m := &memory{}
	for i, metric := range metrics {
		m.values = append(m.values, slices.Repeat([]measured{{metric, "n", begin + 590, 1}}, 1<<i)...)
	}
	return m
}

// wantCounts compares the series of an expression, and returns its warnings.
func wantCounts(t *testing.T, m *memory, expression string, want ...string) (warnings string) {
	t.Helper()
	r, err := eval(m, expression, Instants{From: (begin + 600) * 1000})
	if err != nil {
		t.Fatalf("%s: %v", expression, err)
	}
	var got []string
	for _, s := range r.Series {
		got = append(got, fmt.Sprint(textOf(s.Labels), " ", s.Values[0]))
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("%s = %q, want %q", expression, got, want)
	}
	return strings.Join(slices.DeleteFunc(r.Warnings, func(w string) bool { return strings.Contains(w, "nodes are missing") }), "\n")
}

func TestEval_ResourceLabels(t *testing.T) {
	m := valuesOf(`lat{__res_job="cart",__res_unit="s"}`, `lat{__res_job="pay",__res_unit="s"}`, `lat{__res_job="cart",__res_unit="s",job="cron"}`,
		`lat`, `size{__res_job="pay",__res_unit="By"}`, `other{__res_node="rack"}`)
	f := func(expression string, want ...string) {
		t.Helper()
		if w := wantCounts(t, m, expression, want...); w != "" {
			t.Errorf("%s warns: %s", expression, w)
		}
	}
	f(`sum(increase(lat_count[1m]))`, `{} 15`)
	f(`increase(lat_count{job="cart"}[1m])`, `{job="cart",node="n"} 1`)
	f(`sum by (job) (increase(lat_count[1m]))`, `{job="cart"} 1`, `{job="cron"} 4`, `{job="pay"} 2`, `{} 8`)
	f(`sum without (job) (increase(lat_count[1m]))`, `{node="n"} 15`)
	f(`increase(size_count[1m]) / increase(lat_count[1m])`, `{job="pay",node="n"} 8`)
	f(`increase(other_count{exported_node="rack"}[1m])`, `{exported_node="rack",node="n"} 32`)
}

func TestEval_Units(t *testing.T) {
	m := valuesOf(`lat{__res_unit="s"}`, `lat{__res_unit="ms"}`, `lat`, `size{__res_unit="By"}`, `size{__res_unit="bytes"}`,
		`wait{__res_unit="s"}`, `wait_seconds`, `mass{__res_unit="g",unit="crate"}`)
	f := func(expression, warning string, want ...string) {
		t.Helper()
		if got := wantCounts(t, m, expression, want...); !strings.Contains(got, warning) || warning == "" && got != "" {
			t.Errorf("%s warns %q, want %q", expression, got, warning)
		}
	}
	f(`increase(lat_count[1m])`, "lat mixes the units ms, s", `{node="n"} 7`)
	f(`increase(lat_count{unit="s"}[1m])`, "", `{node="n"} 1`)
	f(`sum by (unit) (increase(lat_count[1m]))`, "", `{unit="ms"} 2`, `{unit="s"} 1`, `{} 4`)
	f(`max by (unit) (histogram_count(increase(lat[1m])))`, "", `{unit="ms"} 2`, `{unit="s"} 1`, `{} 4`)
	f(`increase(lat_count[1m]) / on (unit) increase(wait_count[1m])`, "", `{unit="s"} 0.03125`)
	f(`sum by (unit) (increase(wait_count[1m])) or increase(lat_seconds_count[1m])`, "", `{node="n"} 1`, `{unit="s"} 32`)

	f(`histogram_count(increase(lat_seconds[1m]))`, "", `{node="n"} 1`)
	f(`increase(lat_milliseconds_sum[1m])`, "", `{node="n"} 2`)
	f(`increase(lat_milliseconds_bucket{le="1"}[1m])`, "", `{node="n"} 2`)
	f(`increase(lat_seconds_count{unit="ms"}[1m])`, "")
	f(`increase(lat_hours_count[1m])`, "")
	f(`increase(size_bytes_count[1m])`, "size mixes", `{node="n"} 24`)
	f(`increase(mass_grams_count[1m])`, "", `{node="n",unit="crate"} 128`)
	f(`increase(wait_seconds_count[1m])`, `write wait_count{unit="s"}`, `{node="n"} 64`)
}

func TestEval_IgnoresDeadLabelSetsAndNodes(t *testing.T) {
	m := valuesOf(`lat{pod="new"}`)
	for i := range 2 * window.MaxGlobs {
		m.values = append(m.values,
			measured{window.Metric(fmt.Sprintf(`lat{l%d="old"}`, i)), "n", begin - 3*int64(window.Day), 1},
			measured{`lat{pod="replaced"}`, fmt.Sprint("n", i), begin, 1})
	}
	wantCounts(t, m, `increase(lat_count{node=~"n\\d*"}[1m])`, `{node="n",pod="new"} 1`)
}

func TestEval_GroupsByAllLabelsOfTheLongestMetric(t *testing.T) {
	labels := []window.Label{{Name: window.ResourcePrefix + "job", Value: "cart"}}
	for i := range window.MaxLabels {
		labels = append(labels, window.Label{Name: fmt.Sprint("l", i), Value: "v"})
	}
	metric, err := window.NewMetric("lat", labels...)
	if err != nil {
		t.Fatal(err)
	}
	wantCounts(t, valuesOf(metric), `count(increase(lat_count[1m]))`, `{} 1`)
}
