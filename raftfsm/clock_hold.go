package raftfsm

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/proposer"
	"github.com/distributed-median-tracker/dmt/storage"
)

// clockHold decides whether a jump of the log clock is real. To the members, an outage and a wrong clock look the
// same, so the leader compares the clocks of the senders.
type clockHold struct {
	// floorMs is the log clock from before a rewind by renewClockHold, while that is in progress, and otherwise 0.
	floorMs atomic.Int64

	mu          sync.Mutex // guards the fields below
	heldSinceMs int64      // the hold that balance belongs to
	balance     int64      // writes whose sender agreed with the log clock, less those whose sender did not
}

// addVotes changes the balance of the hold that began at heldSinceMs, and returns it.
func (h *clockHold) addVotes(heldSinceMs, votes int64) int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.heldSinceMs != heldSinceMs {
		h.heldSinceMs, h.balance = heldSinceMs, 0
	}
	h.balance += votes
	return h.balance
}

// ObserveSenderClock tells the leader the time that the sender of a write has on its own clock.
func (n *Node) ObserveSenderClock(unixMs int64) {
	heldSinceMs := n.db.ClockHeldSinceMs()
	if heldSinceMs == 0 {
		return
	}

	vote := int64(-1)
	if time.UnixMilli(unixMs).Sub(time.UnixMilli(n.ClockMs())).Abs() < storage.MaxClockStep/2 {
		vote = 1
	}
	n.clockHold.addVotes(heldSinceMs, vote)
}

// isClockInDoubt reports whether the log clock has jumped, and neither an operator nor the senders have confirmed it.
func (n *Node) isClockInDoubt() bool {
	heldSinceMs := n.db.ClockHeldSinceMs()
	return heldSinceMs != 0 && n.clockHold.addVotes(heldSinceMs, 0) <= 0
}

// renewClockHold keeps expiry suspended while the log clock is in doubt. It runs on the leader.
//
// The state machine resumes expiry a day after the last jump. So halfway through that day, the leader sets the log
// clock back to the expiry clock, and the next entry repeats the jump. No leader can miss the second half, because
// an entry that advances the clock by more than an hour is a jump itself.
func (n *Node) renewClockHold() error {
	c := n.Clock()
	isDue := c.LogMs-n.db.ClockHeldSinceMs() >= (storage.ClockJumpProbation / 2).Milliseconds()
	if !c.Known || !isDue || !n.isClockInDoubt() {
		return nil
	}
	if err := n.db.CheckSetClock(c.ExpiryMs); err != nil {
		return err
	}

	// Writes are validated meanwhile, and must not seem to be from the future.
	n.clockHold.floorMs.Store(c.LogMs)
	defer n.clockHold.floorMs.Store(0)

	_, err := n.submitCommand(n.ctx, codec.KindSetClock, proposer.Command{
		Encode: func(clockMs int64) []byte { return codec.EncodeSetClock(clockMs, c.ExpiryMs) },
	})
	if err != nil {
		return err
	}
	return n.commitCommand(n.ctx, codec.KindTick, codec.EncodeTick)
}
