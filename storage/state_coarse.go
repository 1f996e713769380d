package storage

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Coarse describes a span with coarse values, whose time is known only to a bucket of Width because
// a client merged its backlog. Such values are stored at the start of that bucket. A window that
// splits the bucket could wrongly include or omit them, so queries widen their windows to whole
// buckets.
type Coarse struct {
	// Name is the metric name without labels. Empty means all metrics. An erased name is its erasure.Token.
	Name  string
	Width window.Width
	// Span is the affected time. Its bounds are multiples of Width.
	Span window.Span
}

// maxCoarseSpans limits the number of recorded spans of coarse values, because every flush writes
// all of them. Above the limit, spans are coalesced across metric names, and then across time.
const maxCoarseSpans = 4096

// Check validates the span before it enters the log.
func (c *Coarse) Check() error {
	if c.Width <= 0 || c.Span.Empty() || c.Span.From < window.MinTime || c.Span.To > window.MaxTime || c.Span != c.Span.Outward(c.Width) {
		return fmt.Errorf("span %v does not consist of whole buckets of %v", c.Span, c.Width)
	}
	return nil
}

// AppliesTo reports whether the span applies to a metric name.
func (c *Coarse) AppliesTo(name string) bool { return c.Name == "" || erasure.StandsFor(c.Name, name) }

// splitsBucket reports whether t lies strictly inside one of the coarse buckets.
func (c *Coarse) splitsBucket(t int64) bool {
	return c.Span.From < t && t < c.Span.To && c.Width.Floor(t) != t
}

// isObsolete reports whether all tiers finer than Width have expired in the span. Until then, the span stays recorded.
func (c *Coarse) isObsolete(tiers window.Tiers, cutoffs retentionCutoffs) bool {
	tier := slices.IndexFunc(tiers, func(t window.Tier) bool { return t.Width%c.Width == 0 })
	return tier == 0 || tier > 0 && c.Span.To <= min(cutoffs.nodeRows[tier-1], cutoffs.fleetRows[tier-1])
}

// coarseSpanList is sorted by name, width and time. Spans of the same name and width are disjoint.
// The slice is replaced, never modified.
type coarseSpanList []Coarse

// forName returns the coarse spans that apply to a metric name.
func (l coarseSpanList) forName(name string) coarseSpanList {
	return slices.DeleteFunc(slices.Clone(l), func(c Coarse) bool { return !c.AppliesTo(name) })
}

// covers reports whether an element of the list already includes c.
func (l coarseSpanList) covers(c Coarse) bool {
	return slices.ContainsFunc(l, func(o Coarse) bool {
		return (o.Name == "" || o.Name == c.Name) && o.Width == c.Width && o.Span.From <= c.Span.From && c.Span.To <= o.Span.To
	})
}

// findUncovered returns the spans that l does not cover.
func (l coarseSpanList) findUncovered(spans []Coarse) (uncovered []Coarse) {
	for _, c := range spans {
		if !l.covers(c) {
			uncovered = append(uncovered, c)
		}
	}
	return uncovered
}

// withSpans returns a copy of the list with further spans added. It also drops obsolete spans.
func (l coarseSpanList) withSpans(more []Coarse, tiers window.Tiers, cutoffs retentionCutoffs) coarseSpanList {
	l = slices.DeleteFunc(append(slices.Clone(l), more...), func(c Coarse) bool { return c.isObsolete(tiers, cutoffs) }).coalesce(0)
	if len(l) > maxCoarseSpans {
		for i := range l {
			l[i].Name = ""
		}
		l = l.coalesce(0)
	}
	if len(l) > maxCoarseSpans {
		l = l.coalesce(window.MaxTime - window.MinTime)
	}
	return l
}

// coalesce sorts the list and joins spans of the same name and width that are at most gap apart.
func (l coarseSpanList) coalesce(gap int64) coarseSpanList {
	slices.SortFunc(l, func(a, b Coarse) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Width, b.Width), cmp.Compare(a.Span.From, b.Span.From))
	})
	out := l[:0]
	for _, c := range l {
		if n := len(out); n > 0 && out[n-1].Name == c.Name && out[n-1].Width == c.Width && c.Span.From-out[n-1].Span.To <= gap {
			out[n-1].Span.To = max(out[n-1].Span.To, c.Span.To)
			continue
		}
		out = append(out, c)
	}
	return out
}

// append writes
//
//	uvarint length . name . uvarint width (s) . zigzag from (s) . uvarint (to - from)
func (c *Coarse) append(b []byte) []byte {
	b = binread.AppendBytes(b, c.Name)
	b = binary.AppendUvarint(b, uint64(c.Width))
	b = binary.AppendVarint(b, c.Span.From)
	return binary.AppendUvarint(b, uint64(c.Span.To-c.Span.From))
}

func readCoarse(r *binread.Reader) Coarse {
	c := Coarse{Name: string(r.Bytes("name", window.MaxMetricBytes)), Width: window.Width(r.Number("width", rows.MaxSeconds))}
	c.Span.From = r.Varint("from")
	c.Span.To = c.Span.From + int64(r.Number("to", rows.MaxSeconds))
	if r.Err == nil && c.Check() != nil {
		r.Fail("coarse spans: %v", c.Check())
	}
	return c
}
