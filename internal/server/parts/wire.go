package parts

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/promql"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// SpanToProto returns nil for the zero Span.
func SpanToProto(s window.Span) *dmtv1.TimeSpan {
	if s == (window.Span{}) {
		return nil
	}
	return &dmtv1.TimeSpan{From: s.From, To: s.To}
}

// SpanFromProto is the inverse of SpanToProto, but clamps times to their valid range.
func SpanFromProto(m *dmtv1.TimeSpan) window.Span {
	span := window.Span{
		From: clampTime(m.GetFrom()),
		To:   clampTime(m.GetTo()),
	}
	if m != nil && span == (window.Span{}) {
		return span.Intersect(span) // empty, and not all time
	}
	return span
}

func clampTime(t int64) int64 {
	return min(max(t, window.MinTime), window.MaxTime)
}

func arrivalsToProto(s federation.Arrivals) *dmtv1.Arrivals {
	return &dmtv1.Arrivals{Until: s.Until}
}

// ArrivalsFromProto converts a summary. Without one, the series are unpredictable.
func ArrivalsFromProto(m *dmtv1.Arrivals) federation.Arrivals {
	if m == nil {
		return federation.Arrivals{Until: window.MinTime}
	}
	return federation.Arrivals{Until: clampTime(m.GetUntil())}
}

// GridToProto converts a grid.
func GridToProto(g federation.Grid) *dmtv1.Grid {
	toProto := func(r window.Run) *dmtv1.WideSpan {
		return &dmtv1.WideSpan{
			Span:   SpanToProto(r.Span),
			WidthS: int64(r.Width),
		}
	}
	return &dmtv1.Grid{
		NodeCutoffs:  g.NodeCutoffs,
		FleetCutoffs: g.FleetCutoffs,
		Wide:         lists.Map(g.Wide, toProto),
	}
}

// GridFromProto is the inverse of GridToProto.
func GridFromProto(m *dmtv1.Grid) federation.Grid {
	fromProto := func(w *dmtv1.WideSpan) window.Run {
		return window.Run{
			Width: window.Width(w.GetWidthS()),
			Span:  SpanFromProto(w.GetSpan()),
		}
	}
	return federation.Grid{
		NodeCutoffs:  m.GetNodeCutoffs(),
		FleetCutoffs: m.GetFleetCutoffs(),
		Wide:         lists.Map(m.GetWide(), fromProto),
	}
}

var errCallback = errors.New("a filter with a callback cannot be sent to a cluster")

// FilterToProto converts a filter whose conditions are those of the packages window and match. It
// rejects any other condition, and a Node function.
func FilterToProto(f storage.Filter) (*dmtv1.SeriesFilter, error) {
	if f.Node != nil {
		return nil, errCallback
	}

	m := &dmtv1.SeriesFilter{
		Span:         SpanToProto(f.Span),
		PendingSince: f.PendingSince,
	}
	if f.Names != nil {
		m.Names = &dmtv1.Texts{Texts: f.Names}
	}

	for _, l := range f.Labels {
		c, ok := l.(match.Condition)
		if selected, isOfSelector := l.(window.Condition); isOfSelector {
			c, ok = match.FromSelector(selected), true
		}
		if !ok {
			return nil, errCallback
		}

		m.Conditions = append(m.Conditions, &dmtv1.LabelCondition{
			Name:    c.Name,
			Values:  c.Values,
			Pattern: c.Pattern,
			Negated: c.Negated,
		})
	}
	return m, nil
}

// filterFromProto also returns the conditions of the filter with their own type.
func filterFromProto(ctx context.Context, m *dmtv1.SeriesFilter) (storage.Filter, []match.Condition, error) {
	f := storage.Filter{
		Span:         SpanFromProto(m.GetSpan()),
		PendingSince: clampTime(m.GetPendingSince()),
	}
	if m.GetNames() != nil {
		// An empty list must not become nil, which selects all names.
		f.Names = append([]string{}, m.GetNames().GetTexts()...)
	}

	conditions := lists.Map(m.GetConditions(), func(c *dmtv1.LabelCondition) match.Condition {
		slices.Sort(c.GetValues())
		return match.Condition{
			Name:    c.GetName(),
			Values:  c.GetValues(),
			Pattern: c.GetPattern(),
			Negated: c.GetNegated(),
		}
	})
	err := promql.CompilePatterns(ctx, conditions)
	if errors.As(err, new(*querymem.TooLargeError)) {
		return f, nil, err
	}
	if err != nil {
		return f, nil, &window.InputError{
			Field:   "filter",
			Reason:  window.ReasonBadPattern,
			Message: err.Error(),
		}
	}

	for _, c := range conditions {
		f.Labels = append(f.Labels, c)
	}
	return f, conditions, nil
}

