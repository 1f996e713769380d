// Package ledger has the parts of the ledger of loads that the command and the members share: the labels of a cover, and
// the joining of covers. See cmd/dmt/internal/load/DESIGN.md.
package ledger

import (
	"cmp"
	"math"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MaxNodes limits the nodes of a request. With fewer, a wide file needs more round trips, and with more, each takes more
	// memory.
	MaxNodes = 2048

	// AtomicNodes is the number of nodes whose covers always fit into one log entry.
	AtomicNodes = 128

	// MaxLabels limits the labels of a cover, so that those of a node fit into its record.
	MaxLabels = 16

	// MaxRuns limits the runs of buckets that are listed for a node. With fewer, more of the time between them counts as covered.
	// With twice as many, a request that records them for MaxNodes would exceed api.MaxElements.
	MaxRuns = 32
)

// These bound the covers of a node. With more, each load logs more bytes. With fewer, a gap between files is closed sooner.
const (
	coversPerLoad = 8192
	minCovers     = 6
	maxCovers     = 256
	gapFactor     = 3 // while they have wide gaps

	// The newest covers may be those of a growing file, or of an unfinished load.
	sparedCovers = 2
)

// HashLabel returns a label in the form of Cover.labels.
func HashLabel(l window.Label) uint64 { return erasure.Hash(l.Name)<<32 | erasure.Hash(l.Value)>>32 }

// HashLabels returns the labels of a metric that can tell two loads apart. The unit cannot.
func HashLabels(m window.Metric) (hashes []uint64) {
	for _, l := range m.Labels() {
		if l.Name != window.UnitLabel && l.Name != window.PrometheusUnitLabel {
			hashes = append(hashes, HashLabel(l))
		}
	}
	slices.Sort(hashes)
	return hashes
}

// Differ reports whether two lists of labels have different values for one name.
func Differ(a, b []uint64) bool {
	return slices.ContainsFunc(a, func(x uint64) bool {
		return slices.ContainsFunc(b, func(y uint64) bool { return x != y && x>>32 == y>>32 })
	})
}

// HasAll reports whether labels has all of some others.
func HasAll(labels, others []uint64) bool {
	return !slices.ContainsFunc(others, func(x uint64) bool { return !slices.Contains(labels, x) })
}

// Common returns the labels that both lists have.
func Common(a, b []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(a), func(x uint64) bool { return !slices.Contains(b, x) })
}

// SpanOf returns the time of a cover.
func SpanOf(c *dmtv1.Cover) window.Span { return window.Span{From: c.GetFrom(), To: c.GetTo()} }

// ListRuns returns covers of other values for a set of buckets, at most MaxRuns.
func ListRuns(runs spanset.Set) []*dmtv1.Cover {
	asCover := func(run window.Span) *dmtv1.Cover { return &dmtv1.Cover{From: run.From, To: run.To, IsOther: true} }
	covers := joinClosest(lists.Map(runs, asCover), MaxRuns, math.MaxInt64)
	for _, c := range covers {
		c.IsSparse = false // the caller knows no more of its gaps
	}
	return covers
}

// TimeOf returns the time of some covers.
func TimeOf(covers []*dmtv1.Cover) spanset.Set { return spanset.AddAll(nil, lists.Map(covers, SpanOf)) }

// Complete returns a cover of a WriteLoadsRequest with the fields that it takes from common, which may be nil.
func Complete(c, common *dmtv1.Cover) *dmtv1.Cover {
	if c.GetIsOther() {
		return &dmtv1.Cover{
			From: c.GetFrom(), To: c.GetTo(), IsOther: true, IsSparse: true,
			Serial: common.GetSerial(), Labels: common.GetLabels(), LabelNames: common.GetLabelNames(),
		}
	}

	return &dmtv1.Cover{
		From: c.GetFrom(), To: c.GetTo(), First: c.GetFirst(), Last: c.GetLast(),
		Source: common.GetSource(), File: common.GetFile(), FileFrom: common.GetFileFrom(), FileTo: common.GetFileTo(),
		Serial: common.GetSerial(), SerialsBefore: common.GetSerialsBefore(), Labels: common.GetLabels(), LabelNames: common.GetLabelNames(),
	}
}

