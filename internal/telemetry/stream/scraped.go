package stream

import (
	"cmp"
	"encoding/binary"
	"time"
)

// A stream ingests the points of one Prometheus replica at a time. replicaTimeout is how long that
// replica must be silent before another replica takes over. A shorter timeout makes replicas
// alternate needlessly between scrapes. A longer timeout delays the values after a replica dies.
//
// The new replica may lag. So for another replicaTimeout, its lower counts are treated as late data
// and not as a restart.
const replicaTimeout = 30 * time.Second

// scrapedState is the checkpoint body of a stream that Prometheus scrapes.
type scrapedState struct {
	lastPointAt         int64  // time of the active replica's last point
	valuesIngestedSince int64  // the process's values are ingested from this time on; earlier values are not
	activeReplicaHash   uint64 // identifies the Prometheus replica whose points are counted
	// countsDecreasedAt is set while a Prometheus replica that has taken over the stream reports
	// lower counts than the checkpoint. It is the time of the first such point, and otherwise 0.
	countsDecreasedAt int64
	startedAt         int64 // start time of the histogram, or 0 if unknown
	// waitingForNativeSince is set while the histogram arrives only in classic form, although the
	// checkpoint is native. It is the time of the first such classic point, or 0.
	waitingForNativeSince int64
	lastHistogram         histogram // histogram of the last counted point
}

// applyScrapedPoint computes the point's new values, by subtracting the last ingested point.
// The two points may come from different Prometheus replicas, since all replicas scrape the same
// counters.
//
// A stream ingests the points of only one replica at a time, its active replica. Each stream
// chooses its own, which has three advantages:
//
//   - The choice is committed atomically with the values.
//   - A process that only one replica can reach is still ingested.
//   - Separate pairs of Prometheus servers can use the same replica names.
//
// Lower counts from another replica may only be outdated, so they are judged as a fall only once
// they have lasted for replicaTimeout.
func (c *comparison) applyScrapedPoint(checkpoint []byte, buf *binBuffer) (next []byte, d decision, err error) {
	s, exists, err := buf.decodeScrapedState(checkpoint)
	last := s.process()
	if s.countsDecreasedAt != 0 { // the histogram is still that of the previous replica
		last.lastPointAt = s.countsDecreasedAt - int64(replicaTimeout)
	}
	c.setCheckpoint(last)

	switch p := &c.point; {
	case err != nil:
		return nil, d, err
	case !exists:
		return firstCheckpointBody(*p, c.histogram, false), decision{verdict: Baseline}, nil
	case p.At < s.lastPointAt && p.Replica != s.activeReplicaHash:
		return checkpoint, decision{verdict: Late, reason: &ReasonSuperseded}, nil
	case p.At < s.lastPointAt:
		return checkpoint, c.decideLate(), nil
	}
	d, changed := s.applyPoint(c)
	if !changed {
		return checkpoint, d, nil
	}
	return s.encode(), d, nil
}

// process returns the part of the state that scraped streams share with OTLP streams.
func (s *scrapedState) process() processState {
	return processState{startedAt: s.startedAt, lastPointAt: s.lastPointAt, valuesIngestedSince: s.valuesIngestedSince, lastHistogram: s.lastHistogram}
}

// applyPoint updates the checkpoint s with the point of c, and reports whether s changed. The point
// must not be older than the checkpoint.
func (s *scrapedState) applyPoint(c *comparison) (d decision, changed bool) {
	p, all := c.point, c.histogram
	if p.Classic {
		if move, wait := s.waitForNativePoint(c); wait {
			return decision{move: move, verdict: Superseded}, true
		}
	}
	next := scrapedState{lastPointAt: p.At, startedAt: p.Start, activeReplicaHash: p.Replica, lastHistogram: all}
	added, grew := all.minus(s.lastHistogram)
	newStart, sinceLastPoint := s.startTimeShowsRestart(p) && !p.Conflicting, p.At-s.lastPointAt
	isRedundant := false
	if grew && !newStart && added.isEmpty() {
		var better bool
		next.lastHistogram, better = s.chooseFinerHistogram(p, all)
		isRedundant = !better && s.countsDecreasedAt == 0 && s.waitingForNativeSince == 0 && sinceLastPoint < int64(Refresh)
	}
	switch {
	case !isRedundant && p.Replica != s.activeReplicaHash && sinceLastPoint < int64(replicaTimeout):
		return decision{verdict: Superseded}, false
	case newStart:
		c.settleStep(all.totalCount(), false)
		d = c.acceptRestart()
	case !grew && s.mayLackNonFiniteValues(p):
		d = decision{move: rebase, verdict: Baseline}
	case !grew && s.mayBeFromLaggingReplica(p):
		next.countsDecreasedAt, next.startedAt, next.lastHistogram = cmp.Or(s.countsDecreasedAt, p.At), s.startedAt, s.lastHistogram
		d = decision{verdict: Late, reason: &ReasonSuperseded}
		if p.Classic {
			next.waitingForNativeSince = s.waitingForNativeSince
		}
	default:
		if d = c.decide(added, grew); d.move == stay || d.move == advance && isRedundant {
			return d, false
		}
	}
	next.valuesIngestedSince = d.move.ingestedSince(c.last.valuesIngestedSince, p.At)
	*s = next
	return d, true
}

