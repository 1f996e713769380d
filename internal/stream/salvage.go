package stream

import (
	"bytes"
	"cmp"
	"slices"
)

// Salvage decides whether salvaged values of a stream are missing from this cluster, which has been
// restored to an older state. The arguments from and to are the stream's checkpoints before and
// after the lost write; from is nil for a new stream. checkpoint is the stream's current
// checkpoint. All three must belong to the same key. The verdict is one of:
//
//   - Counted: all the values are missing. The caller commits them together with the checkpoint next.
//   - Repeated, Late: all the values have been counted.
//   - Conflict: only some of the values have been counted, or it is impossible to decide.
//
// In every case, later points of the sender are counted once. The caller must rule out that this
// cluster has counted the values and then removed the stream's checkpoint.
func Salvage(checkpoint, from, to []byte) (next []byte, verdict Verdict, err error) {
	own, ownBody := Split(checkpoint)
	_, fromBody := Split(from)
	header, toBody := Split(to)
	if next, verdict, err = salvageCheckpointBody(ownBody, fromBody, toBody); verdict != Counted || err != nil {
		return checkpoint, verdict, err
	}
	if own.LastMs > header.LastMs {
		header = own
	}
	if header.Sender == 0 {
		return next, Counted, nil
	}
	header.LastMs = max(header.LastMs, ceilMs(lastPointTime(next)))
	return header.encodeWithBody(next), Counted, nil
}

// salvageCheckpointBody implements Salvage on checkpoint bodies, without their headers.
func salvageCheckpointBody(checkpoint, from, to []byte) (next []byte, verdict Verdict, err error) {
	switch {
	case len(to) == 0:
		return checkpoint, Conflict, ErrCorrupt
	case bytes.Equal(checkpoint, to):
		return checkpoint, Repeated, nil
	case bytes.Equal(checkpoint, from):
		return to, Counted, nil
	}
	switch to[0] {
	case deltaVersion, deltaSegmentsVersion:
		next, verdict, err = salvageDelta(checkpoint, from, to)
	case cumulativeVersion:
		next, verdict, err = salvageCumulative(checkpoint, from, to)
	default:
		next, verdict, err = salvageScraped(checkpoint, from, to)
	}
	if verdict != Counted || err != nil {
		return checkpoint, verdict, err
	}
	return next, Counted, nil
}

