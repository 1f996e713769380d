package promql

import (
	"errors"
	"fmt"
	"slices"
	"strings"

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
)

// noteInexactWindows tells the user if the data read does not match the requested windows. The
// causes are wide time buckets, expired data, and data that only the upstream Prometheus has.
func (v *evaluation) noteInexactWindows(r *sketchQuery, windows []windowWithStoredSpans) error {
	base := v.Tiers.Base()
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool {
		return !w.Outer.Empty() && (w.Outer.From < base.Floor(w.requested.From) || w.Outer.To > w.requested.To)
	}) {
		v.addInfo("old data is kept in wider buckets: quantiles are of whole buckets, and counts take a share of those that a window cuts")
	}
	if slices.ContainsFunc(windows, func(w windowWithStoredSpans) bool { return w.Expired }) {
		v.Warn("windows of %s reach beyond the retention: values that have expired are not counted", r.nameAsWritten)
	}
	if v.Upstream == nil {
		return nil
	}
	from := windows[0].requested.From
	begin, err := v.firstDataTime(r.resolvedSelector, window.Span{From: from, To: windows[len(windows)-1].requested.To})
	if begin > from {
		v.Warn("dmt has %s only since %s: earlier values are not taken from the upstream Prometheus", abbreviateExpr(r.selector), window.FormatTime(begin))
	}
	return err
}

// firstDataTime returns the earliest time in span at which any series selected by s had a value or
// a liveness report.
func (v *evaluation) firstDataTime(s *resolvedSelector, span window.Span) (int64, error) {
	f := s.storageFilter(span)
	// FirstValue cannot filter by node. For a selector with a node matcher, only the live spans
	// below are used.
	if f.Node == nil {
		first, err := v.Source.FirstValue(v.ctx, f)
		if err != nil || first <= span.From {
			return span.From, err
		}
		f.Span.To = min(first, span.To)
	}
	live, err := v.Source.LiveGroups(v.ctx, f, nil, false)
	if len(live) > 0 {
		return live[0].Spans[0].From, err
	}
	return f.Span.To, err
}

// noteMissingNodes warns about nodes that have no values in the last window. If c is nil, it
// queries storage for the missing nodes.
func (v *evaluation) noteMissingNodes(r *sketchQuery, windows []window.Span, c *window.Completeness) error {
	last := windows[len(windows)-1]
	span := window.Span{From: max(window.MinTime, min(last.From, last.To-missingAfterSeconds)), To: last.To}
	key := fmt.Sprint(r.name, r.selector.LabelMatchers, span)
	if v.isCheckedForMissingNodes[key] || r.resultKind == kindPresence {
		return nil
	}
	v.isCheckedForMissingNodes[key] = true
	if c == nil || span != last {
		q := r.storageQuery(window.Query{})
		q.Windows = []window.Span{span}
		err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
			c = part.Completeness
			return nil
		})
		if err != nil {
			return ignoreUnknownMetric(err)
		}
	}
	if c == nil || c.Missing == 0 {
		return nil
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
