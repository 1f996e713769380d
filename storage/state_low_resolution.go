package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Deleting or quarantining a node rebuilds the fleet rows from the remaining node rows. Fleet rows
// can outlive the node rows of their tier, and then cannot be rebuilt. Such rows are deleted, and
// queries use a coarser tier. The affected time is a low-resolution span of the metric, and is
// stored as a rows.LowResolutionSpan.

// finestTierAfterDeletes returns the finest tier of fleet rows that deletes and quarantines have
// left usable at time t. It returns 0, the base tier, if none of the given spans contains t.
func finestTierAfterDeletes(spans []rows.LowResolutionSpan, t int64) int {
	for _, h := range spans {
		if h.Span.Contains(t) {
			return h.Tier
		}
	}
	return 0
}

// addLowResolutionSpan adds h to a list of spans whose time resolution was reduced by deletes or
// quarantines. h overwrites any overlapping part of an older span. This cannot bring back a finer
// tier, because retention only ever removes fine node rows.
func addLowResolutionSpan(spans []rows.LowResolutionSpan, h rows.LowResolutionSpan) []rows.LowResolutionSpan {
	var out []rows.LowResolutionSpan
	for _, o := range spans {
		if left := (window.Span{From: o.Span.From, To: min(o.Span.To, h.Span.From)}); left.From < left.To {
			out = append(out, rows.LowResolutionSpan{Span: left, Tier: o.Tier})
		}
		if right := (window.Span{From: max(o.Span.From, h.Span.To), To: o.Span.To}); right.From < right.To {
			out = append(out, rows.LowResolutionSpan{Span: right, Tier: o.Tier})
		}
	}
	out = append(out, h)
	slices.SortFunc(out, func(a, b rows.LowResolutionSpan) int { return cmp.Compare(a.Span.From, b.Span.From) })
	return out
}

// unexpiredLowResolutionSpans returns the spans in which a delete or quarantine still affects the
// time resolution. It omits a span once the fine rows that were lost there would have expired
// anyway.
func unexpiredLowResolutionSpans(spans []rows.LowResolutionSpan, cutoffs []int64) []rows.LowResolutionSpan {
	return slices.DeleteFunc(slices.Clone(spans), func(h rows.LowResolutionSpan) bool { return h.Span.To <= cutoffs[h.Tier-1] })
}

// lowResolutionUnion collects the spans of many metrics, by tier. The zero value is empty.
type lowResolutionUnion []spanset.Set

func (u *lowResolutionUnion) add(h rows.LowResolutionSpan) {
	for len(*u) <= h.Tier {
		*u = append(*u, nil)
	}
	(*u)[h.Tier] = spanset.Add((*u)[h.Tier], h.Span)
}

// spans returns the union. Where spans overlap, the coarser tier wins.
func (u lowResolutionUnion) spans() (spans []rows.LowResolutionSpan) {
	var coarser spanset.Set
	for tier, set := range slices.Backward(u) {
		for _, s := range spanset.Subtract(set, coarser) {
			spans = append(spans, rows.LowResolutionSpan{Span: s, Tier: tier})
		}
		coarser = spanset.AddAll(coarser, set)
	}

	slices.SortFunc(spans, func(a, b rows.LowResolutionSpan) int { return cmp.Compare(a.Span.From, b.Span.From) })
	return spans
}

// finestTierFinder determines the finest tier that is available at each time. It considers the
// retention cutoffs and the spans in which a delete or quarantine reduced the resolution.
type finestTierFinder struct {
	tiers              window.Tiers
	cutoffs            []int64
	lowResolutionSpans []rows.LowResolutionSpan
	coarseSpans        coarseSpanList // buckets of coarse values, which a window must not split in any tier
}

// finestTier returns the finest tier available at time t, or the last tier if t has expired in all.
func (s *finestTierFinder) finestTier(t int64) int {
	return max(s.tiers.Finest(t, s.cutoffs), finestTierAfterDeletes(s.lowResolutionSpans, t))
}

