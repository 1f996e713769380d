package stream

import "time"

// A process may expose the same histogram in both classic and native form. Both forms have the same
// key and share one checkpoint, which holds the counts of the active form. Totals are compared
// across forms, so each value is counted once when the active form changes. The native form is
// finer, and becomes active immediately. A classic point may simply have overtaken the native point
// of the same scrape, so the classic form becomes active only after native points have stopped.

// nativeTimeout is how long classic points must stay ahead of a native checkpoint before they are
// counted. With a shorter timeout, a lagging remote-write shard causes values to be counted in the
// coarser classic form. A longer timeout delays values when the native form ends without a stale
// marker.
const nativeTimeout = 30 * time.Second

// Layout lists the series of a classic histogram, as far as its checkpoint records them.
type Layout struct {
	// Edges are the bucket edges in ascending order, without the edges between two empty buckets.
	Edges  []float64
	HasSum bool

	// Replica identifies the stream's active Prometheus replica.
	Replica uint64
}

// LayoutOf returns the layout recorded in a checkpoint. The layout has edges only if the checkpoint
// belongs to a scraped stream with explicit buckets.
func LayoutOf(checkpoint []byte) Layout {
	_, body := Split(checkpoint)
	s, _, _ := decodeScrapedState(body)
	if !s.lastHistogram.isExplicit() {
		return Layout{Replica: s.activeReplicaHash}
	}
	return Layout{s.lastHistogram.explicitBuckets.edges, isKnown(s.lastHistogram.sum), s.activeReplicaHash}
}

// isNativeActive reports whether a scraped stream's checkpoint holds a native histogram, and no
// classic point is ahead of it.
func isNativeActive(body []byte) bool {
	s, exists, _ := decodeScrapedState(body)
	return exists && !s.lastHistogram.isExplicit() && s.classicAheadSince == 0
}

// deferToNativeForm decides whether a classic point, which is not older than the checkpoint s, must defer
// to the native form. If wait is true, the point adds no values, and next replaces s.
func (s scrapedState) deferToNativeForm(p Point, all histogram) (next scrapedState, wait bool) {
	switch {
	case s.lastHistogram.isExplicit():
		return s, false
	case p.At == s.lastPointAt:
		return s, true
	case p.Replica == s.activeReplicaHash && s.lowerCountsSince == 0 && (all.totalCount() < s.lastHistogram.totalCount() || s.restartedBy(p)):
		// Record the restart now: the counts may have caught up when the wait is over.
		none, _ := newHistogram(Point{}) // an empty histogram is always valid
		return scrapedState{lastPointAt: p.At - 1, countedSince: p.At - 1, startedAt: min(p.Start, p.At-1), activeReplicaHash: p.Replica, classicAheadSince: p.At, lastHistogram: none}, true
	case s.classicAheadSince != 0:
		return s, p.At-s.classicAheadSince < int64(nativeTimeout)
	case all.totalCount() == s.lastHistogram.totalCount():
		return s, false // without new values, the point can only refresh the checkpoint
	}
	s.classicAheadSince = p.At
	return s, true
}

// chooseFinerHistogram chooses the histogram to keep in the checkpoint when p adds no values. The point may be
// classic while the checkpoint is native, or the reverse.
func (s scrapedState) chooseFinerHistogram(p Point, all histogram) (best histogram, better bool) {
	switch {
	case s.lastHistogram.isExplicit() == all.isExplicit():
		return s.lastHistogram.chooseFinerHistogram(all)
	case p.Classic && s.classicAheadSince == 0:
		return s.lastHistogram, false
	}
	return all, true
}

// mayOmitValues reports whether p is a native point that may have fewer values than the classic
// checkpoint s without a restart. A native histogram omits infinite and NaN values from its
// buckets, and then has no finite sum.
func (s scrapedState) mayOmitValues(p Point) bool {
	return s.lastHistogram.isExplicit() && p.Explicit == nil && p.Histogram.Sum == nil
}
