package storage

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// removal is a pending delete, quarantine or release for one metric. It has two phases. The next
// flush plans it: it updates the counters and determines which resolution is lost. Flushes then
// execute it on the rows, within the same row budget as rollups. Readers of the metric wait until
// it is done.
//
// A quarantine or release also moves the rows to another metric; see state_removal.go. The encoding
// is:
//
//	uvarint index . uvarint metric . zigzag from . uvarint (to - from) (s)
//	zigzag rows end (s) . uvarint tier . zigzag done before (s)
//	uvarint size . node set; size 0: all nodes
//	uvarint tiers . per tier: zigzag node cutoff (s)
//	uvarint buckets done early . per bucket, by tier and start: uvarint tier . zigzag start (s)
type removal struct {
	logIndex uint64
	metric   uint32
	span     window.Span
	// nodeSet encodes the nodes that lose values, and is empty for all nodes. Planning sets it. A file of
	// release 0.5.0 or earlier has all nodes that the command selects.
	nodeSet []byte
	// cutoffs holds the retention cutoffs of the metric as of the log entry. No expired rows are dropped until
	// the removal is done. A delete needs those of fleet rows only in planRemoval, and does not store them.
	cutoffs retentionCutoffs

	// freesEmptiedMetric means that a delete which leaves the metric without values adds no low-resolution span. It is
	// set from ClusterFormat11 on, as of the entry. Only planRemoval needs it, so it is not stored.
	freesEmptiedMetric bool

	// affectedRowsEnd is the end of the metric's newest row at the time of the delete or
	// quarantine. Rows that start at or after it were written later, and are kept.
	affectedRowsEnd int64
	// These fields track which rows have been rewritten. The work proceeds from the finest tier to
	// the coarsest, and has reached the time rewrittenUntil in currentTier. bucketsRewrittenEarly
	// lists buckets beyond that point that are done too, for example because new values had to be
	// written to them.
	currentTier           int
	rewrittenUntil        int64
	bucketsRewrittenEarly []tierBucket

	// A quarantine or release moves the values to destinationMetric instead of discarding them.
	isQuarantineOrRelease bool
	destinationMetric     uint32
}

// affectsMetric reports whether the removal changes a metric for which chosen returns true.
func (r *removal) affectsMetric(chosen func(metric uint32) bool) bool {
	return chosen(r.metric) || r.isQuarantineOrRelease && chosen(r.destinationMetric)
}

// tierBucket names a bucket of a tier.
type tierBucket struct {
	tier  int
	start int64
}

func compareBuckets(a, b tierBucket) int {
	return cmp.Or(cmp.Compare(a.tier, b.tier), cmp.Compare(a.start, b.start))
}

// selectsAllNodes reports whether the removal selects every node.
func (r *removal) selectsAllNodes() bool { return len(r.nodeSet) == 0 }

// hasRewrittenBucket reports whether the removal has no work left in a bucket of a tier.
func (r *removal) hasRewrittenBucket(tier int, start int64, w window.Width) bool {
	switch {
	case start >= r.affectedRowsEnd, start >= r.span.To, start+int64(w) <= r.span.From:
		return true
	case tier < r.currentTier, tier == r.currentTier && start < r.rewrittenUntil:
		return true
	}
	_, ok := slices.BinarySearchFunc(r.bucketsRewrittenEarly, tierBucket{tier, start}, compareBuckets)
	return ok
}

// markBucketDone records that the removal has rewritten a bucket ahead of its normal order.
func (r *removal) markBucketDone(tier int, start int64) {
	b := tierBucket{tier, start}
	if at, ok := slices.BinarySearchFunc(r.bucketsRewrittenEarly, b, compareBuckets); !ok {
		r.bucketsRewrittenEarly = slices.Insert(r.bucketsRewrittenEarly, at, b)
	}
}

// advanceProgressTo records that the removal is done up to the given tier and time. It drops the
// earlier buckets from bucketsRewrittenEarly.
func (r *removal) advanceProgressTo(tier int, at int64) {
	r.currentTier, r.rewrittenUntil = tier, at
	n, _ := slices.BinarySearchFunc(r.bucketsRewrittenEarly, tierBucket{tier, at}, compareBuckets)
	r.bucketsRewrittenEarly = r.bucketsRewrittenEarly[n:]
}

func cloneRemovals(list []removal) []removal {
	list = slices.Clone(list)
	for i := range list {
		list[i].bucketsRewrittenEarly = slices.Clone(list[i].bucketsRewrittenEarly)
	}
	return list
}

func anyRemovalAffects(list []removal, isRelevant func(metric uint32) bool) bool {
	return slices.ContainsFunc(list, func(r removal) bool { return r.affectsMetric(isRelevant) })
}

