package storage

import (
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// findUnits sets s.units to the conflicting units that are merged within a group. It considers only
// metrics with values of the selected nodes in the covered span, so a change of unit is no longer
// reported once it has left the window.
func (s *search) findUnits(groups []resultGroup) error {
	for i := range groups {
		units, err := s.unitsOf(&groups[i])
		if err != nil {
			return err
		}
		if len(units) > 1 {
			s.units = append(s.units, units...)
		}
	}
	slices.Sort(s.units)
	s.units = slices.Compact(s.units)
	return nil
}

// unitsOf returns the units that a group merges. It reads nothing and returns nil unless
// its metrics state at least two.
func (s *search) unitsOf(g *resultGroup) (units []string, err error) {
	if len(g.targets) < 2 || s.covered.Empty() {
		return nil, nil
	}
	byUnit := make(map[string][]*queryTarget)
	for _, t := range g.targets {
		if t.representative.unit != "" {
			byUnit[t.representative.unit] = append(byUnit[t.representative.unit], t)
		}
	}
	if len(byUnit) < 2 {
		return nil, nil
	}
	probe := &search{view: s.view, ctx: s.ctx, query: s.query, readsFleetRows: s.readsFleetRows, group: g, coarsened: s.coarsened, coarse: s.coarse}
	probe.span = window.Span{From: s.firstWindowStart(), To: s.covered.To}
	probe.planCover()
	for unit, targets := range byUnit {
		if some, err := probe.hasValues(targets); err != nil {
			return nil, err
		} else if some {
			units = append(units, unit)
		}
	}
	return units, nil
}

// errFound ends a scan at its first row.
var errFound = errors.New("found")

// hasValues reports whether any target has a row of the selected nodes in the planned span.
func (s *search) hasValues(targets []*queryTarget) (bool, error) {
	visit := func(bucketSource) error { return errFound }
	if !s.readsFleetRows {
		g := s.newGatherer(s.group.nodes, func(int, gatheredRow) error { return errFound })
		g.skipSketches = true
		visit = g.gatherBucket
	}
	for _, s.queryTarget = range targets {
		if err := s.eachTargetSource(visit); errors.Is(err, errFound) {
			return true, nil
		} else if err != nil {
			return false, err
		}
	}
	return false, nil
}