// mayBeFromLaggingReplica is called for a point with fewer values than the checkpoint. It reports
// whether the point may be an outdated scrape from another Prometheus replica.
func (s scrapedState) mayBeFromLaggingReplica(p Point) bool {
	if s.countsDecreasedAt == 0 {
		return p.Replica != s.activeReplicaHash
	}
	return p.At-s.countsDecreasedAt < int64(replicaTimeout)
}

// startTimeShowsRestart reports whether the start time of p proves a restart, by being later than
// the checkpoint's last point. The two times come from different clocks, the target's and
// Prometheus'. As a guard against clock skew, the result is false unless the checkpoint has a start
// time too.
func (s scrapedState) startTimeShowsRestart(p Point) bool {
	return s.startedAt != 0 && p.Start > s.lastPointAt
}

// encode returns the checkpoint body of a scraped stream. All numbers except the replica are
// minimal uvarints.
//
//	0      1
//	+------+----+------------+---------------+-------+-----------+
//	| 0x31 | at | at - since | replica, 8 BE | lower | histogram |
//	+------+----+------------+---------------+-------+-----------+
//
//	at     lastPointAt
//	since  valuesIngestedSince
//	lower  lastPointAt - countsDecreasedAt + 1, or 0 if countsDecreasedAt is 0
//
// A second encoding adds two times in Unix nanoseconds. It is used only if one of them is not 0.
//
//	+------+----+------------+---------------+-------+-------+---------+-----------+
//	| 0x32 | at | at - since | replica, 8 BE | lower | start | waiting | histogram |
//	+------+----+------------+---------------+-------+-------+---------+-----------+
//
//	start    startedAt
//	waiting  waitingForNativeSince
func (s scrapedState) encode() []byte {
	b := make([]byte, 0, 32+s.lastHistogram.sizeHint()+8*len(s.lastHistogram.layout))
	b = binary.AppendUvarint(append(b, scrapedVersion), uint64(s.lastPointAt))
	b = binary.AppendUvarint(b, uint64(s.lastPointAt-s.valuesIngestedSince))
	b = binary.BigEndian.AppendUint64(b, s.activeReplicaHash)
	lower := uint64(0)
	if s.countsDecreasedAt != 0 {
		lower = uint64(s.lastPointAt-s.countsDecreasedAt) + 1
	}
	b = binary.AppendUvarint(b, lower)
	if s.needsExtendedEncoding() {
		b[0] = scrapedExtendedVersion
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.startedAt)), uint64(s.waitingForNativeSince))
	}
	return s.lastHistogram.appendWithLayout(b)
}

// needsExtendedEncoding reports whether the checkpoint has a start time or is waiting for a native
// point. Only the encoding with the version byte 0x32 can store those two fields.
func (s scrapedState) needsExtendedEncoding() bool {
	return s.startedAt != 0 || s.waitingForNativeSince != 0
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
	s.valuesIngestedSince = s.lastPointAt - int64(after)
	s.activeReplicaHash = r.Uint64("replica")
	if lower := r.Uvarint("lower"); lower > 0 {
		r.failUnless(lower <= uint64(s.lastPointAt))
		s.countsDecreasedAt = s.lastPointAt - int64(lower-1)
	}
	if version == scrapedExtendedVersion {
		s.startedAt, s.waitingForNativeSince = r.readTime(0), r.readTime(0)
		r.failUnless(s.needsExtendedEncoding() && s.startedAt <= s.lastPointAt)
	}
	s.lastHistogram = r.readHistogramWithLayout()
	if r.Err != nil || len(r.Rest) > 0 || s.lastPointAt == 0 || s.activeReplicaHash == 0 {
		return scrapedState{}, false, ErrCorrupt
	}
	return s, true, nil
}

// A process may expose the same histogram in both classic and native form. Both forms share one key
// and one checkpoint, and only one form is ingested at a time. When the stream switches forms, it
// subtracts the total counts, so each value is counted once.
//
// The native form is finer, so the stream switches to it immediately. The stream switches to the
// classic form only after native points have stopped, because a classic point may merely have
// overtaken the native point of the same scrape.

