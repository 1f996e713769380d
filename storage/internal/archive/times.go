package archive

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The table of times finds the chunks of a family, or the node groups, that have data in a span. Its
// records are sorted by the end of their data, so a search for recent data skips the older ones.

// ownerOfNodeGroups takes the place of the family in the keys of node groups.
const ownerOfNodeGroups = -1

// tickSeconds is the unit of the times that must fit into 32 bits. With a smaller unit, valid times
// would not fit. With a larger one, readers would examine more data that ended just before their span.
const tickSeconds = 80

// ticksAfter returns a time after t, in ticks since window.MinTime. It is never 0.
func ticksAfter(t int64) uint32 {
	return uint32((min(max(t, window.MinTime), window.MaxTime)-window.MinTime)/tickSeconds + 1)
}

// Extent describes the data of a chunk or node group. Its encoding is: span Span . span Gaps.
type Extent struct {
	ID   uint32      // the greatest metric that the chunk may hold, or node / 64
	Span window.Span // encloses all values, live spans and gaps
	Gaps window.Span // encloses the gaps
}

func (e Extent) key(owner int64) rows.Key {
	if e.Span.Empty() {
		return rows.Key{Start: owner, Node: e.ID}
	}
	return rows.Key{Start: owner, Metric: ticksAfter(e.Span.To), Node: e.ID}
}

func (a Archive) putExtent(owner int64, e Extent) {
	a.Rows.Blocks(tableTimes).Put(e.key(owner), appendSpan(appendSpan(nil, e.Span, 0), e.Gaps, 0))
}

func (a Archive) deleteExtent(owner int64, e Extent) { a.Rows.Blocks(tableTimes).Delete(e.key(owner)) }

// extents returns the extents that begin before a time and end after another, sorted by ID. If endsAfter
// is at most window.MinTime, they include those without data.
func (a Archive) extents(owner, beginsBefore, endsAfter int64) (list []Extent, err error) {
	from := rows.Key{Start: owner}
	if endsAfter > window.MinTime {
		from.Metric = ticksAfter(endsAfter)
	}

	err = a.each(tableTimes, from, func(k rows.Key, r *binread.Reader) bool {
		e := Extent{k.Node, readSpan(r, "span", 0), readSpan(r, "gaps", 0)}
		if e.Span.Empty() || e.Span.From < beginsBefore && e.Span.To > endsAfter {
			list = append(list, e)
		}
		return true
	})

	slices.SortFunc(list, func(a, b Extent) int { return cmp.Compare(a.ID, b.ID) })
	return list, err
}