// metricsOfRemovals returns the metrics that some removals change.
func metricsOfRemovals(list []removal) (metrics rows.NodeSet) {
	for i := range list {
		metrics.Add(list[i].metric)
		if list[i].isQuarantineOrRelease {
			metrics.Add(list[i].destinationMetric)
		}
	}
	return metrics
}

func (r *removal) append(b []byte) []byte {
	b = binary.AppendUvarint(b, r.logIndex)
	b = binary.AppendUvarint(b, uint64(r.metric))
	b = binary.AppendVarint(b, r.span.From)
	b = binary.AppendUvarint(b, uint64(r.span.To-r.span.From))
	b = binary.AppendVarint(b, r.affectedRowsEnd)
	b = binary.AppendUvarint(b, uint64(r.currentTier))
	b = binary.AppendVarint(b, r.rewrittenUntil)
	b = binread.AppendBytes(b, r.nodeSet)
	b = binary.AppendUvarint(b, uint64(len(r.cutoffs.nodeRows)))
	for _, t := range r.cutoffs.nodeRows {
		b = binary.AppendVarint(b, t)
	}
	b = binary.AppendUvarint(b, uint64(len(r.bucketsRewrittenEarly)))
	for _, a := range r.bucketsRewrittenEarly {
		b = binary.AppendVarint(binary.AppendUvarint(b, uint64(a.tier)), a.start)
	}
	return b
}

// appendQuarantineFields appends the fields that only a quarantine or release has:
//
//	uvarint (destination metric + 1), 0 for a delete . per tier: zigzag fleet cutoff (s)
func (r *removal) appendQuarantineFields(b []byte) []byte {
	if !r.isQuarantineOrRelease {
		return append(b, 0)
	}
	b = binary.AppendUvarint(b, uint64(r.destinationMetric)+1)
	for _, t := range r.cutoffs.fleetRows {
		b = binary.AppendVarint(b, t)
	}
	return b
}

// readRemoval decodes one removal, and checks it against the state's numbers of metrics, nodes and
// tiers. It shares an equal set of nodes with the previous removal, because a file of 0.5.0 or earlier repeats the
// set of a command for each of its metrics.
func readRemoval(r *binread.Reader, previous *removal, metrics, nodes uint32, tiers int) removal {
	m := removal{logIndex: r.Uvarint("index of a delete"), metric: uint32(r.Number("metric", math.MaxUint32))}
	m.span.From = r.Varint("deleted from")
	m.span.To = m.span.From + int64(r.Number("deleted to", rows.MaxSeconds))
	m.affectedRowsEnd = r.Varint("end of the affected rows")
	m.currentTier = int(r.Number("tier", rows.MaxTiers))
	m.rewrittenUntil = r.Varint("progress of a delete")
	m.nodeSet = previous.nodeSet
	if set := r.Bytes("deleted nodes", len(r.Rest)); !bytes.Equal(set, m.nodeSet) {
		m.nodeSet = bytes.Clone(set)
		if _, err := rows.CheckNodeSet(set, nodes); err != nil && len(set) > 0 {
			r.Fail("deleted nodes: %w", err)
		}
	}
	if n := r.Number("tiers", rows.MaxTiers); n != uint64(tiers) {
		r.Fail("delete record has %d tiers, want %d", n, tiers)
	}
	for range tiers {
		m.cutoffs.nodeRows = append(m.cutoffs.nodeRows, r.Varint("retention cutoff"))
	}
	if r.Err == nil && (m.metric >= metrics || m.currentTier >= tiers) {
		r.Fail("delete record is out of range: metric %d of %d, tier %d of %d", m.metric, metrics, m.currentTier, tiers)
	}
	for range r.Number("buckets done early", uint64(len(r.Rest))) {
		b := tierBucket{int(r.Number("tier", uint64(tiers))), r.Varint("start")}
		if n := len(m.bucketsRewrittenEarly); n > 0 && compareBuckets(m.bucketsRewrittenEarly[n-1], b) >= 0 {
			r.Fail("buckets done early: out of order")
		}
		m.bucketsRewrittenEarly = append(m.bucketsRewrittenEarly, b)
	}
	return m
}

func readQuarantineFields(r *binread.Reader, m *removal, metrics uint32) {
	into := r.Number("quarantined into", uint64(metrics))
	if r.Err != nil || into == 0 {
		return
	}
	m.isQuarantineOrRelease, m.destinationMetric = true, uint32(into-1)
	for range m.cutoffs.nodeRows {
		m.cutoffs.fleetRows = append(m.cutoffs.fleetRows, r.Varint("retention cutoff"))
	}
}
