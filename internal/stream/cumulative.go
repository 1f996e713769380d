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
	// maxStartTimes limits the process start times for which one cumulative checkpoint keeps a last
	// point. Each start time adds a histogram of a few hundred bytes to every write. With a smaller
	// limit, processes that share an identity, such as a job that runs every minute, are rejected
	// sooner.
	maxStartTimes = 32

	// startTimeRetention is how long a checkpoint remembers a process start time after the last
	// point with that start time. Age is measured from the checkpoint's newest point, which may lie
	// up to window.MaxFuture in the future.
	//
	// A forgotten start time must be older than MaxStartAge, or a further point with it would be
	// counted in full again. A shorter retention would also forget running processes, whose stored
	// point can be as old as Refresh plus their export interval.
	startTimeRetention = MaxStartAge + window.MaxFuture
)

// processState is the part of a checkpoint that belongs to one process, identified by its start
// time. It holds the last point of that process. After a restart, a checkpoint briefly holds two
// processes, because points of the old process may still be in flight. It holds several permanently
// if processes share an identity.
type processState struct {
	startedAt, lastPointAt int64
	valuesIngestedSince    int64 // values after this time are counted; 0 if all values since the start are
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
	processes, err := buf.decodeProcessStates(checkpoint)
	if err != nil {
		return nil, nil, 0, err
	}
	all, err := newHistogram(p)
	if err != nil {
		return nil, nil, 0, err
	}
	i, found := slices.BinarySearchFunc(processes, p.Start, func(r processState, start int64) int { return cmp.Compare(r.startedAt, start) })
	verdict, added := Counted, all
	switch {
	case !found:
		begun := processState{startedAt: p.Start}
		if p.hasUnknownStart() || !isFirstPointAllNew(processes, p.Start, now) {
			verdict = Baseline
			if !all.isEmpty() || p.Start == 0 {
				begun.valuesIngestedSince = p.At
			}
		}
		processes = slices.Insert(processes, i, begun)
	case p.At < processes[i].lastPointAt:
		return nil, checkpoint, Late, nil
	default:
		d, grew := all.minus(processes[i].lastHistogram)
		switch {
		case grew && d.isEmpty():
			var better bool
			if all, better = processes[i].lastHistogram.chooseFinerHistogram(all); !better && p.At-processes[i].lastPointAt < int64(Refresh) {
				return nil, checkpoint, Repeated, nil
			}
			verdict = Repeated
		case grew:
			added = d
		case p.At == processes[i].lastPointAt:
			return nil, checkpoint, Late, nil
		case p.Start != 0:
			return nil, checkpoint, Conflict, nil
		default: // the process has restarted
			// the point's values are ingested, so ingestion starts just before its timestamp
			processes[i].valuesIngestedSince = p.At - 1
		}
	}
	processes[i].lastPointAt, processes[i].lastHistogram = p.At, all
	if processes = dropExpiredProcessStates(processes); len(processes) > maxStartTimes {
		return nil, checkpoint, Conflict, nil
	}
	next := encodeProcessStates(processes)
	if added.isEmpty() {
		return nil, next, Repeated, nil
	}
	if verdict != Counted {
		return nil, next, verdict, nil
	}
	adds, err := added.toSketch()
	return adds, next, Counted, err
}

// isFirstPointAllNew reports whether all values in the first point of a process can be ingested.
// That is so if the process started recently, or after the newest point in the checkpoint.
func isFirstPointAllNew(processes []processState, start int64, now time.Time) bool {
	if start == 0 {
		return false
	}
	return start > now.Add(-MaxStartAge).UnixNano() || len(processes) > 0 && start > newestPointAt(processes)
}

// newestPointAt returns the latest lastPointAt in processes.
func newestPointAt(processes []processState) int64 {
	at := int64(math.MinInt64)
	for _, r := range processes {
		at = max(at, r.lastPointAt)
	}
	return at
}

// dropExpiredProcessStates removes each element of processes whose last point is more than
// startTimeRetention older than the newest point.
func dropExpiredProcessStates(processes []processState) []processState {
	oldest := newestPointAt(processes) - int64(startTimeRetention)
	return slices.DeleteFunc(processes, func(r processState) bool { return r.lastPointAt < oldest })
}

// encodeProcessStates encodes the checkpoint body of a cumulative stream: its processes, sorted by
// start time, each with its last point. The first start is in Unix nanoseconds, and each later
// start is relative to the previous start. The field "since" holds valuesIngestedSince - start + 1,
// or 0 if valuesIngestedSince is 0. All numbers are minimal uvarints.
//
//	0      1
//	+------+-------+------------+-------+-----------+-------+------------+-------+-----------+---
//	| 0x21 | start | at - start | since | histogram | start | at - start | since | histogram | ...
//	+------+-------+------------+-------+-----------+-------+------------+-------+-----------+---
func encodeProcessStates(processes []processState) []byte {
	size := 0
	for i := range processes {
		size += 24 + processes[i].lastHistogram.sizeHint()
	}
	b := append(make([]byte, 0, size), cumulativeVersion)
	start := int64(0)
	for _, r := range processes {
		b = binary.AppendUvarint(b, uint64(r.startedAt-start))
		b = binary.AppendUvarint(b, uint64(r.lastPointAt-r.startedAt))
		since := uint64(0)
		if r.valuesIngestedSince != 0 {
			since = uint64(r.valuesIngestedSince-r.startedAt) + 1
		}
		b = r.lastHistogram.appendTo(binary.AppendUvarint(b, since))
		start = r.startedAt
	}
	return b
}

func decodeProcessStates(b []byte) ([]processState, error) {
	return (*binBuffer)(nil).decodeProcessStates(b)
}

func (buf *binBuffer) decodeProcessStates(b []byte) ([]processState, error) {
	if len(b) == 0 {
		return nil, nil
	}
	r := buf.newDecoder(b)
	if r.Byte("version") != cumulativeVersion {
		return nil, ErrCorrupt
	}
	var processes []processState
	start := int64(0)
	for len(r.Rest) > 0 {
		next := processState{startedAt: r.readTime(start)}
		next.lastPointAt = r.readTime(next.startedAt)
		if since := r.Uvarint("since"); since > 0 {
			r.failUnless(since-1 <= uint64(next.lastPointAt-next.startedAt))
			next.valuesIngestedSince = next.startedAt + int64(since-1)
			r.failUnless(next.valuesIngestedSince > 0)
		}
		next.lastHistogram = r.readHistogram()
		r.failUnless((len(processes) == 0 || start < next.startedAt) && len(processes) < maxStartTimes)
		processes = append(processes, next)
		start = next.startedAt
	}
	if r.Err != nil || len(processes) == 0 {
		return nil, ErrCorrupt
	}
	return processes, nil
}
