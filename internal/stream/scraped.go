package stream

import (
	"cmp"
	"encoding/binary"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// replicaTimeout is how long the Prometheus replica whose points a stream counts must be silent
// before another replica takes over. For the same time after a takeover, a point with lower counts
// is treated as late, not as a restart. A shorter timeout makes replicas alternate needlessly
// between scrapes. A longer timeout delays the values after a replica dies.
const replicaTimeout = 30 * time.Second

// scrapedState is the checkpoint body of a stream that Prometheus scrapes.
type scrapedState struct {
	lastPointAt       int64     // time of the active replica's last point
	countedSince      int64     // values of the process after this time are counted
	activeReplicaHash uint64    // identifies the Prometheus replica whose points are counted
	lowerCountsSince  int64     // time of the first point with lower counts after a replica takeover, or 0
	startedAt         int64     // start time of the histogram, or 0 if unknown
	classicAheadSince int64     // time of the first classic point since the last native point, or 0
	lastHistogram     histogram // histogram of the last counted point
}

// applyScrapedPoint subtracts the last counted point from p. The two may come from different
// Prometheus replicas, because all replicas scrape the same counters.
//
// Only the points of one replica, the active replica, are counted. It is stored per stream, not
// globally, which has three advantages. The active replica changes atomically with the values. A
// process that only one replica can reach is still counted. Separate pairs of Prometheus servers
// can use the same replica names.
//
// A decrease in the counts means that the process has restarted, if both points come from the same
// replica. A point from another replica may be older than its timestamp suggests. Such a point is
// treated as late until the counts have stayed lower for replicaTimeout. A new start time shows a
// restart regardless of the counts.
func applyScrapedPoint(checkpoint []byte, p Point, buf *binBuffer) (adds *sketch.Sketch, body []byte, verdict Verdict, restarted bool, err error) {
	last, exists, err := buf.decodeScrapedState(checkpoint)
	if err != nil {
		return nil, nil, 0, false, err
	}
	all, err := newHistogram(p)
	switch {
	case err != nil:
		return nil, nil, 0, false, err
	case !exists:
		return nil, firstCheckpointBody(p, all, false), Baseline, false, nil
	case p.At < last.lastPointAt:
		return nil, checkpoint, Late, false, nil
	}
	next := last
	added, verdict, changed := next.applyPoint(p, all)
	if !changed {
		return nil, checkpoint, verdict, false, nil
	}
	if verdict == Counted {
		adds, err = added.toSketch()
	}
	return adds, next.encode(), verdict, next.countedSince != last.countedSince && verdict != Baseline, err
}

// applyPoint updates s with a point that is not older than s. If the verdict is Counted, added
// holds the new values. changed is false if s was left unmodified.
func (s *scrapedState) applyPoint(p Point, all histogram) (added histogram, verdict Verdict, changed bool) {
	if p.Provisional && (p.At != s.lastPointAt || all.totalCount() != s.lastHistogram.totalCount()) {
		return histogram{}, Superseded, false
	}
	if p.Classic {
		if waiting, wait := s.deferToNativeForm(p, all); wait {
			*s = waiting
			return histogram{}, Superseded, true
		}
	}
	next := scrapedState{lastPointAt: p.At, countedSince: s.countedSince, startedAt: p.Start, activeReplicaHash: p.Replica, lastHistogram: all}
	added, grew := all.minus(s.lastHistogram)
	newStart := s.isRestartShownBy(p)
	grew = grew && !newStart
	same, better := grew && added.isEmpty(), false
	if same {
		next.lastHistogram, better = s.chooseFinerHistogram(p, all)
	}
	switch sinceLastPoint := p.At - s.lastPointAt; {
	case same && !better && s.lowerCountsSince == 0 && s.classicAheadSince == 0 && sinceLastPoint < int64(Refresh):
		return added, Repeated, false // no new values, from whichever replica
	case p.Replica != s.activeReplicaHash && sinceLastPoint < int64(replicaTimeout):
		return added, Superseded, false
	case same:
		verdict = Repeated
	case grew:
		verdict = Counted
	case !newStart && s.mayOmitValues(p):
		next.countedSince, verdict = p.At, Baseline
	case !newStart && sinceLastPoint == 0:
		return added, Late, false
	case !newStart && s.mayBeFromLaggingReplica(p):
		next.lowerCountsSince, next.startedAt, next.lastHistogram, verdict = cmp.Or(s.lowerCountsSince, p.At), s.startedAt, s.lastHistogram, Late
		if p.Classic {
			next.classicAheadSince = s.classicAheadSince
		}
	default: // the process has restarted
		next.countedSince = p.At - 1 // just before the point, because its values are counted
		if added, verdict = all, Counted; all.isEmpty() {
			verdict = Repeated
		}
	}
	*s = next
	return added, verdict, true
}

// mayBeFromLaggingReplica reports whether a point with fewer values than s may be an outdated
// scrape by another replica, and not a restart.
func (s scrapedState) mayBeFromLaggingReplica(p Point) bool {
	if s.lowerCountsSince == 0 {
		return p.Replica != s.activeReplicaHash
	}
	return p.At-s.lowerCountsSince < int64(replicaTimeout)
}

// isRestartShownBy reports whether the start time of p shows that the process has restarted since the
// last point of s. It requires s to have a start time too. Start times come from the target's
// clock, which may be ahead of the clock that set s.lastPointAt.
func (s scrapedState) isRestartShownBy(p Point) bool {
	return s.startedAt != 0 && p.Start > s.lastPointAt
}

// encode returns the checkpoint body of a scraped stream. The field "lower" holds lastPointAt -
// lowerCountsSince + 1, or 0 if lowerCountsSince is 0. All numbers except the replica are minimal
// uvarints.
//
//	0      1
//	+------+----+------------+---------------+-------+-----------+
//	| 0x31 | at | at - since | replica, 8 BE | lower | histogram |
//	+------+----+------------+---------------+-------+-----------+
//
// If startedAt or classicAheadSince is set, a second encoding is used, which requires cluster
// format 3. Both fields are in Unix nanoseconds, and at least one is not 0.
//
//	+------+----+------------+---------------+-------+-------+-------+-----------+
//	| 0x32 | at | at - since | replica, 8 BE | lower | start | ahead | histogram |
//	+------+----+------------+---------------+-------+-------+-------+-----------+
func (s scrapedState) encode() []byte {
	b := binary.AppendUvarint(append(make([]byte, 0, 32+s.lastHistogram.sizeHint()), scrapedVersion), uint64(s.lastPointAt))
	b = binary.AppendUvarint(b, uint64(s.lastPointAt-s.countedSince))
	b = binary.BigEndian.AppendUint64(b, s.activeReplicaHash)
	lower := uint64(0)
	if s.lowerCountsSince != 0 {
		lower = uint64(s.lastPointAt-s.lowerCountsSince) + 1
	}
	if b = binary.AppendUvarint(b, lower); s.needsExtendedEncoding() {
		b[0] = scrapedExtendedVersion
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.startedAt)), uint64(s.classicAheadSince))
	}
	return s.lastHistogram.appendTo(b)
}

