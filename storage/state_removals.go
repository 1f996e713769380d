package storage

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// removal is a delete on its way through the file. It is taken up by the flush
// that follows it, which works out what it changes in the counters and which
// resolution is lost, and then carried out in the rows, as many per flush as the
// rolling up may read. Readers of the metric wait until it is done.
//
// That of a quarantine, or of a release, hands the rows over to another metric on
// its way, see quarantine_move.go.
//
//	uvarint index . uvarint metric . zigzag from . uvarint (to - from) (s)
//	zigzag until (s) . uvarint tier . zigzag at (s)
//	uvarint size . node set; size 0: all nodes
//	uvarint tiers . per tier: zigzag kept from (s)
//	uvarint ahead . per bucket, by tier and start: uvarint tier . zigzag start (s)
type removal struct {
	index   uint64
	metric  uint32
	span    window.Span
	nodeSet []byte // the nodes; empty: all
	// nodesFrom is from when on each tier has node rows. Nothing is dropped before
	// the removal is done.
	nodesFrom []int64

	// Rows that start at until or later came after it.
	until int64
	// It is done in all tiers before tier, in that one before at, and in the
	// buckets ahead, which had to be clean before something was merged into them.
	tier         int
	cleanBefore  int64
	cleanedEarly []tierBucket

	// movesRows says that what goes is counted for the metric into, as if it had been
	// from the start. kept are the horizons at index, which a delete only needs in
	// memory, until it is taken up.
	movesRows    bool
	targetMetric uint32
	cutoffs      retentionCutoffs

	// In memory, until it is taken up.
	wholeMetric bool
	result      *removalResult
}

// affects reports whether one of some metrics changes by it; nil is any.
func (r *removal) affects(chosen func(metric uint32) bool) bool {
	return chosen == nil || chosen(r.metric) || r.movesRows && chosen(r.targetMetric)
}

// tierBucket names a bucket of a tier.
type tierBucket struct {
	tier  int
	start int64
}

func compareBuckets(a, b tierBucket) int {
	if a.tier != b.tier {
		return a.tier - b.tier
	}
	switch {
	case a.start < b.start:
		return -1
	case a.start > b.start:
		return 1
	}
	return 0
}

// allNodes reports whether every node goes.
func (r *removal) allNodes() bool { return len(r.nodeSet) == 0 }

// isClean reports whether it is carried out in a bucket of a tier.
func (r *removal) isClean(tier int, start int64, w window.Width) bool {
	switch {
	case start >= r.until, start >= r.span.To, start+int64(w) <= r.span.From:
		return true
	case tier < r.tier, tier == r.tier && start < r.cleanBefore:
		return true
	}
	_, ok := slices.BinarySearchFunc(r.cleanedEarly, tierBucket{tier, start}, compareBuckets)
	return ok
}

// markCleaned notes that it is carried out in a bucket ahead of its turn.
func (r *removal) markCleaned(tier int, start int64) {
	b := tierBucket{tier, start}
	if at, ok := slices.BinarySearchFunc(r.cleanedEarly, b, compareBuckets); !ok {
		r.cleanedEarly = slices.Insert(r.cleanedEarly, at, b)
	}
}

// advanceTo moves its turn on, and forgets the buckets ahead that it has passed.
func (r *removal) advanceTo(tier int, at int64) {
	r.tier, r.cleanBefore = tier, at
	n, _ := slices.BinarySearchFunc(r.cleanedEarly, tierBucket{tier, at}, compareBuckets)
	r.cleanedEarly = r.cleanedEarly[n:]
}

func cloneRemovals(list []removal) []removal {
	list = slices.Clone(list)
	for i := range list {
		list[i].cleanedEarly = slices.Clone(list[i].cleanedEarly)
	}
	return list
}

func anyRemovalAffects(list []removal, concerns func(metric uint32) bool) bool {
	return slices.ContainsFunc(list, func(r removal) bool { return r.affects(concerns) })
}

func (r *removal) append(b []byte) []byte {
	b = binary.AppendUvarint(b, r.index)
	b = binary.AppendUvarint(b, uint64(r.metric))
	b = binary.AppendVarint(b, r.span.From)
	b = binary.AppendUvarint(b, uint64(r.span.To-r.span.From))
	b = binary.AppendVarint(b, r.until)
	b = binary.AppendUvarint(b, uint64(r.tier))
	b = binary.AppendVarint(b, r.cleanBefore)
	b = rows.AppendBytes(b, r.nodeSet)
	b = binary.AppendUvarint(b, uint64(len(r.nodesFrom)))
	for _, t := range r.nodesFrom {
		b = binary.AppendVarint(b, t)
	}
	b = binary.AppendUvarint(b, uint64(len(r.cleanedEarly)))
	for _, a := range r.cleanedEarly {
		b = binary.AppendVarint(binary.AppendUvarint(b, uint64(a.tier)), a.start)
	}
	return b
}

// appendMove appends what a removal of a quarantine has beside that of a delete:
//
//	uvarint (into + 1), 0 for a delete . per tier: zigzag fleet kept from (s)
func (r *removal) appendMove(b []byte) []byte {
	if !r.movesRows {
		return append(b, 0)
	}
	b = binary.AppendUvarint(b, uint64(r.targetMetric)+1)
	for _, t := range r.cutoffs.fleet {
		b = binary.AppendVarint(b, t)
	}
	return b
}

// removal reads one removal of a state with so many metrics, nodes and tiers.
func readRemoval(r *binread.Reader, metrics, nodes uint32, tiers int) removal {
	m := removal{index: r.Uvarint("index of a delete"), metric: uint32(r.Number("metric", math.MaxUint32))}
	m.span.From = r.Varint("deleted from")
	m.span.To = m.span.From + int64(r.Number("deleted to", rows.MaxSeconds))
	m.until = r.Varint("deleted until")
	m.tier = int(r.Number("tier", rows.MaxTiers))
	m.cleanBefore = r.Varint("deleted up to")
	m.nodeSet = slices.Clone(r.Bytes("deleted nodes", len(r.Rest)))
	if n := r.Number("tiers", rows.MaxTiers); n != uint64(tiers) {
		r.Fail("delete: %d tiers of %d", n, tiers)
	}
	for range tiers {
		m.nodesFrom = append(m.nodesFrom, r.Varint("kept from"))
	}
	if r.Err == nil && (m.metric >= metrics || m.tier >= tiers) {
		r.Fail("delete: metric %d of %d, tier %d of %d", m.metric, metrics, m.tier, tiers)
	}
	if r.Err == nil && len(m.nodeSet) > 0 {
		if _, err := rows.CheckNodeSet(m.nodeSet, nodes); err != nil {
			r.Fail("deleted nodes: %w", err)
		}
	}
	for range r.Number("buckets ahead", uint64(len(r.Rest))) {
		b := tierBucket{int(r.Number("tier", uint64(tiers))), r.Varint("start")}
		if n := len(m.cleanedEarly); n > 0 && compareBuckets(m.cleanedEarly[n-1], b) >= 0 {
			r.Fail("buckets ahead: out of order")
		}
		m.cleanedEarly = append(m.cleanedEarly, b)
	}
	return m
}

func readMove(r *binread.Reader, m *removal, metrics uint32) {
	into := r.Number("quarantined into", uint64(metrics))
	if r.Err != nil || into == 0 {
		return
	}
	m.movesRows, m.targetMetric, m.cutoffs.node = true, uint32(into-1), m.nodesFrom
	for range m.nodesFrom {
		m.cutoffs.fleet = append(m.cutoffs.fleet, r.Varint("kept from"))
	}
}
