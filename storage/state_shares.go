package storage

import (
	"iter"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// shareIndex implements share.Index.
type shareIndex struct {
	mu      *sync.RWMutex // DB.mu
	machine *stateMachine
}

func (s shareIndex) Sizes(k share.Kind, name string, source share.Source) share.Sizes {
	s.mu.RLock()
	defer s.mu.RUnlock()

	x := &s.machine.catalogue.recentSeries
	if k == share.Streams {
		sizes := s.machine.marks.Sizes(name, source.Sender)
		if s.machine.marks.HasUnnamedStreams() {
			// A new leader does not know the names yet. Each external series has at least one stream.
			sizes = sizes.Max(x.shares.Sizes(share.OpenSeries, name))
		}
		return sizes
	}

	sizes := x.shares.Sizes(k, name)
	if node, ok := s.machine.catalogue.nodeNumber(source.Node); ok {
		sizes.Source = x.openSeriesCounts.ofNode(node)
	}
	return sizes
}

// liveCounts returns the live items of a name, apart from its streams.
func (s shareIndex) liveCounts(name string) usage.Counts {
	s.mu.RLock()
	defer s.mu.RUnlock()

	tree := &s.machine.catalogue.recentSeries.shares
	id := tree.Find(name)
	return usage.Counts{
		LiveLabelSets: tree.Size(share.LiveMetrics, id),
		LiveSeries:    tree.Size(share.LiveSeries, id),
		OwnNodes:      tree.Size(share.LiveNodes, id),
	}
}

func (s shareIndex) Largest(k share.Kind) share.Largest {
	s.mu.RLock()
	if k != share.Streams {
		defer s.mu.RUnlock()
		return s.machine.catalogue.recentSeries.shares.Largest(k)
	}

	table, clockMs := s.machine.marks, s.machine.appliedState.clockMs
	s.mu.RUnlock()
	return table.Largest(s.mu.RLocker(), clockMs)
}

func (s shareIndex) NameStreams(namesByKey iter.Seq2[MarkKey, string]) {
	if !s.hasUnnamedStream(namesByKey) {
		return // the usual case needs no exclusive lock
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	for key, name := range namesByKey {
		s.machine.marks.NameStream(key, name)
	}
}

func (s shareIndex) hasUnnamedStream(namesByKey iter.Seq2[MarkKey, string]) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()

	if !s.machine.marks.HasUnnamedStreams() {
		return false
	}
	for key := range namesByKey {
		if s.machine.marks.IsUnnamedStream(key) {
			return true
		}
	}
	return false
}

func (s shareIndex) OpenMetrics(match func(name string) bool) []window.Metric {
	s.mu.RLock()
	defer s.mu.RUnlock()

	var found []window.Metric
	for name, list := range s.machine.catalogue.listsByName {
		if list.recentlyWritten.Count == 0 || !match(name) {
			continue
		}

		for _, position := range list.recentlyWritten.AppendTo(nil) {
			if m := list.metrics[position]; m.recentSeries.openSeriesCount > 0 {
				found = append(found, window.Metric(m.name))
			}
		}
	}
	return found
}

func (s shareIndex) OpenSeries(metric window.Metric, limit int) []share.Series {
	s.mu.RLock()
	defer s.mu.RUnlock()

	m := s.machine.catalogue.metricsByName[string(metric)]
	if m == nil {
		return nil
	}

	var found []share.Series
	for _, g := range m.recentSeries.seriesByNodeGroup {
		ids := s.machine.catalogue.groupOf(g.number * rows.GroupSize).ids
		for slot := range rows.SetBits(g.nodeMask) {
			if len(found) == limit {
				return found
			}
			if series := &g.series[g.indexOfNode(uint32(slot))]; series.hasNotEnded() {
				found = append(found, share.Series{Node: ids[slot], Last: series.Last})
			}
		}
	}
	return found
}
