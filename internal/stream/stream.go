// Package stream counts the points of a metric stream once. A stream is what one process
// says again and again about one metric, as OpenTelemetry and Prometheus do: either all
// values since it started (cumulative) or those since the last point (delta). A Session takes a
// checkpoint and a point, and returns the values that the point adds. See DESIGN.md.
//
// The package promises that no value is counted twice: not when a point is sent again, when
// points arrive out of order, or when the process starts again. Where a point cannot be told
// apart from what was counted, it is not counted, and the verdict says so.
//
// It has no clock, disk, network or goroutine. It leaves to others where the
// memory of a stream is kept, and that it changes together with the values counted.
package stream

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// MaxStartAge is how old the start of a cumulative stream may be for its first point to
	// count whole. The values of a first point are as old as that, and are counted at the time
	// of the point: a greater age would count old values as new ones. A smaller one would lose
	// what a process measured before it reached the cluster.
	MaxStartAge = 10 * time.Minute

	// Refresh is the most time by which the memory of a cumulative stream lags behind its last
	// point while no values come. Whoever deletes the memory of dead streams waits longer.
	Refresh = 10 * time.Minute
)

// ErrCorrupt is returned for remembered bytes that Next did not write.
var ErrCorrupt = errors.New("stream: corrupt memory")

// Point is what a stream says at one time. It holds a histogram or a single value.
type Point struct {
	// Start and At bound the time in which the values were measured, (Start, At], in Unix
	// nanoseconds. Start is 0 where it is not known.
	Start, At int64

	// Cumulative says that the histogram holds all values since Start, and that later points
	// hold them again. Otherwise no other point holds them.
	Cumulative bool

	// Replica, if not 0, says that the histogram was scraped, and by whom: several may do so
	// for the same process, as the replicas of one Prometheus do. One of them is heard while
	// it sends. Such a point is cumulative. Its Start needs cluster format 3.
	Replica uint64

	// Classic says that a scraped point was assembled from the series of a classic histogram.
	// It yields to the native points of its stream.
	Classic bool

	// Appeared, if not 0, is the earliest time at which the series may have existed without a
	// point, because assembly has delayed, skipped or lost its first scrapes.
	Appeared int64

	// Provisional says that a classic point may still lack buckets. It never adds values: it
	// only becomes the baseline in the first scrape of its group, or refines that baseline.
	Provisional bool

	// Instant says that the sender's clock is so coarse that Start may equal At for values
	// that are new. Otherwise such a cumulative point has an unknown start.
	Instant bool

	// End says that the point has no values, and declares the end of its stream. Only a
	// Session takes such a point.
	End bool

	// Histogram counts the values. Next does not change its bins. Its zeros pass for zero if
	// its threshold is at most 2^-128.
	Histogram sketch.Exponential

	// Explicit, if not nil, counts the values, and Histogram is not read. The points of a
	// stream may differ in their edges, and in whether they have explicit buckets at all.
	Explicit *sketch.Explicit

	// Value, if not nil, is the only value, and Histogram is not read. Such a point is not
	// cumulative.
	Value *sketch.Number
}

// Flat returns the point without its sum, so that neither its values nor its checkpoint need
// cluster format 3. It returns false if they still would: for explicit buckets, and for zeros
// that do not pass for zero.
func (p Point) Flat() (Point, bool) {
	h := &p.Histogram
	ok := p.Explicit == nil && (h.Zeros == 0 || h.ZeroThreshold <= maxZeroThreshold)
	h.Sum, h.ZeroThreshold = nil, 0
	return p, ok
}

// Verdict is what became of a point.
type Verdict uint8

const (
	// Counted means that the point adds values.
	Counted Verdict = iota

	// Repeated means that all values of the point were counted before, or that it has none.
	Repeated

	// Late means that a later point of the same cumulative stream was counted, which holds
	// all values of this one.
	Late

	// Baseline means that the point is the first one of a cumulative stream, and may hold
	// history. Its values are not counted, those that later points add to them are.
	Baseline

	// Conflict means that some values of the point may have been counted and others not, so
	// that none are counted now. Mostly two processes send under one identity.
	Conflict

	// Unheard means that another replica or the native form is heard, whose points hold the same values.
	Unheard

	// Concurrent means that a delta point is of another process with the same identity. It
	// must be applied again, to the stream Identity.Side.
	Concurrent

	// Ended means that the point has ended its stream.
	Ended
)

