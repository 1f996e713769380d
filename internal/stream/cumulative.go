package stream

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxStartTimes limits the processes that one cumulative checkpoint tracks. Processes that
	// share an identity, such as the runs of a job, are told apart by their start times. Each adds
	// a histogram of a few hundred bytes to every write. With a smaller limit, the points of such
	// processes are rejected sooner.
	maxStartTimes = 32

	// startTimeRetention is how long a checkpoint remembers a process after the process's last
	// point.
	//
	// A process may be forgotten only once its start is older than MaxStartAge. Otherwise its next
	// point would be counted in full again. window.MaxFuture is added because age is measured from
	// the checkpoint's newest point, which may lie that far in the future.
	//
	// A shorter retention would also forget running processes. Their stored point can be as old as
	// Refresh plus their export interval.
	startTimeRetention = MaxStartAge + window.MaxFuture
)

// processState is the part of a checkpoint that belongs to one process, identified by its start
// time. It holds the last point of that process. After a restart, a checkpoint briefly holds two
// processes, because points of the old process may still be in flight. It holds several permanently
// if processes share an identity.
type processState struct {
	startedAt, lastPointAt int64
	valuesIngestedSince    int64 // the process's values are ingested from this time on; 0 means from its start
	lastHistogram          histogram
}

// applyCumulativePoint computes the new values of an OTLP point, by subtracting the last point of the same
// process. A process is identified by its start time. (From cluster format 2 on, a checkpoint holds
// only one process, and Stream.applyFirstPoint handles its first point.)
//
// An unknown process is added to the checkpoint. Its first point is counted in full if isNewProcess
// holds, and otherwise becomes a baseline.
func (c *comparison) applyCumulativePoint(checkpoint []byte, now time.Time, buf *binBuffer) (next []byte, d decision, err error) {
	processes, err := buf.decodeProcessStates(checkpoint)
	if err != nil {
		return nil, d, err
	}
	p, all := &c.point, c.histogram
	i, found := slices.BinarySearchFunc(processes, p.Start, func(r processState, start int64) int { return cmp.Compare(r.startedAt, start) })
	if found {
		c.setCheckpoint(processes[i])
		if p.At < c.last.lastPointAt {
			return checkpoint, c.decideLate(), nil
		}
		if d = c.decide(all.minus(c.last.lastHistogram)); d.move == stay {
			return checkpoint, d, nil
		}
		if d.verdict == Repeated {
			var better bool
			if all, better = c.last.lastHistogram.chooseFinerHistogram(all); !better && p.At-c.last.lastPointAt < int64(Refresh) {
				return checkpoint, d, nil
			}
		}
		processes[i].valuesIngestedSince = d.move.ingestedSince(c.last.valuesIngestedSince, p.At)
	} else {
		begun := processState{startedAt: p.Start}
		d = decision{verdict: Counted, added: all}
		if p.hasUnknownStart() || !isNewProcess(processes, p.Start, now) {
			if !all.isEmpty() {
				d.verdict = Baseline
			}
			if !all.isEmpty() || p.Start == 0 {
				begun.valuesIngestedSince = p.At
			}
		}
		processes = slices.Insert(processes, i, begun)
	}
	processes[i].lastPointAt, processes[i].lastHistogram = p.At, all
	if processes = dropExpiredProcessStates(processes); len(processes) > maxStartTimes {
		return checkpoint, decision{verdict: Conflict}, nil
	}
	return encodeProcessStates(processes), d, nil
}

// isNewProcess reports whether all values in the first point of a process can be ingested. That is
// so if the process started recently, or after the newest point in the checkpoint. None of its
// values can then have been counted before.
func isNewProcess(processes []processState, start int64, now time.Time) bool {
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

// dropExpiredProcessStates removes the processes that have sent no point for longer than
// startTimeRetention. The newest point of any process serves as the current time.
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
		size += 24 + processes[i].lastHistogram.sizeHint() + 8*len(processes[i].lastHistogram.layout)
	}
	b := append(make([]byte, 0, size), cumulativeVersion)
	start := int64(0)
	for i, r := range processes {
		if i > 0 {
			r.lastHistogram.layout = nil // the state file shares only the first layout, and others would be large
		}
		b = binary.AppendUvarint(b, uint64(r.startedAt-start))
		b = binary.AppendUvarint(b, uint64(r.lastPointAt-r.startedAt))
		since := uint64(0)
		if r.valuesIngestedSince != 0 {
			since = uint64(r.valuesIngestedSince-r.startedAt) + 1
		}
		b = r.lastHistogram.appendWithLayout(binary.AppendUvarint(b, since))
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
		next.lastHistogram = r.readHistogramWithLayout()
		r.failUnless(len(processes) == 0 || len(next.lastHistogram.layout) == 0)
		r.failUnless((len(processes) == 0 || start < next.startedAt) && len(processes) < maxStartTimes)
		processes = append(processes, next)
		start = next.startedAt
	}
	if r.Err != nil || len(processes) == 0 {
		return nil, ErrCorrupt
	}
	return processes, nil
}