// needsExtendedEncoding reports whether s has fields that only the 0x32 encoding can store.
func (s scrapedState) needsExtendedEncoding() bool {
	return s.startedAt != 0 || s.classicAheadSince != 0
}

// decodeScrapedState decodes the checkpoint body of a scraped stream. It returns false if the body
// is empty, as for a new stream.
func decodeScrapedState(b []byte) (s scrapedState, exists bool, err error) {
	return (*binBuffer)(nil).decodeScrapedState(b)
}

func (buf *binBuffer) decodeScrapedState(b []byte) (s scrapedState, exists bool, err error) {
	if len(b) == 0 {
		return scrapedState{}, false, nil
	}
	r := buf.newDecoder(b)
	version := r.Byte("version")
	if version != scrapedVersion && version != scrapedExtendedVersion {
		return scrapedState{}, false, ErrCorrupt
	}
	s.lastPointAt = r.readTime(0)
	after := r.Uvarint("after")
	r.failUnless(after < uint64(s.lastPointAt))
	s.countedSince = s.lastPointAt - int64(after)
	s.activeReplicaHash = r.Uint64("replica")
	if lower := r.Uvarint("lower"); lower > 0 {
		r.failUnless(lower <= uint64(s.lastPointAt))
		s.lowerCountsSince = s.lastPointAt - int64(lower-1)
	}
	if version == scrapedExtendedVersion {
		s.startedAt, s.classicAheadSince = r.readTime(0), r.readTime(0)
		r.failUnless(s.needsExtendedEncoding() && s.startedAt <= s.lastPointAt)
	}
	s.lastHistogram = r.readHistogram()
	if r.Err != nil || len(r.Rest) > 0 || s.lastPointAt == 0 || s.activeReplicaHash == 0 {
		return scrapedState{}, false, ErrCorrupt
	}
	return s, true, nil
}