// alignOutward clips a span to the retention and widens it to whole buckets of the finest available
// tier at each end. It also widens the span so that no bucket of coarse values is split.
func (s *finestTierFinder) alignOutward(span window.Span) window.Span {
	retained := s.tiers.Kept(span, s.cutoffs)
	if len(s.lowResolutionSpans) == 0 && len(s.coarseSpans) == 0 || retained.Empty() {
		return retained
	}
	for {
		from := max(span.From, s.cutoffs[len(s.cutoffs)-1])
		out := window.Span{
			From: s.tiers[s.finestTier(from)].Width.Floor(from),
			To:   s.tiers[s.finestTier(span.To)].Width.Ceil(span.To),
		}
		span = out
		for i := range s.coarseSpans {
			c := &s.coarseSpans[i]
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

// alignInward shrinks a span to the whole buckets inside it. It returns the zero Span if no bucket
// fits. The caller passes the result of alignOutward as outer.
func (s *finestTierFinder) alignInward(span, outer window.Span) window.Span {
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

// splitsBucket reports whether a window bound at time t would cut through a bucket. It tests the
// finest available tier and the wide buckets of coarse values.
func (s *finestTierFinder) splitsBucket(t int64) bool {
	return s.tiers[s.finestTier(t)].Width.Floor(t) != t || slices.ContainsFunc(s.coarseSpans, func(c Coarse) bool { return c.splitsBucket(t) })
}

// spanWithFinestTier is a span of time, with the finest tier that deletes and quarantines have left
// usable in it.
type spanWithFinestTier struct {
	span       window.Span
	finestTier int
}

// splitByFinestTier splits a span into parts that each have one finest usable tier. The tier varies
// where deletes or quarantines have reduced the time resolution.
//
// A reduction is ignored where the lost tier has expired anyway, according to s.cutoffs. The
// buckets that remain there may be wider, and must not be split. With empty s.cutoffs, every
// reduction counts.
func (s *finestTierFinder) splitByFinestTier(span window.Span) (list []spanWithFinestTier) {
	for _, h := range s.lowResolutionSpans {
		in := window.Span{From: max(span.From, h.Span.From), To: min(span.To, h.Span.To)}
		if len(s.cutoffs) > 0 {
			in.From = max(in.From, s.cutoffs[h.Tier-1])
		}
		if in.From >= in.To {
			continue
		}
		if span.From < in.From {
			list = append(list, spanWithFinestTier{span: window.Span{From: span.From, To: in.From}})
		}
		list = append(list, spanWithFinestTier{in, h.Tier})
		span.From = in.To
	}
	if span.From < span.To {
		list = append(list, spanWithFinestTier{span: span})
	}
	return list
}

// effectiveCutoffs returns retention cutoffs that the caller must not modify. They mark all tiers finer
// than s.finestTier as expired, so that queries do not read them.
func (s spanWithFinestTier) effectiveCutoffs(from []int64) []int64 {
	if s.finestTier > 0 {
		from = slices.Clone(from)
	}
	for i := range s.finestTier {
		from[i] = window.MaxTime
	}
	return from
}

// tierSpan is a span together with the finest tier that is available throughout it.
type tierSpan struct {
	spanWithFinestTier
	tier int
}

// tierSpans splits the retained time into spans, oldest first. Each span comes with the finest tier
// that is available in it.
func (s *finestTierFinder) tierSpans() (list []tierSpan) {
	for _, c := range s.splitByFinestTier(allTime) {
		cutoffs := c.effectiveCutoffs(s.cutoffs)
		for tier := len(cutoffs) - 1; tier >= c.finestTier; tier-- {
			span := window.Span{From: max(c.span.From, cutoffs[tier]), To: c.span.To}
			if tier > c.finestTier {
				span.To = min(span.To, cutoffs[tier-1])
			}
			if span.From < span.To {
				list = append(list, tierSpan{spanWithFinestTier{span, c.finestTier}, tier})
			}
		}
	}
	return list
}
