package receiver

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxHeldPoints bounds heldPoints. Further points stay listed after they are confirmed, and wait
	// for room or for a next point of their stream.
	maxHeldPoints = 1 << 16

	// heldPointLifetime must exceed the time for which package stream holds a first point.
	heldPointLifetime = stream.Refresh + stream.JumpTimeout

	// recheckInterval is how often the leader looks for held points that are due. A longer interval
	// delays their values.
	recheckInterval = time.Second
)

// heldPoints holds the points whose values wait in a checkpoint. The leader rechecks their streams
// when they are due, because a stream may send no further point. Losing the table never counts a
// value twice, and adoptHeldValues refills it. The zero value is ready for use. It is safe for concurrent use.
type heldPoints struct {
	mu       sync.Mutex
	byStream map[stream.Key]*heldPoint
}

type heldPoint struct {
	recheck *intake.Point
	heldAt  time.Time

	// The point is due once a sibling has arrived, or after the silence that follows a jump.
	awaits        *stream.Sibling
	awaitsSilence bool

	reason          outcome.Reason // under which this member has listed the point, or zero
	listedValues    uint64         // under that reason, by this point and the steps that it has joined
	keepsRestarting bool           // the point is the latest of many restarts
}

// add records a point that was listed under a reason, unless it is the routine first point of a
// sender.
func (h *heldPoints) add(p *intake.Point, reason outcome.Reason, values uint64, keepsRestarting bool) {
	if reason.Code == stream.UnknownAge.String() {
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	if earlier := h.byStream[p.Stream.Key]; earlier != nil && earlier.reason == reason {
		values = outcome.AddValues(values, earlier.listedValues)
	}

	delete(h.byStream, p.Stream.Key)
	if held := h.insert(p); held != nil {
		held.reason = reason
		held.listedValues = values
		held.keepsRestarting = keepsRestarting
		held.awaitsSilence = reason.Code == stream.ReasonJump.Code
	}
}

// await records the sibling that the stream of p waits for, which is nil if a Recheck point p has
// found none. Such a recheck has also settled its jump, even if it has left the values out.
func (h *heldPoints) await(p *intake.Point, sibling *stream.Sibling) {
	h.mu.Lock()
	defer h.mu.Unlock()

	held := h.byStream[p.Stream.Key]
	if held == nil && sibling != nil { // another leader has listed the point
		held = h.insert(p)
	}
	if held == nil {
		return
	}

	held.awaits = sibling
	if p.Recheck && p.At == held.recheck.At {
		held.awaitsSilence = false
	}
}

// awaitSilence makes the step that a Recheck point settles wait for silence, unless it does already. If
// the values are not zero and the step is not listed, the caller must list them under stream.ReasonJump.
func (h *heldPoints) awaitSilence(p *intake.Point, values uint64) (mustList bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	held := h.byStream[p.Stream.Key]
	if held == nil || held.recheck.At < p.At {
		delete(h.byStream, p.Stream.Key)
		held = h.insert(p)
	}
	if held != nil && !held.awaitsSilence {
		held.recheck.At = p.At
		held.heldAt = time.Now()
		held.awaitsSilence = true
	}

	if held == nil || values == 0 || held.reason.Code != "" {
		return false
	}
	held.reason, held.listedValues = stream.ReasonJump, values
	return true
}

func (h *heldPoints) isEmpty() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.byStream) == 0
}

// withdraw removes the entry of a stream, and retracts its listed values.
func (h *heldPoints) withdraw(key stream.Key, outcomes *outcome.Tally) {
	if held := h.remove(key); held.reason.Code != "" {
		outcomes.Retract(outcome.Retraction{Reason: held.reason, Point: held.recheck.Describe(held.listedValues)})
	}
}

func (h *heldPoints) awaitsSibling(key stream.Key) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	held := h.byStream[key]
	return held != nil && held.awaits != nil
}

// insert adds an entry for p and returns it, or nil if the table is full. The caller holds h.mu.
func (h *heldPoints) insert(p *intake.Point) *heldPoint {
	if len(h.byStream) >= maxHeldPoints {
		return nil
	}
	if h.byStream == nil {
		h.byStream = make(map[stream.Key]*heldPoint)
	}

	// The strings of p may point into its request.
	recheck := &intake.Point{Metric: window.Metric(strings.Clone(string(p.Metric))), Node: strings.Clone(p.Node), Stream: p.Stream}
	recheck.Point = stream.Point{At: p.At, Cumulative: true, Replica: p.Replica, Recheck: true}

	held := &heldPoint{recheck: recheck, heldAt: time.Now()}
	h.byStream[p.Stream.Key] = held
	return held
}

// remove deletes the entry of a stream and returns it, or the zero value if there is none.
func (h *heldPoints) remove(key stream.Key) heldPoint {
	h.mu.Lock()
	defer h.mu.Unlock()

	held := h.byStream[key]
	if held == nil {
		return heldPoint{}
	}
	delete(h.byStream, key)
	return *held
}

// dueRechecks returns a Recheck point for each jump that has waited for stream.JumpTimeout, and for each
// first point whose sibling has arrived. A point stays due until its recheck is committed.
func (h *heldPoints) dueRechecks(hasArrived func(stream.Sibling) bool) (rechecks []intake.Point) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for key, held := range h.byStream {
		switch age := time.Since(held.heldAt); {
		case age > heldPointLifetime:
			delete(h.byStream, key)
		case held.awaitsSilence && age >= stream.JumpTimeout, held.awaits != nil && hasArrived(*held.awaits):
			rechecks = append(rechecks, *held.recheck)
		}
	}
	return rechecks
}

// runRecheckLoop commits the rechecks that are due while this member leads, until ctx ends.
func (rc *Receiver) runRecheckLoop(ctx context.Context) {
	var leadsSince, adoptedAt time.Time
	for range throttle.Ticks(ctx, recheckInterval) {
		if !rc.Node.IsLeader() {
			leadsSince = time.Time{}
			rc.handOverJumps()
		} else if leadsSince.IsZero() {
			leadsSince, adoptedAt = time.Now(), time.Time{}
		}

		err := rc.commitRechecks(ctx)
		if err == nil && !leadsSince.IsZero() && time.Since(adoptedAt) >= adoptionInterval {
			adoptedAt = time.Now()
			err = rc.adoptHeldValues(ctx, time.Since(leadsSince))
		}
		if err != nil && ctx.Err() == nil {
			rc.Errors.Log.Info("held values not committed, will retry", "error", err)
		}
	}
}

// commitRechecks settles the held points that are due, if this member leads.
func (rc *Receiver) commitRechecks(ctx context.Context) error {
	rechecks := rc.heldPoints.dueRechecks(rc.monitor.HasArrived)
	if !rc.Node.IsLeader() {
		return nil
	}
	return rc.commitRecheckPoints(ctx, rechecks)
}

func (rc *Receiver) commitRecheckPoints(ctx context.Context, rechecks []intake.Point) error {
	if len(rechecks) == 0 {
		return nil
	}

	report := &remoteWriteReport{Report: new(remotewrite.Report)}
	defer rc.RecordOutcomes(report.Outcomes())
	return rc.commitPoints(ctx, "", rechecks, nil, report)
}
