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
	// maxRuns limits how many runs of a process, each with its own start time, a cumulative
	// checkpoint holds. Each run adds a histogram, a few hundred bytes, to every write. With a
	// smaller limit, processes that share an identity, such as a job that runs every minute, are
	// rejected sooner.
	maxRuns = 32

	// runRetention is how long a checkpoint keeps a run of a process (one start time) after the
	// run's last point. The time is measured from the checkpoint's newest point, which may be up to
	// window.MaxFuture in the future. A removed run must have started more than MaxStartAge ago, or
	// its values would be counted again. A shorter time would also remove live runs, whose stored
	// points lag by up to Refresh plus their export interval.
	runRetention = MaxStartAge + window.MaxFuture
)

// processRun is one run of a process, identified by its start time, with the last point that it has
// sent. A stream has several runs for a while after a restart, because points of the old process
// may still be in flight. A stream has several runs permanently if processes share an identity.
type processRun struct {
	startedAt, lastPointAt int64
	countedSince           int64 // values after this time are counted; 0 if all values since the start are
	lastHistogram          histogram
}

// applyCumulativePoint finds the checkpoint's last point with the same start time as p, and
// subtracts it from p. From cluster format 2 on, a checkpoint holds only one start time, and
// Stream.applyFirstPoint handles the first point.
//
// A start time that is not in the checkpoint is added to it. The first point with that start time
// is counted in full if none of its values can have been counted before: the process started
// recently, or after every point in the checkpoint. Otherwise the point is a baseline.
//
// If the point has no start time, a decrease in the counts means that the process has restarted. If
// it has a start time, a restart would have changed that time, so a decrease is a conflict: several
// processes send under one identity. Forked workers do so, because they inherit their parent's
// start time and identity. Counting each of their points in full would count the same values
// repeatedly.
func applyCumulativePoint(checkpoint []byte, p Point, now time.Time, buf *binBuffer) (*sketch.Sketch, []byte, Verdict, error) {
	runs, err := buf.decodeRuns(checkpoint)
	if err != nil {
		return nil, nil, 0, err
	}
	all, err := newHistogram(p)
	if err != nil {
		return nil, nil, 0, err
	}
	i, found := slices.BinarySearchFunc(runs, p.Start, func(r processRun, start int64) int { return cmp.Compare(r.startedAt, start) })
	verdict, added := Counted, all
	switch {
	case !found:
		begun := processRun{startedAt: p.Start}
		if p.hasUnknownStart() || !canCountInFull(runs, p.Start, now) {
			verdict = Baseline
			if !all.isEmpty() || p.Start == 0 {
				begun.countedSince = p.At
			}
		}
		runs = slices.Insert(runs, i, begun)
	case p.At < runs[i].lastPointAt:
		return nil, checkpoint, Late, nil
	default:
		d, grew := all.minus(runs[i].lastHistogram)
		switch {
		case grew && d.isEmpty():
			var better bool
			if all, better = runs[i].lastHistogram.chooseFinerHistogram(all); !better && p.At-runs[i].lastPointAt < int64(Refresh) {
				return nil, checkpoint, Repeated, nil
			}
			verdict = Repeated
		case grew:
			added = d
		case p.At == runs[i].lastPointAt:
			return nil, checkpoint, Late, nil
		case p.Start != 0:
			return nil, checkpoint, Conflict, nil
		default: // the process has restarted
			runs[i].countedSince = p.At - 1 // just before the point, because its values are counted
		}
	}
	runs[i].lastPointAt, runs[i].lastHistogram = p.At, all
	if runs = dropExpiredRuns(runs); len(runs) > maxRuns {
		return nil, checkpoint, Conflict, nil
	}
	next := encodeRuns(runs)
	if added.isEmpty() {
		return nil, next, Repeated, nil
	}
	if verdict != Counted {
		return nil, next, verdict, nil
	}
	adds, err := added.toSketch()
	return adds, next, Counted, err
}

// canCountInFull reports whether the first point with a new start time holds only uncounted values.
// That is so if start is recent, or is after every point in runs.
func canCountInFull(runs []processRun, start int64, now time.Time) bool {
	if start == 0 {
		return false
	}
	return start > now.Add(-MaxStartAge).UnixNano() || len(runs) > 0 && start > newestPointAt(runs)
}

// newestPointAt returns the latest lastPointAt in runs.
func newestPointAt(runs []processRun) int64 {
	at := int64(math.MinInt64)
	for _, r := range runs {
		at = max(at, r.lastPointAt)
	}
	return at
}

// dropExpiredRuns removes each element of runs whose last point is more than runRetention older
// than the newest point.
func dropExpiredRuns(runs []processRun) []processRun {
	oldest := newestPointAt(runs) - int64(runRetention)
	return slices.DeleteFunc(runs, func(r processRun) bool { return r.lastPointAt < oldest })
}

// encodeRuns encodes the checkpoint body of a cumulative stream: its process runs, sorted by start time,
// each with its last point. The first start is in Unix nanoseconds, and each later start is
// relative to the previous start. The field "since" holds countedSince - start + 1, or 0 if
// countedSince is 0. All numbers are minimal uvarints.
//
//	0      1
//	+------+-------+------------+-------+-----------+-------+------------+-------+-----------+---
//	| 0x21 | start | at - start | since | histogram | start | at - start | since | histogram | ...
//	+------+-------+------------+-------+-----------+-------+------------+-------+-----------+---
func encodeRuns(runs []processRun) []byte {
	size := 0
	for i := range runs {
		size += 24 + runs[i].lastHistogram.sizeHint()
	}
	b := append(make([]byte, 0, size), cumulativeVersion)
	start := int64(0)
	for _, r := range runs {
		b = binary.AppendUvarint(b, uint64(r.startedAt-start))
		b = binary.AppendUvarint(b, uint64(r.lastPointAt-r.startedAt))
		since := uint64(0)
		if r.countedSince != 0 {
			since = uint64(r.countedSince-r.startedAt) + 1
		}
		b = r.lastHistogram.appendTo(binary.AppendUvarint(b, since))
		start = r.startedAt
	}
	return b
}

func decodeRuns(b []byte) ([]processRun, error) { return (*binBuffer)(nil).decodeRuns(b) }

func (buf *binBuffer) decodeRuns(b []byte) ([]processRun, error) {
	if len(b) == 0 {
		return nil, nil
	}
	r := buf.newDecoder(b)
	if r.Byte("version") != cumulativeVersion {
		return nil, ErrCorrupt
	}
	var runs []processRun
	start := int64(0)
	for len(r.Rest) > 0 {
		next := processRun{startedAt: r.readTime(start)}
		next.lastPointAt = r.readTime(next.startedAt)
		if since := r.Uvarint("since"); since > 0 {
			r.failUnless(since-1 <= uint64(next.lastPointAt-next.startedAt))
			next.countedSince = next.startedAt + int64(since-1)
			r.failUnless(next.countedSince > 0)
		}
		next.lastHistogram = r.readHistogram()
		r.failUnless((len(runs) == 0 || start < next.startedAt) && len(runs) < maxRuns)
		runs = append(runs, next)
		start = next.startedAt
	}
	if r.Err != nil || len(runs) == 0 {
		return nil, ErrCorrupt
	}
	return runs, nil
}