// A process may expose the same histogram in both classic and native form. Both forms have the same
// key and share one checkpoint, which holds the counts of the active form. Totals are compared
// across forms, so each value is counted once when the active form changes. The native form is
// finer, and becomes active immediately. A classic point may simply have overtaken the native point
// of the same scrape, so the classic form becomes active only after native points have stopped.

// nativeTimeout is how long classic points are ignored after the native points of the same
// histogram stop. With a shorter timeout, a lagging remote-write shard causes values to be counted
// in the coarser classic form. A longer timeout delays values when the native form ends without a
// stale marker.
const nativeTimeout = 30 * time.Second

// Layout lists the bucket edges of a classic histogram, and whether it has a sum, as recorded in
// its checkpoint.
type Layout struct {
	// Edges are the bucket edges in ascending order, without the edges between two empty buckets.
	Edges  []float64
	HasSum bool

	// Replica identifies the Prometheus replica whose points are counted for the stream.
	Replica uint64
}

// LayoutOf returns the Layout recorded in a checkpoint. The result has bucket edges only if the
// checkpoint belongs to a scraped stream with explicit buckets.
func LayoutOf(checkpoint []byte) Layout {
	_, body := Split(checkpoint)
	s, _, _ := decodeScrapedState(body)
	if !s.lastHistogram.isExplicit() {
		return Layout{Replica: s.activeReplicaHash}
	}
	return Layout{s.lastHistogram.explicitBuckets.edges, isKnown(s.lastHistogram.sum), s.activeReplicaHash}
}

// isNativeActive reports whether a scraped stream's checkpoint holds a native histogram, and no
// newer classic point has been recorded.
func isNativeActive(body []byte) bool {
	s, exists, _ := decodeScrapedState(body)
	return exists && !s.lastHistogram.isExplicit() && s.classicAheadSince == 0
}

// deferToNativeForm decides whether the classic point p must be ignored because the native form of
// the histogram may still deliver its values. p must not be older than the checkpoint s. If wait is
// true, p adds no values, and next replaces s.
func (s scrapedState) deferToNativeForm(p Point, all histogram) (next scrapedState, wait bool) {
	switch {
	case s.lastHistogram.isExplicit():
		return s, false
	case p.At == s.lastPointAt:
		return s, true
	case p.Replica == s.activeReplicaHash && s.lowerCountsSince == 0 && (all.totalCount() < s.lastHistogram.totalCount() || s.isRestartShownBy(p)):
		// Record the restart now. After nativeTimeout the counts may be back at their old level,
		// which would hide the restart.
		empty, _ := newHistogram(Point{}) // an empty histogram is always valid
		return scrapedState{lastPointAt: p.At - 1, countedSince: p.At - 1, startedAt: min(p.Start, p.At-1), activeReplicaHash: p.Replica, classicAheadSince: p.At, lastHistogram: empty}, true
	case s.classicAheadSince != 0:
		return s, p.At-s.classicAheadSince < int64(nativeTimeout)
	case all.totalCount() == s.lastHistogram.totalCount():
		return s, false // without new values, the point can only refresh the checkpoint
	}
	s.classicAheadSince = p.At
	return s, true
}

// chooseFinerHistogram chooses the histogram to keep in the checkpoint when p adds no values. The
// point may be classic while the checkpoint is native, or the reverse.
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
