package stream

import (
	"errors"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Result is the outcome of one point.
type Result struct {
	Verdict Verdict
	// NewValues holds the new values if the verdict is Counted.
	NewValues *sketch.Sketch
	// Since is the time after which NewValues were measured, in Unix nanoseconds, or 0 if unknown.
	// For a cumulative stream it comes from the checkpoint, so after points without new values it
	// can be up to Refresh before the previous point.
	Since int64
	// Baseline is the reason why the point's values were not ingested. The field is meaningful only
	// if Verdict is Baseline.
	Baseline Cause
	// Omitted is the number of values that a baseline or an implausible point leaves out.
	Omitted uint64
	// FromZero is true if a cumulative point is counted in full, as after a restart.
	FromZero bool
	// SideStream is the argument for Identity.SideStream if the verdict is Concurrent.
	SideStream int64

	// IsHeld is true if the checkpoint keeps the values of this baseline, so that they can be
	// confirmed later. A Recheck point with this point's time settles a held step, and the caller
	// should apply one once the stream has been silent for JumpTimeout. Only a next point confirms a
	// fall that seems to keep old values.
	IsHeld bool

	// Confirmed, if not nil, holds further new values, whatever the verdict.
	Confirmed *Confirmed
	// Awaits, if not nil, names a point that may confirm this stream's baseline as new. When that
	// point arrives, the caller should apply a Recheck point to this stream.
	Awaits *Sibling

	// Invalid is the reason why the point is invalid, or nil. If it is set, the other fields are
	// meaningless, but the caller must still accept the result.
	Invalid error

	reason    *outcome.Reason // nil if the verdict implies the reason
	nextState streamState
	// checkpointAt is the time of the point that a cumulative point was compared with.
	checkpointAt int64
	// stepValues is the number of new values of a cumulative point, whether counted or held.
	stepValues uint64
	// confirmsRestart is true if Confirmed holds an ignored fall that was a restart.
	confirmsRestart bool
	// restartCounts describes the point if FromZero is set.
	restartCounts *foldedCounts
	// otherSum, if not nil, describes a point that has the checkpoint's counts, but another sum.
	otherSum *summary
}

// isCountable reports whether one stream may add n values for the interval (since, at].
func isCountable(n uint64, since, at int64) bool {
	return n <= sketch.MaxCount && float64(n) <= maxValuesPerSecond*max(1, time.Duration(at-since).Seconds())
}

// setDecision fills in the result for a cumulative point with the given timestamp. The checkpoint
// advances even past values that cannot be counted, or they would be part of every later point.
func (r *Result) setDecision(d *decision, at int64) {
	r.Verdict, r.reason, r.Omitted, r.FromZero = d.verdict, d.reason, d.omitted, d.move == restart
	r.IsHeld = d.isHeld
	r.stepValues = d.added.totalCount()
	if d.isHeld && d.move != stay {
		r.stepValues = d.omitted
	}

	switch n := d.added.totalCount(); {
	case d.verdict == Baseline && d.reason != nil:
		r.Baseline = Ambiguous
	case d.verdict != Counted:
	case n == 0:
		r.Verdict = Repeated
	// After a restart, a weight has grown for only a part of the interval, and so looks slower.
	case !isCountable(n, r.Since, at), d.move == restart && r.nextState.evidence.peakRate > maxValuesPerSecond:
		r.omitImplausible(n)
	default:
		r.NewValues, r.Invalid = d.added.toSketch()
	}
}

func (r *Result) omitImplausible(values uint64) {
	r.Verdict, r.reason, r.NewValues, r.Omitted = Implausible, &ReasonImplausibleRate, nil, values
}

// recordInvalidPointError stores err in r.Invalid and returns nil. If err is ErrCorrupt, which is
// not the point's fault, it returns err instead.
func (r *Result) recordInvalidPointError(err error) error {
	if err == nil || errors.Is(err, ErrCorrupt) {
		return err
	}
	r.Invalid = err
	return nil
}