func exclusionToProto(q storage.Ruling) *dmtv1.QuarantineInfo {
	m := &dmtv1.QuarantineInfo{Metric: q.Metric, Nodes: q.Nodes, Release: q.Release, Index: q.Index}
	m.From, m.To = api.OpenSpanToProto(q.Span)
	if len(q.MetricWords)+len(q.NodeWords) > 0 {
		m.HiddenWords = q.NodeWords.Append(q.MetricWords.Append(nil))
	}
	return m
}

// ExclusionsFromProto converts the quarantines and recorded deletes of a name.
func ExclusionsFromProto(messages ...*dmtv1.QuarantineInfo) (list []storage.Ruling, _ error) {
	for _, m := range messages {
		d := storage.Deletion{Metric: m.GetMetric(), Nodes: m.GetNodes(), Span: api.OpenSpanFromProto(m.GetFrom(), m.GetTo())}

		// Without its words, a pattern would select nothing, or as an exception spare nothing.
		if m.HiddenWords != nil {
			r := binread.Reader{Rest: m.GetHiddenWords()}
			d.MetricWords = erasure.ReadWords(&r)
			d.NodeWords = erasure.ReadWords(&r)
			if err := r.Done(); err != nil {
				return nil, fmt.Errorf("decode the hidden words of the delete of %s: %w", d.Metric, err)
			}
		}
		list = append(list, storage.Ruling{Quarantine: storage.Quarantine{Deletion: d, Release: m.GetRelease()}, Index: m.GetIndex()})
	}
	return list, nil
}

func labelValues(labels []window.Label) []string {
	return lists.Map(labels, func(l window.Label) string { return l.Value })
}

func headToProto(h *federation.Head) *dmtv1.ReadHead {
	m := &dmtv1.ReadHead{
		AppliedIndex: h.Index,
		Grid:         GridToProto(h.Grid),
		Quarantines:  uint32(h.Quarantines),
		Tz:           h.Zone,
		UtcDaysUntil: h.UTCUntil,
		Span:         SpanToProto(h.Span),
		ResultSpan:   SpanToProto(h.ResultSpan),
		Examined:     SpanToProto(h.Examined),
		Values:       SpanToProto(h.Values),
		RowsMerged:   uint64(h.RowsMerged),

		ExpiredBefore:   &h.ExpiredBefore,
		WidenedCalendar: h.WidenedCalendar,
		Widening:        h.Widening,
	}

	for _, w := range h.Windows {
		m.Windows = append(m.Windows, &dmtv1.AlignedWindow{
			Outer:   SpanToProto(w.Outer),
			Inner:   SpanToProto(w.Inner),
			Expired: w.Expired,
		})
	}
	for _, u := range h.Units {
		stated := evaluate.StatedUnits(u.Units)
		m.Units = append(m.Units, &dmtv1.Row{
			Labels:    labelValues(u.Labels),
			Units:     stated,
			LacksUnit: len(stated) < len(u.Units),
		})
	}
	return m
}

func partialToProto(p evaluate.Partial) *dmtv1.Row {
	return &dmtv1.Row{
		Labels: labelValues(p.Labels),
		Node:   p.Node,
		From:   p.Span.From,
		To:     p.Span.To,
		Count:  p.Count,
		Nodes:  uint32(p.Nodes),
		Sketch: p.Sketch,

		WeekPart: uint32(p.WeekPart),
	}
}

func absenceToProto(a *federation.Absence) *dmtv1.Absence {
	if a == nil {
		return nil
	}

	toProto := func(n federation.SilentNode) *dmtv1.Row {
		return &dmtv1.Row{Node: n.Node, To: n.LastSeen, Count: n.Count}
	}
	return &dmtv1.Absence{
		Before:   SpanToProto(a.Before),
		Reported: uint32(a.Reported),
		Expected: uint32(a.Expected),
		Silent:   lists.Map(a.Silent, toProto),
		Present:  a.Present,
		Ended:    a.Ended,
		Replaced: a.Replaced,
		CountedS: a.CountedSeconds,
	}
}
