package stream

import (
	"bytes"
	"cmp"
	"slices"
)

// Salvage decides whether a lost write to a stream must be repeated, after this cluster was
// restored to an older state. It compares three checkpoints, which must have the same key:
//
//   - checkpoint: the stream's current checkpoint in this cluster.
//   - from: the checkpoint before the lost write, or nil for a new stream.
//   - to: the checkpoint after the lost write.
//
// The verdict describes the values of the lost write:
//
//   - Counted: all are missing. The caller commits them together with the returned checkpoint.
//   - Repeated, Late: all have been counted.
//   - Conflict: only some have been counted, or it is impossible to decide.
//
// In every case, later points of the sender are counted once. Salvage cannot detect values that
// were counted under a checkpoint that is now evicted. The caller must rule that out.
func Salvage(checkpoint, from, to []byte) (next []byte, verdict Verdict, err error) {
	var own, before, after streamState
	if err := cmp.Or(own.load(checkpoint), before.load(from), after.load(to)); err != nil {
		return checkpoint, Conflict, err
	}
	// Equal states must have equal bytes, but a checkpoint of an old format has no layout.
	ownBody, fromBody, toBody := withoutLayout(own.checkpointBody), withoutLayout(before.checkpointBody), withoutLayout(after.checkpointBody)

	held := &before.evidence.held
	isSameHold := held.isSameHold(&own.evidence.held)
	isUnchanged := bytes.Equal(checkpoint, from) && !bytes.Equal(from, to) ||
		isSameHold && bytes.Equal(ownBody, fromBody) && !held.isSameHold(&after.evidence.held)
	if isUnchanged && len(toBody) > 0 {
		next = toBody // the bodies may be equal, if the write has only confirmed held values
	} else if next, verdict, err = salvageCheckpointBody(ownBody, fromBody, toBody); verdict != Counted || err != nil {
		return checkpoint, verdict, err
	}

	// This cluster may have counted the held values without a further point, and the write may include them.
	if held.kind != notHeld && !isSameHold && len(checkpoint) > 0 {
		return checkpoint, Conflict, nil
	}

	header := after.Header
	if own.LastMs > header.LastMs {
		header = own.Header
	}
	if header.Sender == 0 {
		return next, Counted, nil
	}
	header.LastMs = max(header.LastMs, ceilMs(lastPointTime(next)))

	// The evidence may describe other points than the merged body, so it is kept only for held values. Their
	// names come from this cluster. Without names, no leader settles the values before a later lost write does.
	var kept evidence
	if after.evidence.held.kind != notHeld {
		kept = after.evidence
		kept.series = own.evidence.series
	}
	return header.encodeWithBody(kept.appendTo(nil), next), Counted, nil
}

