// Package stream ingests the points of a metric stream exactly once. A metric stream is the
// sequence of points that one process sends for one metric, by OpenTelemetry or Prometheus. A point
// holds either all values since the process started (cumulative) or the values since the previous
// point (delta). A Session compares a point with the stream's checkpoint, and returns the new
// values. See DESIGN.md.
//
// No value is counted twice, even if points are retried or reordered, or the process restarts. A
// point whose new values cannot be separated from values already counted is not counted, and its
// Verdict gives the reason.
//
// The package uses no clock, disk, network or goroutine. The caller stores the checkpoints, and
// must commit each checkpoint atomically with the new values.
package stream

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// MaxStartAge is how long after its start a cumulative stream still counts as new, so that its
	// first point is ingested in full. All values of a first point are stored at the time of that
	// point. A larger limit would therefore record old values as new. A smaller limit would lose
	// the values that a process measured before it reached the cluster.
	MaxStartAge = 10 * time.Minute

	// Refresh is the interval at which the checkpoint of a cumulative stream is rewritten while its
	// points add no values. A checkpoint can lag this far behind the stream's last point, so
	// streams must not be expired sooner.
	Refresh = 10 * time.Minute
)

// ErrCorrupt is returned for a checkpoint or sender record that cannot be decoded.
var ErrCorrupt = errors.New("stream: corrupt checkpoint")

// Point is one sample of a metric stream. It holds a histogram or a single value.
type Point struct {
	// Start and At bound the interval (Start, At] in which the values were measured, in Unix
	// nanoseconds. Start is 0 if unknown.
	Start, At int64

	// Cumulative is true if the histogram holds all values since Start, so that later points repeat
	// them. If it is false, no other point holds these values.
	Cumulative bool

	// Replica, if not 0, identifies the Prometheus replica that scraped the histogram. Several
	// replicas may scrape the same process. One of them is active for the stream as long as it
	// keeps sending, and the others are ignored. A scraped point is cumulative.
	Replica uint64

	// Classic is true if a scraped point was assembled from the series of a classic histogram.
	// Native points of the same stream take precedence over it.
	Classic bool

	// Appeared, if not 0, is the earliest time at which the series may have existed on its target.
	// This can be earlier than the stream's first point, because the first scrapes of a classic
	// histogram may be delayed, skipped or lost.
	Appeared int64

	// Conflicting marks a classic histogram's point that may mix the samples of several series with
	// equal labels. Such a point never adds values.
	Conflicting bool

	// CoarseClock is true if the sender's clock is so coarse that a new stream may have Start ==
	// At. Normally, Start == At in a cumulative point means that the start time is unknown.
	CoarseClock bool

	// End is true if the point is an end marker: it has no values, and declares the end of its
	// stream.
	End bool

	// Recheck is true if the point has no values, and only asks whether the stream's baseline can
	// now be confirmed as new. See Result.Awaits and Result.IsHeld.
	Recheck bool

	// Histogram holds the values of an exponential histogram. Its bins are not modified. If its
	// zero threshold is at most 2^-128, the values in its zero bucket are treated as exactly 0.
	Histogram sketch.Exponential

	// Explicit, if not nil, holds the values in explicit buckets, and Histogram is ignored. The
	// points of one stream may have different bucket edges, and may alternate between explicit and
	// exponential buckets.
	Explicit *sketch.Explicit

	// Value, if not nil, is the point's only value, and Histogram is ignored. A point with a Value
	// cannot be cumulative.
	Value *sketch.Number
}

// Verdict is the outcome of applying a point to its stream.
type Verdict uint8

const (
	// Counted means that the point has new values, which are ingested.
	Counted Verdict = iota

	// Repeated means that all values of the point were already counted, or that the point has no
	// values.
	Repeated

	// Late means that a later point of the same cumulative stream was already counted, and included
	// all values of this point.
	Late

	// Baseline means that the point may hold old values, as the first of a cumulative stream does.
	// Its values are not counted, but the increase in later points is.
	Baseline

	// Conflict means that the point is not counted, because its new values cannot be separated from
	// values that may already have been counted. The usual cause is two processes that send under
	// one identity.
	Conflict

	// Superseded means that the point is ignored because the same values arrive from a preferred
	// source: the active Prometheus replica, or the native form of a classic histogram.
	Superseded

	// Concurrent means that a delta point overlaps the points of another process with the same
	// identity. The caller must apply the point again, to the separate stream that
	// Identity.SideStream returns.
	Concurrent

	// Ended means that the point was an end marker, and its stream is now marked as ended.
	Ended

	// Implausible means that the point is ignored, because it adds more values than a process can
	// measure.
	Implausible
)

// String returns the verdict in one word.
func (v Verdict) String() string {
	return [...]string{"counted", "repeated", "late", "baseline", "conflict", "unheard", "concurrent", "ended", "implausible"}[v]
}

// Check returns ErrCorrupt unless the checkpoint is valid in one of the encodings that DESIGN.md lists.
func Check(checkpoint []byte) error {
	_, encoded, body := splitCheckpoint(checkpoint)
	err := ErrCorrupt
	if _, invalid := decodeEvidence(encoded); invalid != nil || len(body) == 0 {
		return err
	}
	switch body[0] {
	case deltaVersion, deltaSegmentsVersion:
		_, err = decodeIngestedIntervals(body)
	case cumulativeVersion:
		_, err = decodeProcessStates(body)
	case scrapedVersion, scrapedExtendedVersion:
		_, _, err = decodeScrapedState(body)
	}
	return err
}

// validate rejects a point with impossible times or contradictory fields. A point far in the future
// would make all following points late.
func (p Point) validate(now time.Time) error {
	switch {
	case p.At <= 0:
		return errors.New("the point has no timestamp")
	case p.Start < 0 || p.Start > p.At:
		return errors.New("the point starts after its own timestamp")
	case p.At > now.Add(window.MaxFuture).UnixNano():
		return fmt.Errorf("the time of the point, %s, is in the future", window.FormatTime(p.At/int64(time.Second)))
	case p.Cumulative && p.Value != nil:
		return errors.New("a point with a single value cannot be cumulative")
	case p.Replica != 0 && !p.Cumulative:
		return errors.New("a scraped point must be cumulative")
	}
	return nil
}

// hasUnknownStart reports whether a cumulative point marks its start as unknown, which
// OpenTelemetry expresses by a start equal to the point's time.
func (p Point) hasUnknownStart() bool { return p.Start == p.At && !p.CoarseClock }

// deltaSketch returns the values of a delta point as a sketch.
func (p Point) deltaSketch() (*sketch.Sketch, error) {
	switch {
	case p.Value != nil:
	case p.Explicit != nil:
		return p.Explicit.Sketch(sketch.MaxPrecision)
	default:
		return exponentialToSketch(p.Histogram)
	}
	s := sketch.New(sketch.MaxPrecision)
	if i, ok := p.Value.Int64(); ok {
		s.AddInt(i)
		return s, nil
	}
	return s, s.Add(p.Value.Float64())
}

// isKnown reports whether v is not NaN, which represents an unknown minimum, maximum or sum.
func isKnown(v float64) bool { return !math.IsNaN(v) }
