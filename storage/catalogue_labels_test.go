package storage

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestLabelIndex_SelectsWhatTheSelectorMatches(t *testing.T) {
	genName := rapid.SampledFrom([]string{"a", "b", "__res_a", "__res_c"})
	rapid.Check(t, func(t *rapid.T) {
		db := &DB{names: newCatalogue()}
		for range rapid.IntRange(minIndexed, 150).Draw(t, "metrics") {
			var labels []window.Label
			for _, name := range rapid.SliceOfDistinct(genName, rapid.ID).Draw(t, "labels") {
				labels = append(labels, window.Label{Name: name, Value: rapid.SampledFrom([]string{"", "1", "2", `"`}).Draw(t, "value")})
			}
			m, err := window.NewMetric("m", labels...)
			if err != nil {
				t.Fatal(err)
			}
			db.names.metric(string(m))
		}
		var conditions []string
		for range rapid.IntRange(0, 3).Draw(t, "conditions") {
			conditions = append(conditions, fmt.Sprintf("%s%s%q,", rapid.OneOf(genName, rapid.Just("c"), rapid.Just("d")).Draw(t, "label"),
				rapid.SampledFrom([]string{"=", "!=", "=~", "!~"}).Draw(t, "operator"),
				rapid.SampledFrom([]string{"", "1", "3", `"`, ".*", ".+", "1|2", "1|"}).Draw(t, "operand")))
		}
		sel, err := window.ParseSelector("m{" + strings.Join(conditions, "") + "*}")
		if err != nil {
			t.Fatal(err)
		}
		v := &view{db: db, chosen: &selection{sel: sel, open: true}}
		if v.chosen.lookUp(db.names); v.chosen.indexed {
			if v.chosen.filters, err = db.labelFilters(ctx, v.chosen.family, sel); err != nil {
				t.Fatal(err)
			}
		}
		want := slices.DeleteFunc(slices.Clone(db.names.metrics), func(m *metric) bool { return !sel.Match(m.text()) })
		if got := v.matching(); !slices.Equal(got, want) {
			t.Fatalf("%s selects %d metrics, want %d", sel, len(got), len(want))
		}
	})
}
