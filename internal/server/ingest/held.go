package ingest

import (
	"context"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/ingest/intake"
	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
	"github.com/distributed-median-tracker/dmt/internal/ingest/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

const (
	// maxHeldPoints bounds heldPoints. Further points stay listed after they are
	// confirmed, and a jump among them needs a next point.
	maxHeldPoints = 1 << 16

	// heldPointLifetime must exceed the time for which package stream holds a first point.
	heldPointLifetime = stream.Refresh + stream.JumpTimeout

	// jumpScanInterval is how often the leader looks for jumps that were followed by silence.
	jumpScanInterval = 10 * time.Second
)

// heldPoints holds the baselines that this member has listed, and that may yet be
// confirmed. Losing them never counts a value twice. The zero value is ready for use. It is safe
// for concurrent use.
type heldPoints struct {
	mu       sync.Mutex
	byStream map[stream.Key]heldPoint
}

type heldPoint struct {
	recheck         *intake.Point
	reason          outcome.Reason // under which the point is listed
	keepsRestarting bool           // the point is the latest of many restarts
	heldAt          time.Time
}

// add records a held baseline, unless it is the routine first point of a sender.
func (h *heldPoints) add(p *intake.Point, reason outcome.Reason, keepsRestarting bool) {
	if reason.Code == stream.UnknownAge.String() {
		return
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	if h.byStream == nil {
		h.byStream = make(map[stream.Key]heldPoint)
	}
	delete(h.byStream, p.Stream.Key)
	if len(h.byStream) < maxHeldPoints {
		h.byStream[p.Stream.Key] = heldPoint{recheckOf(p), reason, keepsRestarting, time.Now()}
	}
}

func (h *heldPoints) remove(key stream.Key) (heldPoint, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	held, ok := h.byStream[key]
	delete(h.byStream, key)
	return held, ok
}

// overdueJumps returns a Recheck point for each jump that has waited for the given time. It
// returns a jump again until it is confirmed or its lifetime ends, because a commit may fail.
func (h *heldPoints) overdueJumps(timeout time.Duration) (rechecks []intake.Point) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for key, held := range h.byStream {
		switch age := time.Since(held.heldAt); {
		case age > heldPointLifetime:
			delete(h.byStream, key)
		case age >= timeout && held.reason.Code == stream.ReasonJump.Code:
			rechecks = append(rechecks, *held.recheck)
		}
	}
	return rechecks
}

// runJumpTimeoutLoop counts the jumps whose streams have fallen silent, until ctx ends.
func (in *Ingester) runJumpTimeoutLoop(ctx context.Context) {
	for tick := time.Tick(jumpScanInterval); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}

		if err := in.commitJumps(ctx, stream.JumpTimeout); err != nil && ctx.Err() == nil {
			in.errMapper.Log.Info("held values not committed, will retry", "error", err)
		}
	}
}

// commitJumps counts the jumps that have waited for the given time, if this member leads.
func (in *Ingester) commitJumps(ctx context.Context, timeout time.Duration) error {
	rechecks := in.heldPoints.overdueJumps(timeout)
	if len(rechecks) == 0 || !in.raftNode.IsLeader() {
		return nil
	}

	report := &remoteWriteReport{Report: new(remotewrite.Report)}
	defer in.recordOutcomes(report.Outcomes())
	return in.commitPoints(ctx, "", rechecks, nil, report)
}