// IsDelta reports whether a checkpoint is that of a delta stream. Later points of any other stream make up
// for lost ones.
func IsDelta(checkpoint []byte) bool {
	_, body := Split(checkpoint)
	return len(body) > 0 && (body[0] == deltaVersion || body[0] == deltaSegmentsVersion)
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

// salvageDelta implements Salvage for a stream of delta points. It finds the time intervals that
// the lost write added, and checks whether the current checkpoint already contains them.
func salvageDelta(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	covered, err := decodeMergedIntervals(checkpoint)
	before, err1 := decodeMergedIntervals(from)
	after, err2 := decodeMergedIntervals(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	var verdicts salvageVerdictSet
	for _, in := range after {
		if in.start == 0 && len(before) == 0 && len(after) > 1 && to[0] == deltaSegmentsVersion {
			// Skip the interval that starts at 0. It holds no values: a new stream records it only
			// to reject old points that are resent.
			continue
		}
		// Find the time that the lost write added, by removing the intervals that its checkpoint
		// had before.
		for _, b := range before {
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
	intervals := make([]ingestedInterval, len(covered))
	for i, in := range covered {
		intervals[i] = ingestedInterval{interval: in, maySpanSeveralPoints: true}
	}
	return encodeIngestedIntervals(intervals), verdicts.combinedVerdict(), nil
}

// decodeMergedIntervals returns the counted intervals of a delta stream, from either encoding.
func decodeMergedIntervals(body []byte) ([]interval, error) {
	intervals, err := decodeIngestedIntervals(body)
	return mergeAdjacentIntervals(intervals), err
}

// salvageVerdictSet records which verdicts occurred for one salvaged write. The write gets one
// verdict for each time interval or process start time in it.
type salvageVerdictSet [Superseded + 1]bool

func (v *salvageVerdictSet) addInterval(covered []interval, in interval) []interval {
	covered, verdict := addInterval(covered, in)
	v[verdict] = true
	return covered
}

// combinedVerdict returns the verdict for the whole write. It is Conflict unless all parts of the
// write have the same verdict.
func (v *salvageVerdictSet) combinedVerdict() Verdict {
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

// salvageCumulative implements Salvage for a cumulative stream. For each process in the lost write,
// it compares the salvaged point with that process's point in the current checkpoint.
//
// A later current point includes the salvaged values. These values are then already ingested,
// unless they became part of this cluster's baseline.
func salvageCumulative(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	processes, err := decodeProcessStates(checkpoint)
	before, err1 := decodeProcessStates(from)
	after, err2 := decodeProcessStates(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	byStart := func(r processState, start int64) int { return cmp.Compare(r.startedAt, start) }
	// A checkpoint of format 1 has forgotten every process whose last point is before this time.
	oldest := newestPointAt(processes) - int64(startTimeRetention)
	var verdicts salvageVerdictSet
	for _, r := range after {
		var last processState
		if i, ok := slices.BinarySearchFunc(before, r.startedAt, byStart); ok {
			last = before[i]
		}
		if last.lastPointAt == r.lastPointAt {
			continue
		}
		i, found := slices.BinarySearchFunc(processes, r.startedAt, byStart)
		if !found {
			// The process is old enough to have expired from the checkpoint. This cluster may or
			// may not have ingested its points.
			if len(processes) > 0 && max(last.lastPointAt, r.startedAt) < oldest {
				verdicts[Conflict] = true
				continue
			}
			// This cluster has ingested nothing from the process, so record that ingestion begins
			// with the salvaged values.
			r.valuesIngestedSince = max(r.valuesIngestedSince, last.lastPointAt)
			processes = slices.Insert(processes, i, r)
			verdicts[Counted] = true
			continue
		}
		current := processes[i]
		hasStartTime := r.startedAt != 0 // an equal, known start time identifies the same process
		switch {
		case current.lastPointAt >= r.lastPointAt && current.lastHistogram.contains(r.lastHistogram) && (hasStartTime && current.valuesIngestedSince == 0 || wasIngestingSameProcess(current.valuesIngestedSince, r.valuesIngestedSince, last.lastPointAt)):
			verdicts[Late] = true
		case current.lastPointAt < r.lastPointAt && current.lastHistogram.mayHoldSameValues(last.lastHistogram) && (hasStartTime || wasIngestingSameProcess(current.valuesIngestedSince, r.valuesIngestedSince, last.lastPointAt)):
			r.valuesIngestedSince = current.valuesIngestedSince
			processes[i] = r
			verdicts[Counted] = true
		default:
			verdicts[Conflict] = true
		}
	}
	if len(processes) > maxStartTimes {
		return nil, Conflict, nil
	}
	return encodeProcessStates(processes), verdicts.combinedVerdict(), nil
}

// wasIngestingSameProcess reports whether this cluster was already ingesting the salvaged process
// when the salvaged values were measured. Its arguments are times:
//
//   - current: when this cluster began to ingest the stream.
//   - lost: when the lost log began to ingest the stream.
//   - previousAt: the last point before the salvaged values.
func wasIngestingSameProcess(current, lost, previousAt int64) bool {
	return current == lost || lost < current && current <= previousAt
}

// salvageScraped implements Salvage for a stream that Prometheus scrapes. Scraped points often have
// no start time, so it does not use start times to identify the process.
func salvageScraped(checkpoint, from, to []byte) ([]byte, Verdict, error) {
	current, exists, err := decodeScrapedState(checkpoint)
	last, _, err1 := decodeScrapedState(from)
	after, _, err2 := decodeScrapedState(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	switch {
	case !exists:
		// This cluster has ingested nothing from the stream, so record that ingestion begins with
		// the salvaged values.
		after.valuesIngestedSince = max(after.valuesIngestedSince, last.lastPointAt)
	case !wasIngestingSameProcess(current.valuesIngestedSince, after.valuesIngestedSince, last.lastPointAt):
		return nil, Conflict, nil
	case current.lastPointAt >= after.lastPointAt && current.lastHistogram.contains(after.lastHistogram):
		return nil, Late, nil
	case current.lastPointAt < after.lastPointAt && current.countsDecreasedAt == 0 && current.lastHistogram.mayHoldSameValues(last.lastHistogram):
		after.valuesIngestedSince = current.valuesIngestedSince
	default:
		return nil, Conflict, nil
	}
	return after.encode(), Counted, nil
}

// mayHoldSameValues reports whether h and o can be histograms of the same values. They may have
// different buckets, and either may lack the sum.
func (h histogram) mayHoldSameValues(o histogram) bool {
	return h.contains(o) && o.contains(h) && (h.sum == o.sum || !isKnown(h.sum) || !isKnown(o.sum))
}

// contains reports whether h includes all values of the histogram earlier, as a later histogram of
// the same process would.
func (h histogram) contains(earlier histogram) bool {
	_, ok := h.minus(earlier)
	return ok
}
