package stream

import "time"

// A process may expose one histogram both classic and native. Both forms have the same key,
// and so one checkpoint, which holds the counts of the form that is heard. Totals are
// compared across forms, so a change of form counts every value once. The native form is
// finer, and is heard at once. A classic point may merely have overtaken its native twin, so
// the classic form is heard only after the native one has stopped.

// nativeSilence is how long classic points must stay ahead of a native checkpoint until they
// are heard. With less, a lagging shard gets values counted in the coarser form. With more,
// values are counted later when the native form ends without a stale marker.
const nativeSilence = 30 * time.Second

// Layout describes the series of a classic histogram as far as its checkpoint tells.
type Layout struct {
	// Edges are ascending, and omit those between two empty buckets.
	Edges  []float64
	HasSum bool

	// Replica is the one that is heard.
	Replica uint64
}

// LayoutOf returns the layout in a checkpoint. It has no edges unless that is of a scraped
// stream with explicit buckets.
func LayoutOf(checkpoint []byte) Layout {
	_, body := Split(checkpoint)
	s, _, _ := decodeScrape(body)
	if !s.counts.isExplicit() {
		return Layout{Replica: s.replica}
	}
	return Layout{s.counts.explicit.edges, known(s.counts.sum), s.replica}
}

// hearsNative reports whether a scraped stream has native points that no classic one is ahead of.
func hearsNative(body []byte) bool {
	s, known, _ := decodeScrape(body)
	return known && !s.counts.isExplicit() && s.ahead == 0
}

// awaitNative decides about a classic point that is not older than the checkpoint s. If it
// returns true, the point adds nothing, and next replaces s.
func (s scrape) awaitNative(p Point, all counts) (next scrape, wait bool) {
	switch {
	case s.counts.isExplicit():
		return s, false
	case p.At == s.at:
		return s, true
	case p.Replica == s.replica && s.doubt == 0 && (all.total() < s.counts.total() || s.restartedBy(p)):
		// Record the restart now: the counts may have caught up when the wait is over.
		none, _ := newCounts(Point{}) // an empty histogram is valid
		return scrape{at: p.At - 1, since: p.At - 1, start: min(p.Start, p.At-1), replica: p.Replica, ahead: p.At, counts: none}, true
	case s.ahead != 0:
		return s, p.At-s.ahead < int64(nativeSilence)
	case all.total() == s.counts.total():
		return s, false // it can only refresh the checkpoint
	}
	s.ahead = p.At
	return s, true
}

// refine is counts.refine for a point that may be of another form than the checkpoint.
func (s scrape) refine(p Point, all counts) (best counts, better bool) {
	switch {
	case s.counts.isExplicit() == all.isExplicit():
		return s.counts.refine(all)
	case p.Classic && s.ahead == 0:
		return s.counts, false
	}
	return all, true
}

// hidesValues reports whether a native point may have fewer values than the explicit buckets
// of s without a restart. It leaves out infinite values and NaN, and then has no sum.
func (s scrape) hidesValues(p Point) bool {
	return s.counts.isExplicit() && p.Explicit == nil && p.Histogram.Sum == nil
}
