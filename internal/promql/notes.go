package promql

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file adds the notes about values that a result lacks.

const (
	// missingAfter is the least number of seconds over which a node is missing: it may report
	// once a minute.
	missingAfter = 60

	// namedMissing is the number of missing nodes that a warning names.
	namedMissing = 5
)

// noteCoverage notes windows that the stored buckets do not cover exactly.
func (v *evaluation) noteCoverage(r *read, windows []coverage) error {
	base := v.Tiers.Base()
	if slices.ContainsFunc(windows, func(w coverage) bool {
		return !w.Outer.Empty() && (w.Outer.From < base.Floor(w.asked.From) || w.Outer.To > w.asked.To)
	}) {
		v.inform("old data is kept in wider buckets: quantiles are of whole buckets, and counts take a share of those that a window cuts")
	}
	if slices.ContainsFunc(windows, func(w coverage) bool { return w.Expired }) {
		v.Warn("windows of %s reach beyond the retention: values that have expired are not counted", r.written)
	}
	if v.Upstream == nil {
		return nil
	}
	from := windows[0].asked.From
	begin, err := v.dataBegin(r.selection, window.Span{From: from, To: windows[len(windows)-1].asked.To})
	if begin > from {
		v.Warn("dmt has %s only since %s: earlier values are not taken from the upstream Prometheus", brief(r.selector), window.FormatTime(begin))
	}
	return err
}

// dataBegin returns when the selected series first had a value or were live, within a span.
func (v *evaluation) dataBegin(s *selection, span window.Span) (int64, error) {
	f := s.filter(span)
	if f.Node == nil { // else only liveness can tell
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

// noteMissingNodes warns of nodes that are missing in the last window. c is the completeness of
// that window, or nil if it is not known yet.
func (v *evaluation) noteMissingNodes(r *read, windows []window.Span, c *window.Completeness) error {
	last := windows[len(windows)-1]
	span := window.Span{From: max(window.MinTime, min(last.From, last.To-missingAfter)), To: last.To}
	key := fmt.Sprint(r.name, r.selector.LabelMatchers, span)
	if v.checked[key] || r.quantity == presence {
		return nil
	}
	v.checked[key] = true
	if c == nil || span != last {
		q := r.query(window.Query{})
		q.Windows = []window.Span{span}
		err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
			c = part.Completeness
			return nil
		})
		if err != nil {
			return ignoreUnknown(err)
		}
	}
	if c == nil || c.Missing == 0 {
		return nil
	}
	var names []string
	for _, n := range c.MissingNodes[:min(namedMissing, len(c.MissingNodes))] {
		names = append(names, n.Node)
	}
	if len(names) < c.Missing {
		names = append(names, "..")
	}
	v.Warn("%d of %d nodes are missing at the end: %s", c.Missing, c.Expected, strings.Join(names, ", "))
	return nil
}

// ignoreUnknown drops the error for a metric without values. It may have been deleted since its
// name was resolved, or have only idle series.
func ignoreUnknown(err error) error {
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil
	}
	return err
}
