package storage

import (
	"context"
	"strings"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// In a tierModel, quarantined deltas belong to another metric, whose name begins with
// rows.ShadowMark. The model never drops a rule: the last rule that matches a value decides.

// isQuarantined reports whether an arriving value is quarantined.
func (m *tierModel) isQuarantined(f modelDelta) (aside bool) {
	for _, q := range m.rules {
		nodes, err := window.CompileNodes(q.Nodes)
		if err != nil {
			panic(err)
		}
		if m.affects(q.Metric, f.metric) && q.Span.Contains(f.start) && nodes.Match(f.node) {
			aside = !q.Release
		}
	}
	return aside
}

// selects reports whether a query selects a metric, which may hold quarantined values.
func selects(sel window.Selector, q window.Query, metric string) bool {
	name, shadow := strings.CutPrefix(metric, rows.ShadowMark)
	return shadow == q.Quarantined && sel.Match(window.Metric(name))
}

// quarantine applies a random quarantine or release.
func (m *tierMachine) quarantine(mayWait bool) {
	q := Quarantine{Deletion: m.drawDeletion(), Release: rapid.Bool().Draw(m.t, "release")}
	from, into := "", rows.ShadowMark
	if q.Release {
		from, into = into, from
	}
	m.applyRemoval(&Entry{Kind: KindQuarantine, Quarantine: &q}, &q.Deletion, false, mayWait, func(span window.Span) Removed {
		m.rules = append(m.rules, q)
		return m.removeFromVariants(q.Deletion, span, from, &into)
	})
}

// checkQuarantines checks that a result reports a quarantine if one hides values that the query
// selects.
func (m *tierMachine) checkQuarantines(q window.Query, got *window.Answer) {
	other := q
	other.Quarantined = true
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		panic(err)
	}
	nodes, err := window.CompileNodes(q.Nodes)
	if err != nil {
		panic(err)
	}
	left := false
	for _, f := range m.facts {
		if selects(sel, other, f.metric) && nodes.Match(f.node) && (q.Span.IsAll() || got.Span.Contains(f.start)) {
			f.metric = strings.TrimPrefix(f.metric, rows.ShadowMark)
			left = left || m.isQuarantined(f)
		}
	}
	if left && !q.Quarantined && got.Quarantines == 0 || q.Quarantined && got.Quarantines > 0 || len(m.rules) == 0 && got.Quarantines > 0 {
		m.t.Fatalf("Query(%+v): %d quarantines, but values are left out: %v", q, got.Quarantines, left)
	}
	got.Quarantines = 0
}

// eachCounters calls check for the counters of every metric and series, including
// quarantined and expired ones.
func (m *tierMachine) eachCounters(check func(id, metric string, count, buckets uint64, span window.Span)) {
	v, err := m.db.openView(ctx, nil)
	if err != nil {
		m.t.Fatalf("begin: %v", err)
	}
	defer v.close()
	base := m.tiers.Base()
	for n := range v.snapshotState.metricCount {
		w, err := v.metricByNumber(n)
		if err != nil {
			m.t.Fatal(err)
		}

		row, err := v.metricRow(w)
		series, err2 := v.seriesCounters(context.Background(), w)
		if err != nil || err2 != nil || int(row.Nodes) != len(series) {
			m.t.Fatalf("%s: %v, %v, %d series of %d nodes", w.name, err, err2, len(series), row.Nodes)
		}
		if row.Count > 0 {
			check(w.name, w.name, row.Count, row.Buckets, row.Span(base))
		}
		for _, c := range series {
			check(w.name+"/"+v.nodes.ID(c.node), w.name, c.Count, c.Buckets, c.Span(base))
		}
	}
}
