package storage

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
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

// Each metric is found exactly once, whether it is resident, archived, or recalled but not yet flushed.
func TestLabelIndex_AgreesWithSelector(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
		defer func() { _ = db.Kill() }()

		metrics := rapid.SliceOfNDistinct(genLabelledMetric, 1, 100, rapid.ID).Draw(rt, "metrics")
		for _, m := range metrics {
			db.values(string(m), "a", db.now)
		}
		mustFlush(t, db.DB)
		mustArchive(rt, db.DB, func() bool { return rapid.Bool().Draw(rt, "archived") })
		db.values(string(rapid.SampledFrom(metrics).Draw(rt, "recalled")), "a", db.now)

		for range 10 {
			sel := drawSelector(rt, metrics)
			want := slices.DeleteFunc(slices.Clone(metrics), func(m window.Metric) bool { return !sel.Match(m) })
			var got []window.Metric
			err := db.readCatalogue(ctx, func(v *view) error {
				return v.eachOfSelector(ctx, sel, forEachMetric(func(m *metric) error {
					got = append(got, m.nameWithLabels())
					return nil
				}), "")
			})

			slices.Sort(got)
			slices.Sort(want)
			if err != nil || !slices.Equal(got, want) {
				rt.Fatalf("%s selects %q, %v, want %q", sel, got, err, want)
			}
		}
	})
}

// drawSelector draws an open selector, or one that names a single metric.
func drawSelector(t *rapid.T, metrics []window.Metric) window.Selector {
	if rapid.Bool().Draw(t, "closed") {
		m := rapid.OneOf(genLabelledMetric, rapid.SampledFrom(metrics)).Draw(t, "metric")
		return parseSelector(rapid.SampledFrom([]window.Metric{m, m.WithoutResource()}).Draw(t, "text"))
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
	return sel
}

// Totals get their metrics from the label index, or one by one as the metrics arrive.
func TestTotals_TrackVaryingLabels(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCatalogue()
		for count := rapid.Uint32Range(1, 2*minMetricsForLabelIndex).Draw(t, "metrics"); c.metricCount < count; {
			c.ensureMetric(string(genLabelledMetric.Draw(t, "metric")))
		}
		f := c.family("m")
		g := c.newTotalSet(f, totalSetKey{label: rapid.SampledFrom([]string{"", "a", "c", "a c"}).Draw(t, "labels")})
		draft, all := newTotalsDraft(g.totalSetKey), new(rows.NodeSet)
		for position := range c.metricCount {
			all.Add(position)
		}
		if err := draft.add(c, &residentSets{c, f.list.metrics, f.list, f.list.labels}, all); err != nil {
			t.Fatal(err)
		}

		c.switchOnTotals(g, draft)
		for _, m := range rapid.SliceOfN(genLabelledMetric, 0, 5).Draw(t, "later") {
			c.ensureMetric(string(m))
		}
		for _, label := range []string{"a", "b", "c", "__res_a", "__res_c"} {
			values := make(map[*total]map[string]bool)
			for _, m := range f.list.metrics {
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