// Add appends a cover to those of a node, and joins them down to the share of a load with nodeCount nodes.
func Add(covers []*dmtv1.Cover, c *dmtv1.Cover, nodeCount int) []*dmtv1.Cover {
	// An edge has the rows of one load. So a file whose loads share their first or last second keeps a cover for each.
	grown := slices.IndexFunc(covers, func(old *dmtv1.Cover) bool {
		isSame := old.GetFile() == c.GetFile() && old.GetSource() == c.GetSource() && old.GetSerial() == c.GetSerial()
		return isSame && c.GetFile() != 0 && isAlike(old, c) && old.GetFrom() != c.GetFrom() && old.GetTo() != c.GetTo()
	})
	if grown >= 0 {
		c = join(covers[grown], c)
		covers = slices.Delete(covers, grown, grown+1)
	}

	var rest []*dmtv1.Cover
	alike := make([]*dmtv1.Cover, 0, len(covers)+1)
	for _, old := range covers {
		if isAlike(old, c) {
			alike = append(alike, old)
		} else {
			rest = append(rest, old)
		}
	}

	alike = append(alike, c)
	if limit := min(maxCovers, max(minCovers, coversPerLoad/max(1, nodeCount))); len(alike) > limit {
		// A gap in which a file like this one fits may yet be filled, so it is closed later.
		spared, fileSeconds := len(alike)-sparedCovers, SpanOf(c).Seconds()
		if fileSeconds == 1 {
			fileSeconds = math.MaxInt64
		}
		older := joinClosest(alike[:spared], limit-sparedCovers, fileSeconds)
		alike = slices.Concat(joinClosest(older, gapFactor*limit-sparedCovers, math.MaxInt64), alike[spared:])
	}

	covers = slices.Insert(alike, 0, rest...)
	for len(covers) > maxCovers {
		covers = slices.Replace(covers, 0, 2, join(covers[0], covers[1]))
	}
	return covers
}

func isAlike(a, b *dmtv1.Cover) bool {
	return a.GetIsOther() == b.GetIsOther() && slices.Equal(a.GetLabels(), b.GetLabels())
}

// joinClosest returns at most limit covers in the order of time, by closing the shortest gaps. It returns more
// rather than close one of keptSeconds. It reorders covers.
func joinClosest(covers []*dmtv1.Cover, limit int, keptSeconds int64) (joined []*dmtv1.Cover) {
	slices.SortStableFunc(covers, func(a, b *dmtv1.Cover) int { return cmp.Compare(a.GetFrom(), b.GetFrom()) })
	if len(covers) <= limit {
		return covers
	}

	// A join across a delete covers the deleted time again, so it is the last choice.
	const acrossDelete = 1 << 50
	costs, order := make([]int64, len(covers)), make([]int, len(covers)-1)
	for i := 1; i < len(covers); i++ {
		order[i-1] = i
		costs[i] = max(0, covers[i].GetFrom()-covers[i-1].GetTo())
		if covers[i].GetSerial() != covers[i-1].GetSerial() {
			costs[i] += acrossDelete
		}
	}
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Compare(costs[i], costs[j]) })

	isJoined := make([]bool, len(covers))
	for _, i := range order[:len(covers)-limit] {
		isJoined[i] = costs[i] < keptSeconds
	}
	for i, c := range covers {
		if isJoined[i] {
			joined[len(joined)-1] = join(joined[len(joined)-1], c)
		} else {
			joined = append(joined, c)
		}
	}
	return joined
}

// join returns a cover that refuses every stored row that a or b refuses.
func join(a, b *dmtv1.Cover) *dmtv1.Cover {
	c := &dmtv1.Cover{
		From: min(a.GetFrom(), b.GetFrom()), To: max(a.GetTo(), b.GetTo()), IsOther: a.GetIsOther() || b.GetIsOther(),
		FileFrom: min(a.GetFileFrom(), b.GetFileFrom()), FileTo: max(a.GetFileTo(), b.GetFileTo()),
		Serial: max(a.GetSerial(), b.GetSerial()), Labels: Common(a.GetLabels(), b.GetLabels()),
	}
	if a.GetFile() == b.GetFile() && a.GetSource() == b.GetSource() {
		c.Source, c.File = a.GetSource(), a.GetFile()
	}
	c.SerialsBefore = c.GetSerial() - min(a.GetSerial()-a.GetSerialsBefore(), b.GetSerial()-b.GetSerialsBefore())
	c.IsSparse = c.GetFile() == 0 || c.GetSerialsBefore() > 0
	if a.GetLabelNames() == b.GetLabelNames() {
		c.LabelNames = a.GetLabelNames()
	}

	// With fewer labels, an edge would also match the same lines in another series.
	if !isAlike(a, b) {
		return c
	}

	// A second in which both have rows has no edge.
	for _, pair := range [][2]*dmtv1.Cover{{a, b}, {b, a}} {
		if pair[0].GetFrom() < pair[1].GetFrom() {
			c.First = pair[0].GetFirst()
		}
		if pair[0].GetTo() > pair[1].GetTo() {
			c.Last = pair[0].GetLast()
			if SpanOf(pair[0]).Seconds() == 1 {
				c.Last = pair[0].GetFirst()
			}
		}
	}
	return c
}
