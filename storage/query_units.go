package storage

import (
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// findConflictingUnits detects groups that merge metrics of different units, and stores those units
// in s.conflictingUnits. A metric counts only if the selected nodes have values of it in the
// query's window. So an old unit is no longer reported once its values have left the window.
func (s *queryExecution) findConflictingUnits(groups []resultGroup) error {
	for i := range groups {
		units, err := s.unitsOf(&groups[i])
		if err != nil {
			return err
		}
		if len(units) > 1 {
			s.conflictingUnits = append(s.conflictingUnits, units...)
		}
	}
	slices.Sort(s.conflictingUnits)
	s.conflictingUnits = slices.Compact(s.conflictingUnits)
	return nil
}

// unitsOf returns the units of those metrics of a group that have values in the window. It reads
// nothing and returns nil unless the metrics declare at least two different units.
func (s *queryExecution) unitsOf(g *resultGroup) (units []string, err error) {
	if len(g.metrics) < 2 || s.alignedWindow.Empty() {
		return nil, nil
	}
	byUnit := make(map[string][]*metricSnapshot)
	for _, t := range g.metrics {
		if t.metricForResultLabels.unit != "" {
			byUnit[t.metricForResultLabels.unit] = append(byUnit[t.metricForResultLabels.unit], t)
		}
	}
	if len(byUnit) < 2 {
		return nil, nil
	}
	probe := &queryExecution{view: s.view, ctx: s.ctx, query: s.query, readsFleetRows: s.readsFleetRows, currentResultGroup: g, lowResolutionSpans: s.lowResolutionSpans, coarseSpans: s.coarseSpans}
	probe.span = window.Span{From: s.firstWindowStart(), To: s.alignedWindow.To}
	probe.planCover()
	for unit, targets := range byUnit {
		if some, err := probe.anyMetricHasRows(targets); err != nil {
			return nil, err
		} else if some {
			units = append(units, unit)
		}
	}
	return units, nil
}

// errFound ends a scan at its first row.
var errFound = errors.New("found")

// anyMetricHasRows reports whether any of the metrics or totals has a row of the selected nodes in
// the buckets of s.cover.
func (s *queryExecution) anyMetricHasRows(targets []*metricSnapshot) (bool, error) {
	visit := func(bucketRows) error { return errFound }
	if !s.readsFleetRows {
		g := s.newNodeRowReader(s.currentResultGroup.selectedNodes, func(int, bufferedRow) error { return errFound })
		g.skipSketches = true
		visit = g.readBucket
	}
	for _, s.metricSnapshot = range targets {
		if err := s.eachBucketOfCurrentMetric(visit); errors.Is(err, errFound) {
			return true, nil
		} else if err != nil {
			return false, err
		}
	}
	return false, nil
}
