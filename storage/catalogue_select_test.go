package storage

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

var (
	genLabelName      = rapid.SampledFrom([]string{"a", "b", "__res_a", "__res_c"})
	genLabelledMetric = rapid.Custom(func(t *rapid.T) window.Metric {
		var labels []window.Label
		for _, name := range rapid.SliceOfDistinct(genLabelName, rapid.ID).Draw(t, "labels") {
			labels = append(labels, window.Label{Name: name, Value: rapid.SampledFrom([]string{"", "1", "2", `"`}).Draw(t, "value")})
		}
		m, err := window.NewMetric("m", labels...)
		if err != nil {
			t.Fatal(err)
		}
		return m
	})
)

func TestLabelIndex_AgreesWithSelector(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCatalogue()
		for _, m := range rapid.SliceOfN(genLabelledMetric, minMetricsForLabelIndex, 150).Draw(t, "metrics") {
			c.ensureMetric(string(m))
		}
		var conditions []string
		for range rapid.IntRange(0, 3).Draw(t, "conditions") {
			conditions = append(conditions, fmt.Sprintf("%s%s%q,", rapid.OneOf(genLabelName, rapid.Just("c"), rapid.Just("d")).Draw(t, "label"),
				rapid.SampledFrom([]string{"=", "!=", "=~", "!~"}).Draw(t, "operator"),
				rapid.SampledFrom([]string{"", "1", "3", `"`, ".*", ".+", "1|2", "1|"}).Draw(t, "operand")))
		}
		sel, err := window.ParseSelector("m{" + strings.Join(conditions, "") + "*}")
		if err != nil {
			t.Fatal(err)
		}
		v := &view{catalogue: c, selection: &metricSelection{selector: sel, allowsExtraLabels: true}}
		c.findCandidates(v.selection)
		if v.selection.usesLabelIndex {
			if v.selection.filters, err = c.buildLabelFilters(ctx, v.selection.family, v.selection.conditions()); err != nil {
				t.Fatal(err)
			}
		}
		want := slices.DeleteFunc(slices.Clone(c.metrics), func(m *metric) bool { return !sel.Match(m.nameWithLabels()) })
		if got := v.matchingMetrics(allTime); !slices.Equal(got, want) {
			t.Fatalf("%s selects %d metrics, want %d", sel, len(got), len(want))
		}
	})
}

// Totals get their metrics from the label index, or one by one as the metrics arrive.
func TestTotals_TrackVaryingLabels(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCatalogue()
		for len(c.metrics) < minMetricsForLabelIndex {
			c.ensureMetric(string(genLabelledMetric.Draw(t, "metric")))
		}
		f := c.metrics[0].family
		g := c.newTotalSet(f, totalSetKey{label: rapid.SampledFrom([]string{"", "a", "c", "a c"}).Draw(t, "labels")})
		c.switchOnTotals(g)
		for _, m := range rapid.SliceOfN(genLabelledMetric, 0, 5).Draw(t, "later") {
			c.ensureMetric(string(m))
		}
		for _, label := range []string{"a", "b", "c", "__res_a", "__res_c"} {
			values := make(map[*total]map[string]bool)
			for _, m := range c.metrics {
				of := m.nameWithLabels().Group(append([]string{label}, g.labelNames()...))
				want := joinLabelValues(of, g.labelNames())
				if len(m.containingTotals) != 1 || m.containingTotals[0].labelValue != want {
					t.Fatalf("%s is in %d totals, want in that of %q", m.name, len(m.containingTotals), want)
				}
				if values[m.containingTotals[0]] == nil {
					values[m.containingTotals[0]] = make(map[string]bool)
				}
				values[m.containingTotals[0]][of[0].Value] = true
			}
			for total, set := range values {
				if total.varies(label) != (len(set) > 1) {
					t.Fatalf("%s: %s varies: %v, with the values %v", total.name, label, total.varies(label), set)
				}
			}
		}
	})
}