// String returns the verdict in one word.
func (v Verdict) String() string {
	return [...]string{"counted", "repeated", "late", "baseline", "conflict", "unheard", "concurrent", "ended"}[v]
}

// Next applies the rules of cluster format 1, which has one checkpoint for each key and
// nothing else; later formats use a Session.
//
// It returns the values that a point adds to those counted before, with precision
// sketch.MaxPrecision, and the memory to be kept together with them. It is given the memory
// that the last call returned, nil for a new stream. adds is nil for every verdict but Counted.
// next is remembered itself if nothing is to be written.
//
// An error other than ErrCorrupt says what is wrong with the point. Nothing is counted then,
// and remembered stays valid.
//
// A stream is cumulative, scraped or neither: callers keep these apart by the key of the
// memory, and Next returns an error for a point of another kind.
func Next(remembered []byte, p Point, now time.Time) (adds *sketch.Sketch, next []byte, what Verdict, err error) {
	if err := p.check(now); err != nil {
		return nil, remembered, Conflict, err
	}
	switch {
	case p.Replica != 0:
		adds, next, what, _, err = nextScraped(remembered, p, nil)
	case p.Cumulative:
		adds, next, what, err = nextCumulative(remembered, p, now, nil)
	default:
		adds, next, what, err = nextDelta(remembered, p)
	}
	if err != nil {
		return nil, remembered, Conflict, err
	}
	return adds, next, what, nil
}

// Check returns ErrCorrupt unless a checkpoint is of a form that Next or a Session writes.
func Check(checkpoint []byte) error {
	_, memory := Split(checkpoint)
	err := ErrCorrupt
	if len(memory) == 0 {
		return err
	}
	switch memory[0] {
	case deltaVersion, piecesVersion:
		_, err = decodePieces(memory)
	case cumulativeVersion:
		_, err = decodeRuns(memory)
	case scrapedVersion, scrapedVersion2:
		_, _, err = decodeScrape(memory)
	}
	return err
}

// Layered reports whether a checkpoint needs cluster format 3, because it has explicit
// buckets, a sum or a zero threshold. It is false for bytes that Check rejects.
func Layered(checkpoint []byte) bool {
	_, body := Split(checkpoint)
	if s, known, _ := decodeScrape(body); known {
		return s.extended() || s.counts.layered()
	}
	runs, _ := decodeRuns(body) // none for a checkpoint of another kind
	return slices.ContainsFunc(runs, func(r run) bool { return r.counts.layered() })
}

// check refuses times that cannot be. A point far in the future would make all that follow
// late ones.
func (p Point) check(now time.Time) error {
	switch {
	case p.At <= 0:
		return errors.New("the point has no time")
	case p.Start < 0 || p.Start > p.At:
		return errors.New("the point starts after its own time")
	case p.At > now.Add(window.MaxFuture).UnixNano():
		return fmt.Errorf("the time of the point, %s, is in the future", window.FormatTime(p.At/int64(time.Second)))
	case p.Cumulative && p.Value != nil:
		return errors.New("a single value is not cumulative")
	case p.Replica != 0 && !p.Cumulative:
		return errors.New("a scraped point is cumulative")
	}
	return nil
}

// unknownStart reports whether a cumulative point marks its start as unknown, which
// OpenTelemetry expresses by a start equal to the point's time.
func (p Point) unknownStart() bool { return p.Start == p.At && !p.Instant }

// values returns the values of a point that holds them alone.
func (p Point) values() (*sketch.Sketch, error) {
	switch {
	case p.Value != nil:
	case p.Explicit != nil:
		return p.Explicit.Sketch(sketch.MaxPrecision)
	default:
		return sketchOf(p.Histogram)
	}
	s := sketch.New(sketch.MaxPrecision)
	if i, ok := p.Value.Int64(); ok {
		s.AddInt(i)
		return s, nil
	}
	return s, s.Add(p.Value.Float64())
}

// known tells whether a number that NaN stands for when unknown is known.
func known(v float64) bool { return !math.IsNaN(v) }
