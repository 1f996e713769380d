package promql

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/match"
	"github.com/distributed-median-tracker/dmt/internal/promql/coverage"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file adds warnings and infos about values that are missing from a result.

const (
	// missingAfterSeconds is the minimum time without values after which a node is reported as
	// missing. A healthy node may report only once a minute.
	missingAfterSeconds = 60

	// maxListedMissingNodes is the most missing nodes that a warning lists by name.
	maxListedMissingNodes = 5

	// maxLagSeconds is the silence after which a node is taken to be gone rather than behind, unless
	// the window still has its values or all other nodes are silent too.
	maxLagSeconds = 15 * 60
)

// noteInexactWindows tells the user if the data read does not match the requested windows. The
// causes are wide time buckets and expired data.
func (v *evaluation) noteInexactWindows(r *sketchQuery, windows []windowWithStoredSpans) {
	base := v.Tiers.Base()
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool {
		return !w.Outer.Empty() && (w.Outer.From < base.Floor(w.requested.From) || w.Outer.To > w.requested.To)
	}) {
		v.addInfo("old data is kept in wider buckets: quantiles are of whole buckets, and counts take a share of those that a window cuts")
	}
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool { return w.Expired }) {
		v.Warn("windows of %s reach beyond the retention: values that have expired are not counted", r.nameAsWritten)
	}
}

// noteLaggingSenders warns if a regular sender has missed two of its intervals at the end of the last
// window. It examines only the few nodes that have been silent longest.
func (v *evaluation) noteLaggingSenders(r *sketchQuery, last window.Span) error {
	end, base := min(r.applyTimeModifiers(r.instants.At(r.instants.Len()-1)), v.Now.Unix()), int64(v.Tiers.Base())
	if end < storage.AliveFrom(v.Now.Unix()) || r.coverage != nil && len(r.coverage.Own) == 0 {
		return nil
	}
	// A rare label set says little about its sender, so look at all label sets of the target.
	sender := *r.resolvedSelector
	sender.labelConditions = coverage.OnTarget(r.labelConditions)
	// Series that stopped long ago matter only if no sender is up to date.
	upToDate := end - livenessGapSeconds
	recent := window.Span{From: min(last.From, upToDate-maxLagSeconds), To: window.MaxTime}
	untilByNode, err := v.Source.LiveUntil(v.ctx, sender.storageFilter(recent), window.MaxTime)
	if err == nil && !slices.ContainsFunc(slices.Collect(maps.Values(untilByNode)), func(until int64) bool { return until >= upToDate }) {
		untilByNode, err = v.Source.LiveUntil(v.ctx, sender.storageFilter(window.Span{}), window.MaxTime)
	}
	if err != nil || len(untilByNode) == 0 {
		return err
	}
	newest := min(end, slices.Max(slices.Collect(maps.Values(untilByNode))))
	oldest := min(last.From, newest-maxLagSeconds)
	maps.DeleteFunc(untilByNode, func(_ string, until int64) bool { return until < oldest || until+2*base > end })
	if len(untilByNode) == 0 {
		return nil
	}
	nodes := slices.Collect(maps.Keys(untilByNode))
	if len(sender.labelConditions) < len(r.labelConditions) {
		f := r.storageFilter(window.Span{From: oldest, To: end})
		f.Labels = append(f.Labels, match.In(match.Node, nodes...))
		if nodes, err = v.Source.NodeIDs(v.ctx, f); err != nil {
			return err
		}
	}
	slices.SortFunc(nodes, func(a, b string) int {
		return cmp.Or(cmp.Compare(untilByNode[a], untilByNode[b]), strings.Compare(a, b))
	})
	for _, node := range nodes[:min(len(nodes), numSampledNodes)] {
		until := untilByNode[node]
		sender.nodeConditions = []match.Condition{match.In(match.Node, node)}
		schedule, err := v.sampleReportingSchedule(&sender, until)
		if err != nil {
			return err
		}
		interval := cmp.Or(schedule.intervalSeconds, schedule.cycleSeconds)
		if interval > 0 && until+2*interval <= end {
			v.Warn("the newest values of %s are missing: the sender of %s is behind or has stopped; it sent every %d s until %s",
				r.name, node, interval, window.FormatTime(until))
			break
		}
		if interval > 0 && len(nodes) > numSampledNodes { // in a fleet, the next nodes are of the same kind
			break
		}
	}
	return nil
}

// noteMissingNodes warns about nodes that have no values in the last window, or else about a
// sender's lag. If c is nil, it queries storage for the missing nodes.
func (v *evaluation) noteMissingNodes(r *sketchQuery, windows []window.Span, c *window.Completeness) error {
	last := windows[len(windows)-1]
	span := window.Span{From: max(window.MinTime, min(last.From, last.To-missingAfterSeconds)), To: last.To}
	key := fmt.Sprint(r.seriesKey(), span)
	if v.isCheckedForMissingNodes[key] || r.resultKind == kindPresence {
		return nil
	}
	v.isCheckedForMissingNodes[key] = true
	if c == nil || span != last {
		q := r.storageQuery(window.Query{})
		q.Windows = []window.Span{span}
		a, err := v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnSeries: func(evaluate.Series) error { return nil }})
		if err != nil {
			return ignoreUnknownMetric(err)
		}
		c = a.Completeness
		v.Merge(Notes{Warnings: a.Warnings})
	}
	if c == nil || c.Missing == 0 {
		return v.noteLaggingSenders(r, last)
	}
	var names []string
	for _, n := range c.MissingNodes[:min(maxListedMissingNodes, len(c.MissingNodes))] {
		names = append(names, n.Node)
	}
	if len(names) < c.Missing {
		names = append(names, "..")
	}
	v.Warn("%d of %d nodes are missing at the end: %s", c.Missing, c.Expected, strings.Join(names, ", "))
	return nil
}

// ignoreUnknownMetric returns err, or nil if err is window.ErrUnknownMetric. A metric that was
// found earlier can still be unknown: it may have been deleted since, or may have no values.
func ignoreUnknownMetric(err error) error {
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil
	}
	return err
}
