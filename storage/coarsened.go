package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// coarsenedTo returns the finest tier that coarsened spans leave at a time, 0
// outside of them.
func coarsenedTo(coarsened []rows.Coarsened, t int64) int {
	for _, h := range coarsened {
		if h.Span.Contains(t) {
			return h.Tier
		}
	}
	return 0
}

// withCoarsened adds a coarsened span. Where it meets others it wins: what is kept
// of single nodes only gets coarser, so no later coarsened span is finer than an
// earlier one.
func withCoarsened(coarsened []rows.Coarsened, h rows.Coarsened) []rows.Coarsened {
	var out []rows.Coarsened
	for _, o := range coarsened {
		if left := (window.Span{From: o.Span.From, To: min(o.Span.To, h.Span.From)}); left.From < left.To {
			out = append(out, rows.Coarsened{Span: left, Tier: o.Tier})
		}
		if right := (window.Span{From: max(o.Span.From, h.Span.To), To: o.Span.To}); right.From < right.To {
			out = append(out, rows.Coarsened{Span: right, Tier: o.Tier})
		}
	}
	out = append(out, h)
	slices.SortFunc(out, func(a, b rows.Coarsened) int {
		if a.Span.From < b.Span.From {
			return -1
		}
		return 1
	})
	return out
}

// liveCoarsened leaves out the coarsened spans that hide nothing any more.
func liveCoarsened(coarsened []rows.Coarsened, kept []int64) []rows.Coarsened {
	return slices.DeleteFunc(slices.Clone(coarsened), func(h rows.Coarsened) bool { return h.Span.To <= kept[h.Tier-1] })
}

// unionCoarsened returns the coarsened spans that are in any of two lists, with the
// coarser tier where they meet.
func unionCoarsened(a, b []rows.Coarsened) []rows.Coarsened {
	if len(a) == 0 || len(b) == 0 {
		return append(slices.Clone(a), b...)
	}
	var ends []int64
	for _, h := range append(slices.Clone(a), b...) {
		ends = append(ends, h.Span.From, h.Span.To)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	var both []rows.Coarsened
	for i := 0; i+1 < len(ends); i++ {
		tier := max(coarsenedTo(a, ends[i]), coarsenedTo(b, ends[i]))
		// The ends of a finer coarsened span may lie inside buckets of a coarser
		// one, which must not be cut there.
		if n := len(both); n > 0 && both[n-1].Tier == tier && both[n-1].Span.To == ends[i] {
			both[n-1].Span.To = ends[i+1]
		} else if tier > 0 {
			both = append(both, rows.Coarsened{Span: window.Span{From: ends[i], To: ends[i+1]}, Tier: tier})
		}
	}
	return both
}

// tierResolver knows which tier shows which time: the finest that is kept, or that a
// coarsened span leaves.
type tierResolver struct {
	tiers     window.Tiers
	cutoffs   []int64
	coarsened []rows.Coarsened
	coarse    coarseList // which cuts no window, whatever tier shows it
}

// finestTier returns the tier that shows a time, the last one where none does.
func (s *tierResolver) finestTier(t int64) int {
	return max(s.tiers.Finest(t, s.cutoffs), coarsenedTo(s.coarsened, t))
}

// alignOutward returns what is left of a span, widened to whole buckets of what shows its
// ends. It is window.Tiers.Kept where there are no coarsened spans and nothing is
// coarse.
func (s *tierResolver) alignOutward(span window.Span) window.Span {
	kept := s.tiers.Kept(span, s.cutoffs)
	if len(s.coarsened) == 0 && len(s.coarse) == 0 || kept.Empty() {
		return kept
	}
	for {
		from := max(span.From, s.cutoffs[len(s.cutoffs)-1])
		out := window.Span{
			From: s.tiers[s.finestTier(from)].Width.Floor(from),
			To:   s.tiers[s.finestTier(span.To)].Width.Ceil(span.To),
		}
		span = out
		for i := range s.coarse {
			c := &s.coarse[i]
			if c.splitsBucket(out.From) {
				span.From = max(min(span.From, c.Width.Floor(out.From)), s.cutoffs[len(s.cutoffs)-1])
			}
			if c.splitsBucket(out.To) {
				span.To = max(span.To, c.Width.Ceil(out.To))
			}
		}
		if span == out {
			return out
		}
	}
}

// alignInward returns the whole buckets within a span, given its outward. It returns the zero Span
// if there are none.
func (s *tierResolver) alignInward(span, outer window.Span) window.Span {
	inner := outer
	if outer.From < span.From {
		inner.From = s.alignOutward(window.Span{From: span.From, To: span.From + 1}).To
	}
	if outer.To > span.To {
		inner.To = s.alignOutward(window.Span{From: span.To - 1, To: span.To}).From
	}
	if inner != outer && (inner.Empty() || s.alignOutward(inner) != inner) {
		return window.Span{}
	}
	return inner
}

// splitsBucket reports whether a time lies inside a bucket that cannot be cut.
func (s *tierResolver) splitsBucket(t int64) bool {
	return s.tiers[s.finestTier(t)].Width.Floor(t) != t || slices.ContainsFunc(s.coarse, func(c Coarse) bool { return c.splitsBucket(t) })
}

// limitedSpan is a span in which one tier is the finest that is left by coarsened
// spans.
type limitedSpan struct {
	span       window.Span
	finestTier int
}

// splitAtCoarsened cuts a span where coarsened spans begin and end. Before
// the time from which the next finer tier is kept, a coarsened span does not matter:
// the buckets that are left there may be wider than the span, and must not be cut at
// its ends. Without kept every coarsened span counts.
func (s *tierResolver) splitAtCoarsened(span window.Span) (list []limitedSpan) {
	for _, h := range s.coarsened {
		in := window.Span{From: max(span.From, h.Span.From), To: min(span.To, h.Span.To)}
		if len(s.cutoffs) > 0 {
			in.From = max(in.From, s.cutoffs[h.Tier-1])
		}
		if in.From >= in.To {
			continue
		}
		if span.From < in.From {
			list = append(list, limitedSpan{span: window.Span{From: span.From, To: in.From}})
		}
		list = append(list, limitedSpan{in, h.Tier})
		span.From = in.To
	}
	if span.From < span.To {
		list = append(list, limitedSpan{span: span})
	}
	return list
}

// maskFinerTiers returns times from which tiers have rows in a limited span: those finer than
// its own have none.
func (s limitedSpan) maskFinerTiers(from []int64) []int64 {
	from = slices.Clone(from)
	for i := range s.finestTier {
		from[i] = window.MaxTime
	}
	return from
}

// tierSpan is a part of a limited span that one tier is the finest to show.
type tierSpan struct {
	limitedSpan
	tier int
}

// tierSpans returns the parts of all time that are shown, oldest first.
func (s *tierResolver) tierSpans() (list []tierSpan) {
	for _, c := range s.splitAtCoarsened(allTime) {
		kept := c.maskFinerTiers(s.cutoffs)
		for tier := len(kept) - 1; tier >= c.finestTier; tier-- {
			span := window.Span{From: max(c.span.From, kept[tier]), To: c.span.To}
			if tier > c.finestTier {
				span.To = min(span.To, kept[tier-1])
			}
			if span.From < span.To {
				list = append(list, tierSpan{limitedSpan{span, c.finestTier}, tier})
			}
		}
	}
	return list
}

// allTime is all time.
var allTime = window.Span{From: window.MinTime, To: window.MaxTime}
