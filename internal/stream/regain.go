package stream

import (
	"bytes"
	"cmp"
	"slices"
)

// Regain tells whether a stream lacks values that another history of the cluster has counted,
// as clusters do that went back to an older state. That history remembered from when it counted
// them, and to afterwards; from is nil for a new stream. Remembered is what the stream remembers
// here.
//
//   - Counted: it lacks them all. They are to be counted together with the memory next.
//   - Repeated, Late: it has counted them all.
//   - Conflict: neither can be told, or it has counted a part.
//
// What the sender sends later counts once in any case. All memories are of one key. The caller
// makes sure that the stream cannot have counted the values and forgotten all about them.
func Regain(remembered, from, to []byte) (next []byte, what Verdict, err error) {
	own, ownBody := Split(remembered)
	_, fromBody := Split(from)
	header, toBody := Split(to)
	if next, what, err = regainBody(ownBody, fromBody, toBody); what != Counted || err != nil {
		return remembered, what, err
	}
	if own.LastMs > header.LastMs {
		header = own
	}
	if header.Sender == 0 {
		return next, Counted, nil
	}
	header.LastMs = max(header.LastMs, ceilMs(lastPoint(next)))
	return header.wrap(next), Counted, nil
}

// regainBody is Regain for checkpoints without their headers.
func regainBody(remembered, from, to []byte) (next []byte, what Verdict, err error) {
	switch {
	case len(to) == 0:
		return remembered, Conflict, ErrCorrupt
	case bytes.Equal(remembered, to):
		return remembered, Repeated, nil
	case bytes.Equal(remembered, from):
		return to, Counted, nil
	}
	switch to[0] {
	case deltaVersion, piecesVersion:
		next, what, err = regainDelta(remembered, from, to)
	case cumulativeVersion:
		next, what, err = regainCumulative(remembered, from, to)
	default:
		next, what, err = regainScraped(remembered, from, to)
	}
	if what != Counted || err != nil {
		return remembered, what, err
	}
	return next, Counted, nil
}

// regainDelta compares the time that the other history has covered.
func regainDelta(remembered, from, to []byte) ([]byte, Verdict, error) {
	covered, err := decodeCovered(remembered)
	before, err1 := decodeCovered(from)
	after, err2 := decodeCovered(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	var all verdicts
	for _, in := range after {
		if in.start == 0 && len(before) == 0 && len(after) > 1 && to[0] == piecesVersion {
			continue // the horizon of a new stream, which holds no values
		}
		for _, b := range before { // what is left of the interval
			if b.end <= in.start || b.start >= in.end {
				continue
			}
			if b.start > in.start {
				covered = all.cover(covered, interval{in.start, b.start})
			}
			in.start = b.end
		}
		if in.start < in.end {
			covered = all.cover(covered, in)
		}
	}
	if to[0] == deltaVersion && (len(remembered) == 0 || remembered[0] == deltaVersion) {
		return encodeIntervals(covered), all.verdict(), nil
	}
	pieces := make([]piece, len(covered))
	for i, in := range covered {
		pieces[i] = piece{in, true}
	}
	return encodePieces(pieces), all.verdict(), nil
}

// decodeCovered returns the counted time of a delta stream in either format.
func decodeCovered(body []byte) ([]interval, error) {
	pieces, err := decodePieces(body)
	return joinPieces(pieces), err
}

// verdicts are those about parts of what was counted together.
type verdicts [Unheard + 1]bool

func (v *verdicts) cover(covered []interval, in interval) []interval {
	covered, what := cover(covered, in)
	v[what] = true
	return covered
}

// verdict is the one that all have.
func (v *verdicts) verdict() Verdict {
	only := Conflict
	for what, said := range v {
		if said && only != Conflict {
			return Conflict
		}
		if said {
			only = Verdict(what)
		}
	}
	return only
}

// regainCumulative compares the runs that the other history has changed. A later point of a run
// holds the values, and they are counted unless the run began with a baseline behind them here.
func regainCumulative(remembered, from, to []byte) ([]byte, Verdict, error) {
	runs, err := decodeRuns(remembered)
	before, err1 := decodeRuns(from)
	after, err2 := decodeRuns(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	byStart := func(r run, start int64) int { return cmp.Compare(r.start, start) }
	oldest := newest(runs) - int64(runEnds) // of those that are not forgotten
	var all verdicts
	for _, r := range after {
		var last run
		if i, ok := slices.BinarySearchFunc(before, r.start, byStart); ok {
			last = before[i]
		}
		if last.at == r.at {
			continue
		}
		i, found := slices.BinarySearchFunc(runs, r.start, byStart)
		if !found {
			if len(runs) > 0 && max(last.at, r.start) < oldest { // it may have been counted here beyond that, and be forgotten
				all[Conflict] = true
				continue
			}
			r.since = max(r.since, last.at) // what came before is not counted
			runs = slices.Insert(runs, i, r)
			all[Counted] = true
			continue
		}
		now := runs[i]
		started := r.start != 0 // and so it is the same process
		switch {
		case now.at >= r.at && now.counts.holds(r.counts) && (started && now.since == 0 || sinceBefore(now.since, r.since, last.at)):
			all[Late] = true
		case now.at < r.at && now.counts.equal(last.counts) && (started || sinceBefore(now.since, r.since, last.at)):
			r.since = now.since
			runs[i] = r
			all[Counted] = true
		default:
			all[Conflict] = true
		}
	}
	if len(runs) > maxRuns {
		return nil, Conflict, nil
	}
	return encodeRuns(runs), all.verdict(), nil
}

// sinceBefore tells whether the values behind last of a process that the other history counts
// since a time are of one that is counted here since now.
func sinceBefore(now, since, last int64) bool { return now == since || since < now && now <= last }

// regainScraped compares counts whose start nobody knows.
func regainScraped(remembered, from, to []byte) ([]byte, Verdict, error) {
	now, known, err := decodeScrape(remembered)
	last, _, err1 := decodeScrape(from)
	after, _, err2 := decodeScrape(to)
	if err := cmp.Or(err, err1, err2); err != nil {
		return nil, Conflict, err
	}
	switch {
	case !known:
		after.since = max(after.since, last.at) // what came before is not counted
	case !sinceBefore(now.since, after.since, last.at):
		return nil, Conflict, nil
	case now.at >= after.at && now.counts.holds(after.counts):
		return nil, Late, nil
	case now.at < after.at && now.doubt == 0 && now.counts.equal(last.counts):
		after.since = now.since
	default:
		return nil, Conflict, nil
	}
	return after.encode(), Counted, nil
}

// equal tells whether both can be histograms of the same values. They may differ in their
// layout, and in whether the sum is known.
func (c counts) equal(o counts) bool {
	return c.holds(o) && o.holds(c) && (c.sum == o.sum || !known(c.sum) || !known(o.sum))
}

// holds tells whether c can be a later histogram of a process than the other one.
func (c counts) holds(earlier counts) bool {
	_, ok := c.minus(earlier)
	return ok
}
