package storage

import (
	"fmt"
	"slices"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// mustArchive archives those metrics and node groups for which choose returns true, however recent their
// data is. It skips those that no pass may archive.
func mustArchive(t failer, db *DB, choose func() bool) {
	t.Helper()
	if err := db.lockWriter(ctx); err != nil {
		t.Fatal(err)
	}
	defer db.unlockWriter()

	c, p := db.catalogue, new(archivePass)
	format, pending := db.flusher.cluster.Format, metricsOfRemovals(db.flushedState.pendingRemovals)
	if format < ClusterFormat7 || pending.Count > 0 && format < ClusterFormat9 {
		return
	}

	mayLeave := func(m *metric) bool {
		return !pending.Has(m.number) && (!m.hasLowResolutionSpans || format.archivesLowResolution())
	}
	for n := range c.metricCount {
		if m := c.metricsByNumber[n]; m != nil && m.lastUsedHead < db.currentHead.sequenceNumber && mayLeave(m) && choose() {
			p.metrics = append(p.metrics, m)
		}
	}
	for n, g := range c.nodeGroups {
		if g != nil && len(g.ids) == rows.GroupSize && g.lastUsedHead < db.currentHead.sequenceNumber && choose() {
			p.nodeGroups = append(p.nodeGroups, uint32(n))
		}
	}

	p.copyFrom(c)
	if ok, err := db.runArchivePass(p); !ok {
		t.Fatal("archive: ", err, db.Health())
	}
}

func always() bool { return true }

// archive archives any metrics and nodes, sometimes while entries use them again.
func (m *tierMachine) archive() {
	m.flush()
	if rapid.IntRange(0, 2).Draw(m.t, "busy") == 0 {
		m.db.testHookBeforeCommit = func() {
			m.ingest()
			m.report()
			if rapid.Bool().Draw(m.t, "delete") {
				m.remove(false)
			}
		}
	}

	mustArchive(m.t, m.db, func() bool { return rapid.IntRange(0, 3).Draw(m.t, "archived") < 3 })
	m.db.testHookBeforeCommit = nil
	m.query()
}

// addCrowd adds so many nodes that the earlier ones fill a group, and so can be archived.
func (m *tierMachine) addCrowd() {
	if m.format < ClusterFormat7 || m.db.catalogue.nodeCount > 2*rows.GroupSize {
		return
	}

	metric, at := m.genMetric.Draw(m.t, "metric"), window.TenSeconds.Floor(m.clockMs/1000)
	var list []SeriesReport
	for i := range rows.GroupSize {
		list = append(list, SeriesReport{Metric: metric, Node: fmt.Sprint("crowd-", m.index, "-", i), At: at})
	}

	m.append(&Entry{Kind: KindMarked, Marked: []Marked{{Reports: list}}}, 0)
	for _, r := range list {
		m.signal(r.Metric, r.Node, signalAt{at, rows.SignalReport})
	}
}

// hasMetric reports whether the catalogue has a metric, or gets it from a release before the next write to
// it. It does not use the table of hashes.
func (m *tierMachine) hasMetric(name string) bool {
	names := m.allNames(func(v *view) (uint32, func(uint32) string) { return v.snapshotState.metricCount, v.describeMetric })
	shadow := slices.Index(names, rows.ShadowMark+name)
	return slices.Contains(names, name) || slices.ContainsFunc(m.db.appliedState.unfinishedRemovals, func(u unfinishedRemoval) bool {
		return u.kind == removalRelease && shadow >= 0 && u.awaits(uint32(shadow)) && parseSelector(window.Metric(u.Metric)).Match(window.Metric(name))
	})
}

// hasNode is hasMetric for a node.
func (m *tierMachine) hasNode(id string) bool {
	return slices.Contains(m.allNames(func(v *view) (uint32, func(uint32) string) { return v.nodes.Len(), v.nodes.ID }), id)
}

func (m *tierMachine) allNames(table func(*view) (count uint32, nameOf func(uint32) string)) (names []string) {
	err := m.db.readCatalogue(ctx, func(v *view) error {
		count, nameOf := table(v)
		for n := range count {
			names = append(names, nameOf(n))
		}
		return nil
	})
	if err != nil {
		m.t.Fatal(err)
	}
	return names
}