// salvageDelta checks whether the intervals that the lost log added to a delta stream are covered
// by the current checkpoint.
func salvageDelta(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	covered, err := decodeCoveredIntervals(checkpoint)
	before, err1 := decodeCoveredIntervals(from)
	after, err2 := decodeCoveredIntervals(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	var verdicts verdictSet
	for _, in := range after {
		if in.start == 0 && len(before) == 0 && len(after) > 1 && to[0] == deltaSegmentsVersion {
			continue // this interval holds no values; applyFirstDelta adds it to block replays
		}
		for _, b := range before { // subtract the intervals that were covered before the lost write
			if b.end <= in.start || b.start >= in.end {
				continue
			}
			if b.start > in.start {
				covered = verdicts.addInterval(covered, interval{in.start, b.start})
			}
			in.start = b.end
		}
		if in.start < in.end {
			covered = verdicts.addInterval(covered, in)
		}
	}
	if to[0] == deltaVersion && (len(checkpoint) == 0 || checkpoint[0] == deltaVersion) {
		return encodeIntervals(covered), verdicts.combinedVerdict(), nil
	}
	segments := make([]deltaSegment, len(covered))
	for i, in := range covered {
		segments[i] = deltaSegment{in, true}
	}
	return encodeSegments(segments), verdicts.combinedVerdict(), nil
}

// decodeCoveredIntervals returns the counted intervals of a delta stream, from either encoding.
func decodeCoveredIntervals(body []byte) ([]interval, error) {
	segments, err := decodeSegments(body)
	return joinSegments(segments), err
}

// verdictSet holds the verdicts on the parts of one salvaged write.
type verdictSet [Superseded + 1]bool

func (v *verdictSet) addInterval(covered []interval, in interval) []interval {
	covered, verdict := addInterval(covered, in)
	v[verdict] = true
	return covered
}

// combinedVerdict returns the verdict that all parts share, or Conflict if they differ.
func (v *verdictSet) combinedVerdict() Verdict {
	only := Conflict
	for verdict, present := range v {
		if present && only != Conflict {
			return Conflict
		}
		if present {
			only = Verdict(verdict)
		}
	}
	return only
}

// salvageCumulative returns the verdict of Salvage for a cumulative stream. For each start time
// that the lost write changed, it looks at the current checkpoint's last point with that start
// time. If that point is later, it includes the salvaged values. The values have then been counted,
// unless this cluster's baseline for the start time came after them.
func salvageCumulative(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	runs, err := decodeRuns(checkpoint)
	before, err1 := decodeRuns(from)
	after, err2 := decodeRuns(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	byStart := func(r processRun, start int64) int { return cmp.Compare(r.startedAt, start) }
	// start times whose last point is older than this have been removed
	oldest := newestPointAt(runs) - int64(runRetention)
	var verdicts verdictSet
	for _, r := range after {
		var last processRun
		if i, ok := slices.BinarySearchFunc(before, r.startedAt, byStart); ok {
			last = before[i]
		}
		if last.lastPointAt == r.lastPointAt {
			continue
		}
		i, found := slices.BinarySearchFunc(runs, r.startedAt, byStart)
		if !found {
			// This cluster may have counted the points with this start time, and then removed their
			// state.
			if len(runs) > 0 && max(last.lastPointAt, r.startedAt) < oldest {
				verdicts[Conflict] = true
				continue
			}
			r.countedSince = max(r.countedSince, last.lastPointAt) // values before the salvaged write have not been counted
			runs = slices.Insert(runs, i, r)
			verdicts[Counted] = true
			continue
		}
		current := runs[i]
		hasStartTime := r.startedAt != 0 // an equal, known start time identifies the same process
		switch {
		case current.lastPointAt >= r.lastPointAt && current.lastHistogram.contains(r.lastHistogram) && (hasStartTime && current.countedSince == 0 || wasCountingSameProcess(current.countedSince, r.countedSince, last.lastPointAt)):
			verdicts[Late] = true
		case current.lastPointAt < r.lastPointAt && current.lastHistogram.mayEqual(last.lastHistogram) && (hasStartTime || wasCountingSameProcess(current.countedSince, r.countedSince, last.lastPointAt)):
			r.countedSince = current.countedSince
			runs[i] = r
			verdicts[Counted] = true
		default:
			verdicts[Conflict] = true
		}
	}
	if len(runs) > maxRuns {
		return nil, Conflict, nil
	}
	return encodeRuns(runs), verdicts.combinedVerdict(), nil
}

// wasCountingSameProcess reports whether this cluster and the lost log have counted the same
// process, and this cluster began no later than the salvaged values. current and lost are the
// countedSince times of this cluster and of the lost log. previousAt is the time of the last point
// before the salvaged values.
func wasCountingSameProcess(current, lost, previousAt int64) bool {
	return current == lost || lost < current && current <= previousAt
}

// salvageScraped returns the verdict of Salvage for a stream that Prometheus scrapes. It does not
// rely on a start time.
func salvageScraped(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	current, exists, err := decodeScrapedState(checkpoint)
	last, _, err1 := decodeScrapedState(from)
	after, _, err2 := decodeScrapedState(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	switch {
	case !exists:
		after.countedSince = max(after.countedSince, last.lastPointAt) // values before the salvaged write have not been counted
	case !wasCountingSameProcess(current.countedSince, after.countedSince, last.lastPointAt):
		return nil, Conflict, nil
	case current.lastPointAt >= after.lastPointAt && current.lastHistogram.contains(after.lastHistogram):
		return nil, Late, nil
	case current.lastPointAt < after.lastPointAt && current.lowerCountsSince == 0 && current.lastHistogram.mayEqual(last.lastHistogram):
		after.countedSince = current.countedSince
	default:
		return nil, Conflict, nil
	}
	return after.encode(), Counted, nil
}

// mayEqual reports whether h and o can be histograms of the same values. They may have different
// buckets, and either may lack the sum.
func (h histogram) mayEqual(o histogram) bool {
	return h.contains(o) && o.contains(h) && (h.sum == o.sum || !isKnown(h.sum) || !isKnown(o.sum))
}

// contains reports whether h includes all values of the histogram earlier, as a later histogram of
// the same process would.
func (h histogram) contains(earlier histogram) bool {
	_, ok := h.minus(earlier)
	return ok
}
