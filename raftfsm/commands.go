package raftfsm

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// SetRetention changes how long the tiers are kept, on every member, and returns
// once the change is applied here. The widths must be those of the cluster: an
// *window.InputError in the field "retention" says what is wrong. A shorter
// retention hides what has expired by it at once; a longer one brings nothing back.
// Only the leader accepts; others return a NotLeaderError. ErrIndeterminate means
// that the change may or may not happen, and may be asked for again.
func (n *Node) SetRetention(ctx context.Context, tiers window.Tiers) error {
	if err := tiers.Check(); err != nil {
		return err
	}
	if _, _, _, err := n.db.Retention(tiers); err != nil && n.isInitialised() {
		return err
	}
	return n.command(ctx, codec.KindRetention, func(clockMs int64) []byte { return codec.EncodeRetention(clockMs, tiers) })
}

// AcceptClock says that a jump of the log clock by more than an hour was right:
// what has expired by it, rows and producers, may go. Without a jump it changes
// nothing. Errors are those of SetRetention.
func (n *Node) AcceptClock(ctx context.Context) error {
	return n.command(ctx, codec.KindAcceptClock, codec.EncodeAcceptClock)
}

// Clock is what the leader knows of time.
type Clock struct {
	LogMs    int64 // log clock, unix milliseconds
	ExpiryMs int64 // the clock that expiry goes by
	Held     bool  // expiry waits for AcceptClock

	// QuorumMs is the median wall clock of a quorum, which the log clock follows
	// where it is not ahead of it. Known is false without a quorum of clocks.
	QuorumMs int64
	Known    bool
}

// Clock returns what this member knows of time. Only the leader hears the clocks
// of the others.
func (n *Node) Clock() Clock {
	s := n.db.Stats()
	c := Clock{LogMs: s.ClockMs, ExpiryMs: s.ExpiryMs, Held: s.ClockHeld}
	own := n.o.Now().UnixMilli()
	if skew, _, ok := n.clock.skew(n.voterClocks()); ok && n.leads() {
		c.QuorumMs, c.Known = own-skew.Milliseconds(), true
	}
	return c
}

// maxClockSet is how far from the members' clocks the log clock may be put: it
// follows them from there.
const maxClockSet = 10 * time.Minute

// SetClock puts a log clock back that is ahead of the members' clocks, and that
// would stand until they have reached it. It loses nothing, see storage's
// clock.go; a *ClockError says why it cannot be done. Errors are otherwise those of SetRetention.
func (n *Node) SetClock(ctx context.Context, toMs int64) error {
	if !n.leads() || !n.isInitialised() {
		return n.notLeader()
	}
	c := n.Clock()
	at := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.RFC3339) }
	switch off := time.Duration(toMs-c.QuorumMs) * time.Millisecond; {
	case !c.Known:
		return fmt.Errorf("%w that hears the clocks of a quorum", ErrNoLeader)
	case off.Abs() > maxClockSet:
		return clockErrorf("%s is more than %v from the members' clocks, whose median says %s: set those right first", at(toMs), maxClockSet, at(c.QuorumMs))
	}
	if err := n.db.CheckSetClock(toMs); err != nil {
		if n.wasDone(ctx, setClockOrder(toMs)) {
			return nil
		}
		return clockErrorf("the log clock is at %s and cannot be put back to %s: %v", at(c.LogMs), at(toMs), err)
	}
	if _, err := n.submitCommand(ctx, codec.KindSetClock, &request{
		command: func(clockMs int64) []byte { return codec.EncodeSetClock(clockMs, toMs) },
		settled: func() { n.clock.begin(n.db.ClockMs()) },
	}); err != nil {
		return err
	}
	if now := n.db.ClockMs(); now-toMs > maxClockSet.Milliseconds() {
		return fmt.Errorf("%w: an entry of another leader has moved the log clock to %s again; repeat the command", ErrNoLeader, at(now))
	}
	return nil
}

// Coarsen says of values that are to be ingested next that less is known of their
// time, unless the state says so already. Answers then widen their windows. While a
// member does not know of that, it returns a *FormatError. Other errors are those of
// SetRetention.
func (n *Node) Coarsen(ctx context.Context, list []storage.Coarse) error {
	if list = n.db.News(list); len(list) == 0 {
		return nil
	}
	for _, c := range list {
		if err := n.CheckMetric(c.Name); err != nil {
			return err
		}
	}
	return n.command(ctx, codec.KindCoarse, func(clockMs int64) []byte { return codec.EncodeCoarse(clockMs, list) })
}

// CheckCoarsen returns a *FormatError while the cluster cannot store coarse spans. Unlike
// Coarsen, it works on followers too.
func (n *Node) CheckCoarsen() error {
	if err := n.checkKind(codec.KindCoarse); err != nil {
		return err
	}
	return n.checkOldLeaderCoarsens()
}

// command commits an entry of its own, if every member reads its kind; a
// *FormatError says who does not.
func (n *Node) command(ctx context.Context, kind byte, encode func(clockMs int64) []byte) error {
	_, err := n.submitCommand(ctx, kind, &request{command: encode})
	return err
}

// decide is command for an entry that has one outcome.
func (n *Node) decide(ctx context.Context, kind byte, encode func(clockMs int64) []byte) (storage.Outcome, error) {
	outcomes, err := n.submitCommand(ctx, kind, &request{command: encode, count: 1})
	if err != nil {
		return storage.Outcome{}, err
	}
	return outcomes[0], nil
}

func (n *Node) submitCommand(ctx context.Context, kind byte, r *request) ([]storage.Outcome, error) {
	if err := n.mayCommand(kind); err != nil {
		return nil, err
	}
	r.done = make(chan response, 1)
	return n.prop.ask(ctx, n.ctx.Done(), r)
}

// mayCommand says why no entry of a kind can be written here.
func (n *Node) mayCommand(kind byte) error {
	switch {
	case n.closing.Load():
		return ErrClosed
	case n.raft.State() != raft.Leader || !n.isInitialised():
		return n.notLeader()
	}
	return n.checkKind(kind)
}

// Tokens returns the tokens as of all that was acknowledged before the call. A member that
// has just begun to lead may not have applied the last changes yet.
func (n *Node) Tokens(ctx context.Context) ([]storage.Token, error) {
	if err := n.gate(ctx, window.Linearizable, 0); err != nil {
		return nil, err
	}
	return n.db.Tokens(), nil
}

// SetToken puts a token in place of the one of its name, on every member; one without
// secrets takes that away. Errors are those of SetRetention, and a *FormatError while a
// member does not know of tokens.
func (n *Node) SetToken(ctx context.Context, t *storage.Token) error {
	if err := t.Check(); err != nil {
		return err
	}
	return n.command(ctx, codec.KindToken, func(clockMs int64) []byte { return codec.EncodeToken(clockMs, t) })
}
