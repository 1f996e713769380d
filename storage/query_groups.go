package storage

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// group is the metrics that share the labels of a result.
type group struct {
	labels  []window.Label // empty where the question does not group
	targets []*target      // by number
	nodes   []uint32       // the chosen ones, ascending; none for the fleet
	points  int            // of one node; only a streamed answer knows it
}

// groups puts the chosen metrics into groups, sorted by the values of their
// labels.
func (s *search) groups() ([]group, error) {
	byValues := make(map[string]*group)
	var order []*group
	counted := 0
	for _, m := range s.chosen.metrics {
		t, err := s.view.target(m)
		if err != nil {
			return nil, err
		}
		if !s.counted(m, &t.row) {
			continue // all of it was deleted, or it was named after this view
		}
		counted++
		s.coarsened = together(s.coarsened, t.row.Coarsened)
		if s.query.Span.IsAll() && t.endsBefore(s.shown.oldestKept(s.fleet)) {
			continue // or the span of the answer would depend on the extent in memory
		}
		var labels []window.Label
		if len(s.query.GroupBy) > 0 {
			labels = window.Metric(m.name).Group(s.query.GroupBy)
		}
		key := valuesOf(labels)
		g := byValues[key]
		if g == nil {
			if len(order) == window.MaxGroups {
				return nil, tooMuch("group_by", window.MaxGroups, "groups")
			}
			g = &group{labels: labels}
			byValues[key], order = g, append(order, g)
		}
		g.targets = append(g.targets, t)
		if err := s.tick(); err != nil {
			return nil, err
		}
	}
	if counted == 0 {
		if err := s.known(); err != nil {
			return nil, err
		}
	}
	if len(order) == 0 && len(s.query.GroupBy) == 0 {
		return []group{{}}, nil // nothing, which is an answer too
	}
	slices.SortFunc(order, func(a, b *group) int { return strings.Compare(valuesOf(a.labels), valuesOf(b.labels)) })
	groups := make([]group, len(order))
	for i, g := range order {
		groups[i] = *g
		if err := s.chooseNodes(&groups[i]); err != nil {
			return nil, err
		}
	}
	return groups, nil
}

// valuesOf joins the values of labels so that the texts sort as the values do:
// no value holds a NUL.
func valuesOf(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(l.Value)
		b.WriteByte(0)
	}
	return b.String()
}

// endsBefore reports whether all values in the view are older than a time.
func (t *target) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && cellsBefore(t.cells, at) == len(t.cells)
}

// known returns window.ErrUnknownMetric when no candidate of the selection has a value,
// at any time.
func (s *search) known() error {
	sel := s.chosen.sel
	for _, m := range s.chosen.candidates {
		row, err := s.fileRow(m)
		if err != nil || s.counted(m, &row) {
			return err
		}
	}
	if s.quarantines(everything) > 0 {
		return fmt.Errorf("%q: nothing is left of it beside what is quarantined: %w", sel, window.ErrUnknownMetric)
	}
	return unknown(sel.String(), s.query.Quarantined)
}
