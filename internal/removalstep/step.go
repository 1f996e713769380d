// Package removalstep defines the log entry that continues a delete, quarantine or release. Package storage
// plans and applies it, and package raftfsm commits it.
package removalstep

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// MaxMetrics limits the metrics of a step. Apply needs some 50 µs for each, during which no write is applied.
// With fewer, a command takes more flushes.
const MaxMetrics = 2048

// Step applies an unfinished command to some of its metrics. Applying it again changes nothing.
type Step struct {
	// Command is the log index of the delete, quarantine or release.
	Command uint64
	// Metrics holds ascending metric numbers. The command has nothing left to change in any other metric
	// with a number below the last of these.
	Metrics []uint32
	// Remaining is the number of metrics for later steps. The command ends with the step that has 0.
	Remaining uint32
	// StoredFrom is the time at which the earliest selected metric begins, for the history of deletes. It is
	// window.MaxTime if the command has selected nothing.
	StoredFrom int64
}

// Append appends
//
//	uvarint command . uvarint remaining . zigzag stored from (s) . see AppendNumbers
func (s *Step) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.Command)
	b = binary.AppendUvarint(b, uint64(s.Remaining))
	b = binary.AppendVarint(b, s.StoredFrom)
	return AppendNumbers(b, s.Metrics)
}

// Read decodes the output of Append.
func Read(r *binread.Reader) *Step {
	s := &Step{Command: r.Uvarint("command"), Remaining: uint32(r.Number("remaining metrics", math.MaxUint32))}
	s.StoredFrom = r.Varint("start of the metrics")
	s.Metrics = ReadNumbers(r, MaxMetrics)

	if s.StoredFrom < window.MinTime || s.StoredFrom > window.MaxTime {
		r.Fail("start of the metrics: out of range")
	}
	return s
}

// AppendNumbers appends distinct, ascending numbers:
//
//	uvarint count . per number: uvarint count of the numbers that it skips
func AppendNumbers(b []byte, numbers []uint32) []byte {
	b = binary.AppendUvarint(b, uint64(len(numbers)))
	next := uint32(0)
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n-next))
		next = n + 1
	}
	return b
}

// ReadNumbers decodes at most limit numbers that AppendNumbers has written. They are below 2^31.
func ReadNumbers(r *binread.Reader, limit int) (numbers []uint32) {
	next := uint64(0)
	for count := r.Number("metrics", uint64(limit)); count > 0 && r.Err == nil; count-- {
		next += r.Number("metric", math.MaxInt32)
		if next > math.MaxInt32 {
			r.Fail("metric: out of range")
		}

		numbers = append(numbers, uint32(next))
		next++
	}
	return numbers
}