// nativeTimeout is how long classic points are ignored after the native points of the same
// histogram stop. With a shorter timeout, a lagging remote-write shard causes values to be counted
// in the coarser classic form. A longer timeout delays values when the native form ends without a
// stale marker.
const nativeTimeout = 30 * time.Second

// Layout describes the series that a classic histogram had at its last checkpoint: the edges of its
// buckets, and whether it had a _sum series.
type Layout struct {
	// Edges are the bucket edges in ascending order. Unless the checkpoint has a layout, they lack the
	// edges between two empty buckets.
	Edges  []float64
	HasSum bool

	// Replica identifies the Prometheus replica whose points are counted for the stream.
	Replica uint64
	// IngestedSince is the time of the stream's baseline or last restart. Older points are late.
	IngestedSince int64
	// LastPointAt and Total are the time and the number of values of the checkpoint's point.
	LastPointAt int64
	Total       uint64
}

// LayoutOf returns the Layout recorded in a checkpoint. The result has bucket edges only if the
// checkpoint belongs to a scraped stream with explicit buckets.
func LayoutOf(checkpoint []byte) Layout {
	_, body := Split(checkpoint)
	s, _, _ := decodeScrapedState(body)
	l := Layout{Replica: s.activeReplicaHash, IngestedSince: s.valuesIngestedSince, LastPointAt: s.lastPointAt, Total: s.lastHistogram.totalCount()}
	if !s.lastHistogram.isExplicit() {
		return l
	}

	l.Edges, l.HasSum = s.lastHistogram.layout, isKnown(s.lastHistogram.sum)
	if len(l.Edges) == 0 {
		l.Edges = s.lastHistogram.explicitBuckets.edges
	}
	return l
}

// isIngestingNativeForm reports whether a scraped stream currently takes its values from the native
// form of the histogram. That is so if the checkpoint holds a native histogram, and no classic
// point has arrived since.
func isIngestingNativeForm(body []byte) bool {
	s, exists, _ := decodeScrapedState(body)
	return exists && !s.lastHistogram.isExplicit() && s.waitingForNativeSince == 0
}

// waitForNativePoint reports whether the classic point of c must be ignored, because the same
// values may still arrive as a native histogram. If so, the caller must store s as the checkpoint.
// The point must not be older than the checkpoint.
func (s *scrapedState) waitForNativePoint(c *comparison) (_ move, wait bool) {
	switch p := c.point; {
	case s.lastHistogram.isExplicit():
		return stay, false
	case p.At == s.lastPointAt:
		return stay, true
	case p.Replica == s.activeReplicaHash && s.countsDecreasedAt == 0 && (s.startTimeShowsRestart(p) || !c.histogram.contains(s.lastHistogram) && c.mayBeRestart() && c.isOrdinaryRestart()):
		// The classic point shows that the process has restarted. Record the restart now, and do
		// not wait for a native point. By then the counts might have regained their old level,
		// which would hide the restart.
		c.leaveCounter()
		empty, _ := newHistogram(Point{}) // building an empty histogram cannot fail
		*s = scrapedState{
			lastPointAt: p.At - 1, valuesIngestedSince: p.At - 1, startedAt: min(p.Start, p.At-1),
			activeReplicaHash: p.Replica, waitingForNativeSince: p.At, lastHistogram: empty,
		}
		return restart, true
	case s.waitingForNativeSince != 0:
		return stay, p.At-s.waitingForNativeSince < int64(nativeTimeout)
	case c.histogram.totalCount() == s.lastHistogram.totalCount():
		return stay, false // the classic point has no new values, so there is no reason to wait for a native point
	}
	s.waitingForNativeSince = c.point.At
	return stay, true
}

// chooseFinerHistogram picks the histogram to keep in the checkpoint when p adds no values: the
// stored histogram, or the point's histogram (all). One may be classic and the other native. The
// second result is true if the checkpoint is worth rewriting.
func (s scrapedState) chooseFinerHistogram(p Point, all histogram) (best histogram, better bool) {
	switch {
	case s.lastHistogram.isExplicit() == all.isExplicit():
		return s.lastHistogram.chooseFinerHistogram(all)
	case p.Classic && s.waitingForNativeSince == 0:
		return s.lastHistogram, false
	}
	return all, true
}

// mayLackNonFiniteValues reports whether a drop in the counts may be due to infinite or NaN values,
// and not to a restart. Only the buckets of a classic histogram count such values. So the counts
// drop when a native point p follows a classic checkpoint. A point that had such values is
// recognised by its missing sum.
func (s scrapedState) mayLackNonFiniteValues(p Point) bool {
	return s.lastHistogram.isExplicit() && p.Explicit == nil && p.Histogram.Sum == nil
}
