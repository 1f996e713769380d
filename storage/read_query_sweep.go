package storage

import (
	"slices"
	"sort"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// tieredCover is a cover, with the spans that it has in each tier.
type tieredCover struct {
	runs  []window.Run
	spans [][]window.Span
}

func (v *view) splitByTier(cover []window.Run) tieredCover {
	c := tieredCover{cover, make([][]window.Span, len(v.cluster.Tiers))}
	for _, run := range cover {
		tier := slices.IndexFunc(v.cluster.Tiers, func(t window.Tier) bool { return t.Width == run.Width })
		c.spans[tier] = append(c.spans[tier], run.Span)
	}
	return c
}

// within returns a cover that lacks the stored buckets outside a span.
func (c tieredCover) within(span window.Span, tiers window.Tiers) tieredCover {
	clipped := tieredCover{c.runs, make([][]window.Span, len(c.spans))}
	for tier, spans := range c.spans {
		span := span.Outward(tiers[tier].Width)
		at := sort.Search(len(spans), func(i int) bool { return spans[i].To > span.From })
		for ; at < len(spans) && spans[at].From < span.To; at++ {
			clipped.spans[tier] = append(clipped.spans[tier], spans[at].Intersect(span))
		}
	}
	return clipped
}

// sweep is a faster eachBucket for readers that need no order of time and keep no row. It visits each
// tier of a metric, and then its head. With maySplit, a fleet row may have its sketch in bucketRows.split.
func (s *scanner) sweep(metrics []source, cover tieredCover, maySplit bool, visit func(*bucketRows) error) error {
	var b bucketRows
	for _, src := range metrics {
		t, err := s.load(src)
		if err != nil {
			return err
		}

		for tier, spans := range cover.spans {
			if ends := t.row.EndsOf(tier); ends.Exists && len(spans) > 0 {
				b = bucketRows{Bucket: window.Bucket{Width: s.cluster.Tiers[tier].Width}, metric: t.metric, tier: tier, skipUntil: window.MinTime}
				if err := s.sweepTier(&b, ends, spans, maySplit, visit); err != nil {
					return err
				}
			}
		}
		for i, h := range t.headBuckets {
			at := sort.Search(len(cover.runs), func(i int) bool { return cover.runs[i].Span.To > h.start })
			if at < len(cover.runs) && cover.runs[at].Span.From <= h.start {
				b = bucketRows{Bucket: s.cluster.Tiers.Base().Bucket(h.start), metric: t.metric, headBuckets: t.headBuckets[i : i+1]}
				if err := visit(&b); err != nil {
					return err
				}
			}
		}
		if err := s.countRow(); err != nil {
			return err
		}
	}
	return nil
}

// sweepTier visits the stored rows of the metric and width of b.
func (s *scanner) sweepTier(b *bucketRows, ends rows.Ends, spans []window.Span, maySplit bool, visit func(*bucketRows) error) error {
	cursor := s.rowReader.Fleet(b.Width).Cursor(b.metric.number)
	spans = spans[sort.Search(len(spans), func(i int) bool { return spans[i].To > ends.First }):]
	for ; len(spans) > 0 && spans[0].From <= ends.Last; spans = spans[1:] {
		unread := ends.Clip(spans[0])
		unread.From = max(unread.From, b.skipUntil)

		for ; unread.From < unread.To; unread.From = max(b.End(), b.skipUntil) {
			start, found, err := cursor.Advance(unread)
			if found {
				b.fleetRow, b.split, err = cursor.Peek(maySplit)
			}
			if skipped, ok := ends.CheckNoneSkipped(unread, start, found); ok && err == nil {
				start, err = skipped, rows.ErrMissing
			}
			b.Start = start
			if err != nil {
				return s.RowError(b.storedFleetRow(), err)
			}
			if !found {
				break
			}
			if err := visit(b); err != nil {
				return err
			}
		}
	}
	return nil
}
