package stream

import (
	"encoding/binary"
	"math"
	"slices"
	"time"
)

// A checkpoint of cluster format 1 holds all processes that share an identity. These constants are
// part of that encoding.
const (
	// maxStartTimes is the largest number of processes in one checkpoint.
	maxStartTimes = 32

	// startTimeRetention is how long the checkpoint kept a process after the process's last point,
	// measured from the checkpoint's newest point.
	startTimeRetention = 20 * time.Minute
)

// processState is the last point of one process, which is identified by its start time. The start
// time is part of a stream's key, so a checkpoint holds one process. Only a checkpoint of cluster
// format 1 can hold several; see Stream.adoptFormat1Checkpoint.
type processState struct {
	startedAt, lastPointAt int64
	valuesIngestedSince    int64 // the process's values are ingested from this time on; 0 means from its start
	lastHistogram          histogram
}

// applyCumulativePoint computes the new values of an OTLP point, by subtracting the last point of its
// process. Stream.applyFirstPoint handles the first point of a process.
func (c *comparison) applyCumulativePoint(checkpoint []byte, buf *binBuffer) (next []byte, d decision, err error) {
	processes, err := buf.decodeProcessStates(checkpoint)
	if err != nil {
		return nil, d, err
	}

	// Only a resubmitted checkpoint can belong to another process than its key does.
	p, all := &c.point, c.histogram
	i := slices.IndexFunc(processes, func(r processState) bool { return r.startedAt == p.Start })
	if i < 0 {
		return checkpoint, decision{verdict: Conflict}, nil
	}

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
	processes[i].lastPointAt, processes[i].lastHistogram = p.At, all
	return encodeProcessStates(processes), d, nil
}

// newestPointAt returns the latest lastPointAt in processes.
func newestPointAt(processes []processState) int64 {
	at := int64(math.MinInt64)
	for _, r := range processes {
		at = max(at, r.lastPointAt)
	}
	return at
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
