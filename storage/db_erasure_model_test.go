package storage

import (
	"maps"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// erase often deletes a label set or a node first, and then runs a sweep with other events between its scan and its
// entries. The model forgets only the live spans of the erased names, so any lost value shows in a later check.
func (m *tierMachine) erase() {
	if m.format < ClusterFormat10 {
		return
	}
	if len(m.facts) > 0 && rapid.IntRange(0, 3).Draw(m.t, "delete first") < 3 {
		f := rapid.SampledFrom(m.facts).Draw(m.t, "fact")
		text := strings.TrimPrefix(f.metric, rows.ShadowMark)
		m.applyDelete(rapid.SampledFrom([]Deletion{
			{Metric: text, Span: allTime},
			{Metric: text, Span: allTime},
			{Metric: window.Metric(text).Name() + "{*}", Span: allTime},
			{Metric: window.Metric(text).Name() + "{*}", Nodes: []string{f.node}, Span: allTime},
		}).Draw(m.t, "deletion"), false)
	}

	isQuiet := rapid.Bool().Draw(m.t, "quiet sweep")
	events := []func(){m.ingest, m.report, m.tick, m.flushAlone, m.archiveAlone, func() { m.remove(false) }, func() { m.quarantine(false) }}
	m.db.maxErasedNames = rapid.SampledFrom([]int{erasure.MaxNames, 3}).Draw(m.t, "names per entry")
	_, err := m.db.EraseUnusedNames(ctx, nil, func(choose func() erasure.Names) (Status, error) {
		for i := 0; !isQuiet && i < 2; i++ {
			rapid.SampledFrom(events).Draw(m.t, "event")()
		}
		m.appendErase(choose())
		return Applied, nil
	})
	if err != nil {
		m.t.Fatalf("EraseUnusedNames: %v", err)
	}

	if isQuiet {
		m.checkNoUnusedName()
	}
	m.verify()
	m.query()
}

func (m *tierMachine) metricNames() []string {
	return m.allNames(func(v *view) (uint32, func(uint32) string) { return v.snapshotState.metricCount, v.describeMetric })
}

func (m *tierMachine) nodeIDs() []string {
	return m.allNames(func(v *view) (uint32, func(uint32) string) { return v.nodes.Len(), v.nodes.ID })
}

func (m *tierMachine) appendErase(names erasure.Names) {
	metrics, nodes := m.metricNames(), m.nodeIDs()
	for _, n := range names.Metrics {
		delete(m.coarsened, metrics[n])
		maps.DeleteFunc(m.signals, func(s seriesName, _ []signalAt) bool { return s.metric == metrics[n] })
	}
	for _, n := range names.Nodes {
		maps.DeleteFunc(m.signals, func(s seriesName, _ []signalAt) bool { return s.node == nodes[n] })
	}
	m.append(&Entry{Kind: KindErase, WriterTerm: 1, Erased: names}, 0)
}

// checkNoUnusedName expects values, live spans or an active quarantine for each name that is left.
func (m *tierMachine) checkNoUnusedName() {
	if list, _ := m.db.Rulings(); quarantineRuleList(list).countActive() > 0 {
		return
	}

	isUsed := make(map[string]bool)
	for _, f := range m.facts {
		isUsed[strings.TrimPrefix(f.metric, rows.ShadowMark)], isUsed["node "+f.node] = true, true
	}
	for s, signals := range m.signals {
		if len(signals) > 0 {
			isUsed[s.metric], isUsed["node "+s.node] = true, true
		}
	}

	unused := slices.DeleteFunc(m.metricNames(), func(name string) bool {
		return rows.IsPlaceholder(name) || isUsed[strings.TrimPrefix(name, rows.ShadowMark)]
	})
	unused = append(unused, slices.DeleteFunc(m.nodeIDs(), func(id string) bool { return isNodePlaceholder(id) || isUsed["node "+id] })...)
	if len(unused) > 0 {
		m.t.Fatalf("the sweep has left the unused names %q", unused)
	}
}
