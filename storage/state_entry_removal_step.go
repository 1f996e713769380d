package storage

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// MaxStepMetrics limits the metrics of a step. Apply needs some 50 µs for each, during which no write is applied.
// With fewer, a command takes more flushes.
const MaxStepMetrics = 2048

// RemovalStep applies an unfinished command to some of its metrics. Applying it again changes nothing.
type RemovalStep struct {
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
//	uvarint command . uvarint remaining . zigzag stored from (s) . see binread.AppendAscending
func (s *RemovalStep) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.Command)
	b = binary.AppendUvarint(b, uint64(s.Remaining))
	b = binary.AppendVarint(b, s.StoredFrom)
	return binread.AppendAscending(b, s.Metrics)
}

// ReadRemovalStep decodes the output of RemovalStep.Append.
func ReadRemovalStep(r *binread.Reader) *RemovalStep {
	s := &RemovalStep{Command: r.Uvarint("command"), Remaining: uint32(r.Number("remaining metrics", math.MaxUint32))}
	s.StoredFrom = r.Varint("start of the metrics")
	s.Metrics = r.Ascending("metrics", MaxStepMetrics)

	if s.StoredFrom < window.MinTime || s.StoredFrom > window.MaxTime {
		r.Fail("start of the metrics: out of range")
	}
	return s
}
