package stream

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxRuns is how many runs a cumulative stream remembers. Each costs as much as a
	// histogram, some hundred bytes in every write. With fewer, processes that share an
	// identity, such as a job that runs every minute, are refused sooner.
	maxRuns = 32

	// runEnds is how far a run may fall behind the newest one before it is forgotten. A shorter
	// time would forget live runs, which lag by up to Refresh and their export interval, and
	// would count them again: a run that is forgotten must be older than MaxStartAge, and the
	// newest may be ahead by window.MaxFuture.
	runEnds = MaxStartAge + window.MaxFuture
)

// run is the last point that a process sent since it started. A stream has several for a
// while after a process started again, as points of the old one may still be on their way, and
// all the time where processes share an identity.
type run struct {
	start, at int64
	since     int64 // time from which on values are counted; 0 if all are since the start
	counts    counts
}

// nextCumulative counts what a point adds to the last one with the same start. From cluster
// format 2 on, a checkpoint has one run, and Stream.begin judges the first point.
//
// A start that is not remembered begins a run. Its first point counts whole if none of it can
// have been counted: because it started after all that is remembered, or lately. Otherwise it
// is the baseline.
//
// Fewer values than before mean that the process started again, if the start is not known.
// With a known start they are a conflict, as that would have changed: several processes send
// as one. Forked workers do, with the start and the identity of their parent. To count each
// point whole would count the same values over and over.
func nextCumulative(remembered []byte, p Point, now time.Time, tmp *scratch) (*sketch.Sketch, []byte, Verdict, error) {
	runs, err := tmp.decodeRuns(remembered)
	if err != nil {
		return nil, nil, 0, err
	}
	all, err := newCounts(p)
	if err != nil {
		return nil, nil, 0, err
	}
	i, found := slices.BinarySearchFunc(runs, p.Start, func(r run, start int64) int { return cmp.Compare(r.start, start) })
	what, added := Counted, all
	switch {
	case !found:
		begun := run{start: p.Start}
		if p.unknownStart() || !countsWhole(runs, p.Start, now) {
			what = Baseline
			if !all.empty() || p.Start == 0 {
				begun.since = p.At
			}
		}
		runs = slices.Insert(runs, i, begun)
	case p.At < runs[i].at:
		return nil, remembered, Late, nil
	default:
		d, grew := all.minus(runs[i].counts)
		switch {
		case grew && d.empty():
			var better bool
			if all, better = runs[i].counts.refine(all); !better && p.At-runs[i].at < int64(Refresh) {
				return nil, remembered, Repeated, nil
			}
			what = Repeated
		case grew:
			added = d
		case p.At == runs[i].at:
			return nil, remembered, Late, nil
		case p.Start != 0:
			return nil, remembered, Conflict, nil
		default: // another process
			runs[i].since = p.At - 1 // unlike a baseline's, the values of this point are counted
		}
	}
	runs[i].at, runs[i].counts = p.At, all
	if runs = forget(runs); len(runs) > maxRuns {
		return nil, remembered, Conflict, nil
	}
	next := encodeRuns(runs)
	if added.empty() {
		return nil, next, Repeated, nil
	}
	if what != Counted {
		return nil, next, what, nil
	}
	adds, err := added.sketch()
	return adds, next, Counted, err
}

// countsWhole tells whether no value since a start that is not remembered was counted.
func countsWhole(runs []run, start int64, now time.Time) bool {
	if start == 0 {
		return false
	}
	return start > now.Add(-MaxStartAge).UnixNano() || len(runs) > 0 && start > newest(runs)
}

// newest returns the time of the last point of all runs.
func newest(runs []run) int64 {
	at := int64(math.MinInt64)
	for _, r := range runs {
		at = max(at, r.at)
	}
	return at
}

// forget removes the runs that have ended.
func forget(runs []run) []run {
	oldest := newest(runs) - int64(runEnds)
	return slices.DeleteFunc(runs, func(r run) bool { return r.at < oldest })
}

// encodeRuns writes the memory of a cumulative stream: the runs by their start, each with
// its last point. The first start is the time since 1970, others are the time since the start
// before. Since is its distance from the start plus one, and 0 where there is none. All numbers
// are shortest uvarints.
//
//	0      1
//	+------+-------+------------+-------+--------+-------+------------+-------+--------+---
//	| 0x21 | start | at - start | since | counts | start | at - start | since | counts | ...
//	+------+-------+------------+-------+--------+-------+------------+-------+--------+---
func encodeRuns(runs []run) []byte {
	size := 0
	for i := range runs {
		size += 24 + runs[i].counts.sizeHint()
	}
	b := append(make([]byte, 0, size), cumulativeVersion)
	start := int64(0)
	for _, r := range runs {
		b = binary.AppendUvarint(b, uint64(r.start-start))
		b = binary.AppendUvarint(b, uint64(r.at-r.start))
		since := uint64(0)
		if r.since != 0 {
			since = uint64(r.since-r.start) + 1
		}
		b = r.counts.append(binary.AppendUvarint(b, since))
		start = r.start
	}
	return b
}

func decodeRuns(b []byte) ([]run, error) { return (*scratch)(nil).decodeRuns(b) }

func (tmp *scratch) decodeRuns(b []byte) ([]run, error) {
	if len(b) == 0 {
		return nil, nil
	}
	r := tmp.reader(b)
	if r.Byte("version") != cumulativeVersion {
		return nil, ErrCorrupt
	}
	var runs []run
	start := int64(0)
	for len(r.Rest) > 0 {
		next := run{start: r.time(start)}
		next.at = r.time(next.start)
		if since := r.Uvarint("since"); since > 0 {
			r.check(since-1 <= uint64(next.at-next.start))
			next.since = next.start + int64(since-1)
			r.check(next.since > 0)
		}
		next.counts = r.counts()
		r.check((len(runs) == 0 || start < next.start) && len(runs) < maxRuns)
		runs = append(runs, next)
		start = next.start
	}
	if r.Err != nil || len(runs) == 0 {
		return nil, ErrCorrupt
	}
	return runs, nil
}
