package receiver

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

func heldPointAt(at int64) *intake.Point {
	return &intake.Point{Metric: "m", Node: "a", Point: stream.Point{At: at}}
}

func TestHeldPoints_JumpIsDueFromSilenceUntilItsOwnRecheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h heldPoints
		f := func(when string, want int) []intake.Point {
			t.Helper()
			due := h.dueRechecks(func(stream.Sibling) bool { return false })
			if len(due) != want {
				t.Fatalf("%s, dueRechecks returns %d points, want %d", when, len(due), want)
			}
			return due
		}

		h.add(heldPointAt(1), outcome.Reason{Code: stream.Ambiguous.String()}, 10, false)
		time.Sleep(stream.JumpTimeout)
		f("after a first point and silence", 0)

		h.add(heldPointAt(2), stream.ReasonJump, 10, false)
		f("right after a jump", 0)
		time.Sleep(stream.JumpTimeout)
		earlier := f("after a jump and silence", 1)

		h.add(heldPointAt(3), stream.ReasonJump, 10, false)
		time.Sleep(stream.JumpTimeout)
		h.await(&earlier[0], nil)
		h.await(heldPointAt(3), nil)
		own := f("after the recheck of an earlier jump, and a repeated point", 1)

		h.await(&own[0], nil)
		f("after the jump's own recheck", 0)
	})
}

// A confirmation retracts the listed values, so they must be those of one reason.
func TestHeldPoints_AddsUpTheValuesListedUnderOneReason(t *testing.T) {
	f := func(first, second outcome.Reason, want uint64) {
		t.Helper()
		var h heldPoints
		h.add(heldPointAt(1), first, 100, false)
		h.add(heldPointAt(2), second, 20, false)

		if got := h.remove(heldPointAt(2).Stream.Key); got.listedValues != want || got.reason != second {
			t.Errorf("after %s and %s, remove returns %d values as %s, want %d", first.Code, second.Code, got.listedValues, got.reason.Code, want)
		}
	}

	f(stream.ReasonJump, stream.ReasonJump, 120)
	f(outcome.Reason{Code: stream.Ambiguous.String()}, stream.ReasonJump, 20)
}

// A backlog ends with a jump, so its stream looks silent at once. New streams need its room.
func TestHeldValues_AreNotEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &restartingServer{t: t, Receiver: newTestReceiver(t, validate.Limits{Streams: 6})}
		s.handler = s.RemoteWriteHandler(remotewrite.Options{})

		at := time.Now().Add(-2 * time.Hour)
		for i, total := range []uint64{1000, 1010, 51_010} {
			s.send(nativeSeries(at.Add(time.Duration(i)*15*time.Second), total))
		}
		for i := range 6 { // the last ones are rejected
			postRemoteWrite(t, s.handler, messageTypeV1, nativeSeries(time.Now(), 0, "new", fmt.Sprint(i))...)
		}
		s.wantCount("nat{*}", window.Span{}, 50_010)
	})
}
