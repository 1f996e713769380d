package storage

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The state machine knows only the resident metrics and nodes. Before it applies an entry, Apply recalls
// the archived ones that the entry concerns. It reads the file for that without holding a lock. The next
// flush moves their records out of the archive.

// absentNames holds the names in a log entry that are not resident. Most of them are new.
type absentNames struct {
	metrics, nodes map[string]bool
	layouts        []MarkKey
}

func (a *absentNames) isEmpty() bool { return len(a.metrics)+len(a.nodes)+len(a.layouts) == 0 }

// involvesRemoval reports whether an entry begins a delete, quarantine or release, or may advance an
// unfinished one.
func involvesRemoval(e *Entry, unfinished unfinishedRemovalList) bool {
	return removalOf(e) != nil || slices.ContainsFunc(unfinished, func(u unfinishedRemoval) bool {
		return e.Kind == KindRemovalStep || len(metricsWrittenBy(e, u.name())) > 0
	})
}

// findNeedsOfEntry finds the needs of any entry, given its names that are not resident.
func (f needsFinder) findNeedsOfEntry(e *Entry, absent absentNames) error {
	switch {
	case removalOf(e) != nil:
		return findNeedsOfRemoval(context.Background(), f, e)
	case e.Kind == KindRemovalStep && e.RemovalStep != nil:
		return f.findNeedsOfStep(e.RemovalStep)
	}
	return cmp.Or(f.findNames(absent), f.findNeedsOfWrite(e))
}

// findAbsentNames looks up the names in the values, reports and marks of an entry. DB.mu is held.
func (sm *stateMachine) findAbsentNames(e *Entry) absentNames {
	f := absentNameFinder{stateMachine: sm}
	for i := range e.Batches {
		f.addDeltas(e.Batches[i].Deltas)
		for _, s := range e.Batches[i].Sums {
			f.addMetric(s.Metric)
		}
	}

	for i := range e.Marked {
		f.addDeltas(e.Marked[i].Deltas)
		for _, r := range e.Marked[i].Reports {
			f.addMetric(r.Metric)
			f.addNode(r.Node)
		}

		for _, m := range e.Marked[i].Marks {
			if !layout.IsKey(m.Key) {
				continue
			}
			if hash, _ := sm.marks.Find(m.Key, 0); hash == 0 {
				f.absent.layouts = append(f.absent.layouts, m.Key)
			}
		}
	}
	return f.absent
}

type absentNameFinder struct {
	*stateMachine
	absent               absentNames
	lastMetric, lastNode string // consecutive deltas usually share one of them
}

func (f *absentNameFinder) addDeltas(deltas []Delta) {
	for i := range deltas {
		f.addMetric(deltas[i].Metric)
		f.addNode(deltas[i].Node)
	}
}

func (f *absentNameFinder) addMetric(name string) {
	if name == f.lastMetric {
		return
	}
	f.lastMetric = name

	if f.catalogue.metricsByName[name] == nil {
		f.absent.metrics = addKey(f.absent.metrics, name)
	}

	if !f.appliedState.quarantineRules.concernName(window.Metric(name).Name()) {
		return
	}
	if shadow := rows.ShadowMark + name; f.catalogue.metricsByName[shadow] == nil {
		f.absent.metrics = addKey(f.absent.metrics, shadow)
	}
}

func (f *absentNameFinder) addNode(id string) {
	if id == f.lastNode {
		return
	}
	f.lastNode = id

	if _, ok := f.catalogue.nodeNumber(id); !ok {
		f.absent.nodes = addKey(f.absent.nodes, id)
	}
}

func addKey(set map[string]bool, key string) map[string]bool {
	if set == nil {
		set = make(map[string]bool)
	}
	set[key] = true
	return set
}

// needsFinder reads the needs of an entry from a view.
type needsFinder struct {
	*view
	needs *entryNeeds
}

func newNeedsFinder(v *view, needs *entryNeeds) needsFinder {
	needs.metrics = make(map[uint32]*metric)
	needs.nodeGroups = make(map[uint32]*nodeGroup)
	needs.livenessRows = make(map[uint32][]nodesOfGroup)
	needs.reachedByCommand = make(map[uint64][]uint32)
	return needsFinder{v, needs}
}

func (f needsFinder) findNames(absent absentNames) error {
	for name := range absent.metrics {
		m, err := f.findMetric(name)
		if err != nil {
			return err
		}
		f.addMetric(m)
	}

	for _, key := range absent.layouts {
		m, err := findArchivedLayout(f.archive, key)
		if err != nil {
			return err
		}
		f.addMetric(m)
	}

	numbers, err := f.lookUpNodes(slices.Collect(maps.Keys(absent.nodes))...)
	for _, n := range numbers {
		err = cmp.Or(err, f.addNodeGroup(n/rows.GroupSize))
	}
	return err
}

// addMetric adds a metric to the needs, unless it is nil or resident.
func (f needsFinder) addMetric(m *metric) {
	if m != nil && f.catalogue.residentByNumber(f.residents, m.number) == nil {
		f.needs.metrics[m.number] = m
	}
}

// addNodeGroup adds a group to the needs, unless it is resident.
func (f needsFinder) addNodeGroup(number uint32) (err error) {
	if f.needs.nodeGroups[number] != nil || f.catalogue.residentNodeIDs(f.residents, number) != nil {
		return nil
	}

	g := new(nodeGroup)
	if g.ids, err = f.nodes.idsOfGroup(number); err == nil {
		g.bounds, err = f.archive.NodeBounds(number)
	}
	f.needs.nodeGroups[number] = g
	return err
}
