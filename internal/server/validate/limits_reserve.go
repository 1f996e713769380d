package validate

import (
	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/window"
)

// Below a limit, every addition is accepted. Beyond it lies a reserve, so that the names which have
// filled the limit do not block the others. The rule needs only current sizes, so a new leader
// continues where the old one stopped.

// reserveOf returns the size of a limit's reserve: half of the limit, rounded down to an even number. A
// larger reserve admits the roll-out of larger names, and may take more memory.
func reserveOf(limit int64) int64 { return limit / 4 * 2 }

// fitsReserve reports whether an item may be added although used has reached the limit. A name, a prefix
// or a source is dominant if it has half of the limit.
func fitsReserve(limit, used int64, sizes share.Sizes) bool {
	isDominant := func(size int) bool { return 2*int64(size) >= limit }
	reserve := reserveOf(limit)

	// One name takes at most two thirds of the free reserve, and so always leaves some for smaller names.
	free := limit + reserve - used
	if isDominant(sizes.Name) || int64(sizes.Name) >= 2*free {
		return false
	}

	// Many names of one team would still use up the reserve. So the more dominant groups a name belongs
	// to, the earlier it stops, and a name that shares fewer of them always has room left.
	parts := int64(1)
	if isDominant(sizes.Source) {
		parts++
	}
	for _, size := range sizes.Prefixes {
		if isDominant(size) {
			parts++
		}
	}
	return used < limit+reserve/parts
}

// liveKinds and openKinds hold the items that each limit counts for values, and for liveness reports.
var (
	liveKinds = [numLimitKinds]share.Kind{
		metricLimit: share.LiveMetrics,
		nodeLimit:   share.LiveNodes,
		seriesLimit: share.LiveSeries,
		streamLimit: share.Streams,
	}
	openKinds = [numLimitKinds]share.Kind{
		metricLimit: share.OpenMetrics,
		nodeLimit:   share.OpenNodes,
		seriesLimit: share.OpenSeries,
	}
)

// item is a new metric, node, series or stream.
type item struct {
	kind   share.Kind
	name   string
	source share.Source
}

func seriesItem(kind share.Kind, metric, node string) item {
	return item{kind, window.Metric(metric).Name(), share.Source{Node: node}}
}

// reservedShares counts the items of uncommitted requests. Without it, a burst would be admitted as
// if its names were still small.
type reservedShares struct {
	names   share.Tree
	sources map[sourceKey]int
}

type sourceKey struct {
	kind   share.Kind
	source share.Source
}

// reservedItem is an item in reservedShares.
type reservedItem struct {
	sourceKey
	name share.ID
}

func (r *reservedShares) add(it item) reservedItem {
	if r.sources == nil {
		r.sources = make(map[sourceKey]int)
	}

	key := sourceKey{it.kind, it.source}
	r.sources[key]++
	return reservedItem{key, r.names.Add(it.kind, it.name)}
}

func (r *reservedShares) remove(items []reservedItem) {
	for _, it := range items {
		r.names.Remove(it.kind, it.name)
		if r.sources[it.sourceKey]--; r.sources[it.sourceKey] == 0 {
			delete(r.sources, it.sourceKey)
		}
	}
}

// sizes returns the sizes of an item's groups, both stored and reserved.
func (r *reservedShares) sizes(stored share.Index, it item) share.Sizes {
	reserved := r.names.Sizes(it.kind, it.name)
	reserved.Source = r.sources[sourceKey{it.kind, it.source}]
	return reserved.Plus(stored.Sizes(it.kind, it.name, it.source))
}
