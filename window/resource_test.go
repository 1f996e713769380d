package window

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestMetric_ResourceForms(t *testing.T) {
	f := func(m, short, without Metric, unit string) {
		t.Helper()
		if m.Short() != short || m.WithoutResource() != without || m.Unit() != unit {
			t.Errorf("%s: Short, WithoutResource, Unit = %s, %s, %q, want %s, %s, %q", m, m.Short(), m.WithoutResource(), m.Unit(), short, without, unit)
		}
		checkSelectsItself(t, m)
	}
	f(`m`, `m`, `m`, "")
	f(`m{a="__res_unit",unit="s"}`, `m{a="__res_unit",unit="s"}`, `m{a="__res_unit",unit="s"}`, "")
	f(`m{__res_job="cart",__res_unit="s",route="/a"}`, `m{job="cart",route="/a",unit="s"}`, `m{route="/a"}`, "s")
	f(`m{__res_job="cart",job="cron"}`, `m{__res_job="cart",job="cron"}`, `m{job="cron"}`, "")
	f(`m{__res_="x",__res_1="y",__res_a=""}`, `m{__res_="x",__res_1="y",__res_a=""}`, `m`, "")

	full, err := ParseMetric(`m{__res_job="cart",` + manyLabels(MaxLabels) + "}")
	if err != nil {
		t.Fatal(err)
	}
	f(full, full, Metric("m{"+manyLabels(MaxLabels)+"}"), "")
}

func TestParseMetric_LimitsResourceLabels(t *testing.T) {
	var labels []Label
	for i := range MaxResourceLabels + 1 {
		labels = append(labels, Label{fmt.Sprint(ResourcePrefix, "r", i), "v"})
	}
	if _, err := NewMetric("m", labels[1:]...); err != nil {
		t.Errorf("NewMetric with %d resource labels: %v", MaxResourceLabels, err)
	}
	if _, err := NewMetric("m", labels...); errorReason(err) != ReasonTooMany {
		t.Errorf("NewMetric with %d resource labels = %v, want %s", len(labels), err, ReasonTooMany)
	}
}

func TestSelector_MatchResourceLabels(t *testing.T) {
	const (
		plain    = `m{route="/a"}`
		cart     = `m{__res_job="cart",route="/a"}`
		shadowed = `m{__res_job="cart",job="cron",route="/a"}`
		bare     = `m{__res_job="pay"}`
	)
	f := func(selector string, want ...Metric) {
		t.Helper()
		sel, err := ParseSelector(selector)
		got := slices.DeleteFunc([]Metric{plain, cart, shadowed, bare}, func(m Metric) bool { return !sel.Match(m) })
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s selects %s, %v, want %s", selector, got, err, want)
		}
	}
	f(`m{only}`, bare)
	f(`m{route="/a",only}`, plain, cart)
	f(`m{job="cart",route="/a",only}`, cart)
	f(`m{job="cron",route="/a",only}`, shadowed)
	f(`m{__res_job="",route="/a",only}`, plain)
	f(`m{job="cart",*}`, cart)
	f(`m{__res_job="cart",*}`, cart, shadowed)
	f(`m{job!="cart"}`, plain, shadowed, bare)
}

// checkSelectsItself checks that m, m.Short() and m.WithoutResource(), used as selectors, each
// select m.
func checkSelectsItself(t *testing.T, m Metric) {
	t.Helper()
	for _, text := range []Metric{m, m.Short(), m.WithoutResource()} {
		if sel, err := ParseSelector(string(text.Only())); err != nil || !sel.Match(m) {
			t.Fatalf("selector %s does not select %s (error: %v)", text, m, err)
		}
	}
}

// randomMetric returns a metric with a random subset of the label names. It uses few values, so
// that metrics often collide.
func randomMetric(t *testing.T, r *rand.Rand, names ...string) Metric {
	t.Helper()
	var labels []Label
	for _, name := range names {
		if r.IntN(2) == 0 {
			labels = append(labels, Label{name, []string{"", "x", "__res_a"}[r.IntN(3)]})
		}
	}
	m, err := NewMetric("m", labels...)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func TestMetric_ShortFormsSelectTheMetric(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 5000 {
		checkSelectsItself(t, randomMetric(t, r, "a", "b", "__res_a", "__res_b", "__res_c", "__res_", "__res_1", "__res___res_a"))
	}
}

// The check of a removal compares only the numbers of matches, which needs this.
func TestSelector_OnlyNeverSelectsMore(t *testing.T) {
	r := rand.New(rand.NewPCG(5, 6))
	for range 20000 {
		text, m := randomMetric(t, r, "a", "__res_a", "b"), randomMetric(t, r, "a", "b", "__res_a", "__res_b")
		open, _ := ParseSelector(string(text))
		single, _ := ParseSelector(string(text.Only()))
		if single.Match(m) && !open.Match(m) {
			t.Fatalf("%s selects %s, but %s does not", single, m, open)
		}
	}
}

func TestSelector_WithoutResourceLabelsSelectsByIdentity(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 5000 {
		text, m := randomMetric(t, r, "a", "b"), randomMetric(t, r, "a", "b")
		if sel, err := ParseSelector(string(text.Only())); err != nil || sel.Match(m) != (text == m) {
			t.Fatalf("%s selects %s: %v, %v, want %v", text, m, sel.Match(m), err, text == m)
		}
	}
}
