package intake

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// UnknownNode is the node of a point whose sender has no name.
const UnknownNode = "unknown"

// Point is a point of a metric stream, with the metric and node that its values belong to. Package
// stream computes which of its values are new.
type Point struct {
	Metric window.Metric
	Node   string

	// Stream locates the checkpoint of the stream.
	Stream stream.Identity

	// LastIdle, if not nil, is shared by the native histograms of one series and replica. ContentHash then
	// identifies the histogram as it was sent, without its timestamp.
	LastIdle    *atomic.Pointer[IdlePoint]
	ContentHash uint64

	stream.Point
}

// IdlePoint is a stream.Idle with the hashes of its histogram and its checkpoint.
type IdlePoint struct {
	stream.Idle
	ContentHash, CheckpointHash uint64
}

// Describe returns the point's description for an outcome.Tally.
func (p *Point) Describe(values uint64) outcome.Point {
	return outcome.Point{Metric: p.Metric, Node: p.Node, At: p.At, Values: values}
}

// MetricOrName returns m, or the stored form of the incoming name if m is empty, as it is for a
// point with invalid labels. An invalid name is only shortened.
func MetricOrName(m window.Metric, name string) window.Metric {
	if m != "" {
		return m
	}
	if m, err := Metric(name, nil); err == nil {
		return m
	}
	return window.Metric(Shorten(name[:min(len(name), 2*maxExcerptBytes)], maxExcerptBytes))
}

// StreamKey returns the key of a stream's checkpoint, given a hash of the sending process and the
// stream's serialised identity. All keys of one process share a prefix. An export updates all these
// keys, and so touches only a few pages of the state file.
func StreamKey(process uint64, stream []byte) [16]byte {
	return StreamKeyOfSum(process, sha256.Sum256(stream))
}

// StreamKeyOfSum returns the same key as StreamKey, for a caller that has already computed the
// SHA-256 of the stream's identity.
func StreamKeyOfSum(process uint64, sum [sha256.Size]byte) [16]byte {
	// The first four bytes of the key identify the process, and the other twelve the stream.
	binary.BigEndian.PutUint32(sum[:], uint32(process>>32))
	return [16]byte(sum[:16])
}

// Hash returns a 64-bit hash of b that is never 0. The function must never change, because its
// results are stored in checkpoints.
func Hash(b []byte) uint64 {
	sum := sha256.Sum256(b)
	return max(1, binary.BigEndian.Uint64(sum[:]))
}

// Hasher caches the Hash of its last input. Consecutive inputs are often equal, because senders
// list the series of a target or an instrument together. The zero value is ready for use.
type Hasher struct {
	lastInput []byte
	lastHash  uint64
}

// Hash returns intake.Hash(b). It reuses the previous result if b equals the previous input.
func (h *Hasher) Hash(b []byte) uint64 {
	if h.lastHash == 0 || !bytes.Equal(b, h.lastInput) {
		h.lastInput, h.lastHash = append(h.lastInput[:0], b...), Hash(b)
	}
	return h.lastHash
}

// GroupOfHash truncates a hash to 32 bits, and never returns 0. The result is used as
// stream.Identity.Group, by which the streams of one metric name are found.
func GroupOfHash(hash uint64) uint32 { return max(1, uint32(hash>>32)) }

// FiniteOrNil returns a pointer to v, or nil if v is infinite or NaN.
func FiniteOrNil(v float64) *float64 {
	if math.IsNaN(v) || math.IsInf(v, 0) {
		return nil
	}
	return &v
}

// IsLivenessReport reports whether a point with the given verdict adds no values, but shows that its series
// is live or has ended.
func (p *Point) IsLivenessReport(verdict stream.Verdict) bool {
	if p.End || p.Recheck {
		return verdict == stream.Ended
	}
	return verdict == stream.Repeated || verdict == stream.Baseline || verdict == stream.Superseded
}
