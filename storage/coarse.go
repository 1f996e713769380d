package storage

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Coarse says that some values of a span are known by their bucket of a width only:
// a client had no room for finer ones. They are counted at the beginning of that
// bucket. So an answer whose window cuts it might miss them, or have them by mistake:
// windows are widened to such buckets, as they are where finer tiers have expired.
type Coarse struct {
	// Name is that of the metrics, without labels; empty for all of them.
	Name  string
	Width window.Width
	// Span is whole buckets of the width.
	Span window.Span
}

// maxCoarse bounds how many there are. All of them are written by every flush. What
// comes on top makes the names, and then the times, one.
const maxCoarse = 4096

// Check refuses what no entry may hold.
func (c *Coarse) Check() error {
	if c.Width <= 0 || c.Span.Empty() || c.Span.From < window.MinTime || c.Span.To > window.MaxTime || c.Span != c.Span.Outward(c.Width) {
		return fmt.Errorf("%v is not buckets of %v", c.Span, c.Width)
	}
	return nil
}

// splitsBucket reports whether a time cuts one of the buckets.
func (c *Coarse) splitsBucket(t int64) bool {
	return c.Span.From < t && t < c.Span.To && c.Width.Floor(t) != t
}

// coarseList is sorted by name, width and time. Those of one name and width are
// apart. It is replaced, never written to.
type coarseList []Coarse

// forName returns those that a question about metrics of a name has to heed.
func (l coarseList) forName(name string) coarseList {
	return slices.DeleteFunc(slices.Clone(l), func(c Coarse) bool { return c.Name != "" && c.Name != name })
}

// covers reports whether the list says all that c says.
func (l coarseList) covers(c Coarse) bool {
	return slices.ContainsFunc(l, func(o Coarse) bool {
		return (o.Name == "" || o.Name == c.Name) && o.Width == c.Width && o.Span.From <= c.Span.From && c.Span.To <= o.Span.To
	})
}

// withSpans returns the list with more, without what hides nothing: where the finest tier
// that is left is as wide, it widens the windows.
func (l coarseList) withSpans(more []Coarse, tiers window.Tiers, kept retentionCutoffs) coarseList {
	l = slices.DeleteFunc(append(slices.Clone(l), more...), func(c Coarse) bool {
		tier := slices.IndexFunc(tiers, func(t window.Tier) bool { return t.Width%c.Width == 0 })
		return tier == 0 || tier > 0 && c.Span.To <= min(kept.node[tier-1], kept.fleet[tier-1])
	}).coalesce(0)
	if len(l) > maxCoarse {
		for i := range l {
			l[i].Name = ""
		}
		l = l.coalesce(0)
	}
	if len(l) > maxCoarse {
		l = l.coalesce(window.MaxTime - window.MinTime)
	}
	return l
}

// coalesce sorts a list and joins those of one name and width that are no further apart
// than gap.
func (l coarseList) coalesce(gap int64) coarseList {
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

func (l coarseList) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(l)))
	for i := range l {
		b = l[i].append(b)
	}
	return b
}

// append writes
//
//	uvarint length . name . uvarint width (s) . zigzag from (s) . uvarint (to - from)
func (c *Coarse) append(b []byte) []byte {
	b = rows.AppendBytes(b, c.Name)
	b = binary.AppendUvarint(b, uint64(c.Width))
	b = binary.AppendVarint(b, c.Span.From)
	return binary.AppendUvarint(b, uint64(c.Span.To-c.Span.From))
}

func readCoarse(r *binread.Reader) (l coarseList) {
	for range r.Number("coarse spans", maxCoarse) {
		c := Coarse{Name: string(r.Bytes("name", window.MaxMetricBytes)), Width: window.Width(r.Number("width", rows.MaxSeconds))}
		c.Span.From = r.Varint("from")
		c.Span.To = c.Span.From + int64(r.Number("to", rows.MaxSeconds))
		if r.Err == nil && c.Check() != nil {
			r.Fail("coarse spans: %v", c.Check())
		}
		if r.Err != nil {
			return nil
		}
		l = append(l, c)
	}
	return l
}

// News returns what of a list the state does not hold yet, joined. A batch may say the
// same of each of its thousands of sketches.
func (db *DB) News(list []Coarse) (news []Coarse) {
	if len(list) == 0 {
		return nil // as nearly always
	}
	joined := coarseList(slices.Clone(list)).coalesce(0)
	db.mu.RLock()
	defer db.mu.RUnlock()
	for _, c := range joined {
		if !db.live.coarse.covers(c) {
			news = append(news, c)
		}
	}
	return news
}

// Coarse returns what the state says of values of which less is known of their time.
func (db *DB) Coarse() []Coarse {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return slices.Clone(db.live.coarse)
}
