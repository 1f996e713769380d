package storage

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// nodeAbsence is what liveness says about a node that has no values in the window.
type nodeAbsence struct {
	live     bool     // a selected series was live in the window
	ended    bool     // a selected series of the window before has ended
	silent   bool     // one has stopped without an end
	services []string // of those that have stopped
}

// filterSilent returns those of the absent nodes that are silent without having ended. They
// ascend, and have values in before but none in the window. It reuses absent.
//
// A node is not silent if one of its selected series was reported in the window, or if another
// label set of the same name and service was live. Without liveness records, which begin with
// ClusterFormat2 and do not cover quarantined values, every absent node is silent.
func (s *search) filterSilent(absent []uint32, before window.Span) ([]uint32, error) {
	if len(absent) == 0 || s.query.Quarantined {
		return absent, nil
	}
	named := func(m *metric) bool { return m.family == s.selection.family && s.selection.visible.includes(m) }
	// A selected series may be live although its metric has no values near the window, so
	// the targets of the search are not enough.
	matches := make(map[*metric]bool)
	all := s.selection.indexed && len(s.selection.filters) == 0
	selected := func(m *metric) bool {
		if all {
			return named(m)
		}
		match, ok := matches[m]
		if !ok && named(m) {
			match = s.selection.matches(m)
			matches[m] = match
		}
		return match
	}
	base, services := s.cluster.Tiers.Base(), make(serviceCache)
	found := make([]nodeAbsence, len(absent))
	err := s.eachSeriesOf(absent, selected, func(i int, m *metric, spans []rows.LiveSpan) {
		a := &found[i]
		last, ok := lastSpanBefore(spans, s.covered.To)
		switch {
		case !ok || liveTime(last, base).To <= before.From:
			return
		case last.Reported && liveTime(last, base).Overlaps(s.covered):
			// Without reports, the rows already show that the series sent nothing.
			a.live = true
			return
		case last.Signal == rows.SignalEnd:
			a.ended = true
			return
		}
		a.silent = true
		if service := services.of(m); !slices.Contains(a.services, service) {
			a.services = append(a.services, service)
		}
	})
	if err != nil {
		return nil, err
	}
	if absent, found = dropAccountedFor(absent, found); all {
		return absent, nil // there are no other label sets
	}

	sibling := func(m *metric) bool { return named(m) && !selected(m) }
	err = s.eachSeriesOf(absent, sibling, func(i int, m *metric, spans []rows.LiveSpan) {
		a := &found[i]
		if last, ok := lastSpanBefore(spans, s.covered.To); ok && !a.live && liveTime(last, base).Overlaps(s.covered) {
			a.live = slices.Contains(a.services, services.of(m))
		}
	})
	absent, _ = dropAccountedFor(absent, found)
	return absent, err
}

// dropAccountedFor removes the nodes that were live or have ended from both lists.
func dropAccountedFor(nodes []uint32, found []nodeAbsence) ([]uint32, []nodeAbsence) {
	n := 0
	for i, a := range found {
		if !a.live && (a.silent || !a.ended) {
			nodes[n], found[n] = nodes[i], a
			n++
		}
	}
	return nodes[:n], found[:n]
}

// lastSpanBefore returns the last span that begins before t.
func lastSpanBefore(spans []rows.LiveSpan, t int64) (rows.LiveSpan, bool) {
	for _, s := range slices.Backward(spans) {
		if s.First < t {
			return s, true
		}
	}
	return rows.LiveSpan{}, false
}

// eachSeriesOf calls fn with the spans of every series of a wanted metric and of nodes[i].
// The nodes ascend.
func (s *search) eachSeriesOf(nodes []uint32, want func(*metric) bool, fn func(i int, m *metric, spans []rows.LiveSpan)) error {
	if len(nodes) == 0 {
		return nil
	}
	groups := make([]uint32, len(nodes))
	for i, n := range nodes {
		groups[i] = n / rows.GroupSize
	}
	return s.eachLiveness(s.ctx, slices.Compact(groups), newNodeSet(nodes), want, func(k rows.LivenessKey, row *rows.LivenessRow) {
		i, _ := slices.BinarySearch(nodes, k.Group*rows.GroupSize)
		for ; i < len(nodes) && nodes[i]/rows.GroupSize == k.Group; i++ {
			if slot := nodes[i] % rows.GroupSize; row.Present&(1<<slot) != 0 {
				fn(i, s.metrics[k.Metric], row.Series[slot].Spans)
			}
		}
	})
}

// serviceCache holds the services of metrics, whose labels are slow to parse.
type serviceCache map[*metric]string

// of returns the resource label job of m, or else its ordinary label job, or else "".
func (c serviceCache) of(m *metric) string {
	service, ok := c[m]
	if ok || !strings.Contains(m.name, "job=") {
		return service
	}
	for _, l := range window.Metric(m.name).Labels() {
		if l.Name == window.ResourcePrefix+"job" || l.Name == "job" && service == "" {
			service = l.Value
		}
	}
	c[m] = service
	return service
}
