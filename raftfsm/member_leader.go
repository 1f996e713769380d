package raftfsm

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/storage"
)

// catchUpLag is how many entries a member without a vote may be behind when it
// gets one. Fewer would never be reached under load.
const catchUpLag = 64

// watch turns what Raft observes into changes that others wait for.
func (n *Node) watch() {
	seen := make(chan raft.Observation, 64)
	observer := raft.NewObserver(seen, false, func(o *raft.Observation) bool {
		n.tally.observed(o.Data)
		switch o.Data.(type) {
		case raft.RaftState, raft.LeaderObservation, raft.PeerObservation:
			return true
		}
		return false
	})
	n.raft.RegisterObserver(observer)
	defer n.raft.DeregisterObserver(observer)
	for {
		changed := n.changed.wait()
		n.checkReady()
		select {
		case o := <-seen:
			if l, ok := o.Data.(raft.LeaderObservation); ok && l.LeaderID != "" {
				id, _ := splitServerID(l.LeaderID)
				n.log.Info("leader", "id", id, "address", string(l.LeaderAddr), "term", n.raft.CurrentTerm())
			}
			n.prop.poke()
			n.changed.fire()
		case <-changed:
		case <-n.ctx.Done():
			return
		}
	}
}

// applied is called by the state machine after it applied entries.
func (n *Node) applied(configuration bool) {
	n.quiet.tellEarly()
	_, term := n.db.Applied()
	initialised := n.isInitialised()
	if term != n.appliedTerm || initialised != n.initialised || configuration {
		n.appliedTerm, n.initialised = term, initialised
		n.changed.fire()
	}
}

// entryClock is the clock of the next entry. Only the proposer calls it.
func (n *Node) entryClock() int64 {
	logMs := n.db.ClockMs()
	if term := n.raft.CurrentTerm(); term != n.clockTerm {
		n.clockTerm = term
		n.clock.begin(logMs)
	}
	return n.clock.nowMs(n.voterClocks(), logMs)
}

// initialCluster is what a leader without an initialised state commits first:
// the founder of the cluster, alone in it. One that restarted before its entry
// was committed sends another; storage goes by the first in the log.
func (n *Node) initialCluster() *storage.Cluster {
	if n.isInitialised() {
		return nil
	}
	return &storage.Cluster{ID: randomHex(16), Precision: n.o.Precision, Tiers: n.o.Tiers, Format: n.supportedFormat()}
}

// lead does, while this member leads, what goes on beside the log: it asks the
// members for their clocks, disks and lag, gives a vote to those that caught up,
// and guards their disks and its own clock. While nobody leads it asks them too.
func (n *Node) lead() {
	type standing struct {
		leads, leaderless bool
		term              uint64 // of a leader
	}
	var last standing
	for {
		changed := n.changed.wait()
		// Raft takes the configuration of a snapshot over after Restore, and tells nobody.
		n.checkReady()
		wait := heartbeatEvery
		now := standing{leaderless: !n.hasLeader()}
		if n.raft.State() == raft.Leader {
			now = standing{leads: true, term: n.raft.CurrentTerm()}
		}
		if now != last {
			n.members.reset() // what was heard before is old
			last = now
		}
		if now.leads && n.leadRound() {
			wait = catchUpEvery
		}
		if now.leaderless {
			n.askMembers(n.servers()) // for those who look why there is no leader
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-changed:
			timer.Stop()
		case <-n.ctx.Done():
			timer.Stop()
			return
		}
	}
}

// leadRound says whether a member is still catching up.
func (n *Node) leadRound() (catchingUp bool) {
	if err := n.commitAddresses(); err != nil && n.ctx.Err() == nil {
		n.log.Info("new addresses not stored, will retry", "error", err)
	}
	servers := n.servers()
	commit := n.raft.CommitIndex()
	n.members.committed(commit)
	n.askMembers(servers)
	if !n.ClockSettled() {
		n.askTick() // with the clocks that were just heard
	}
	n.guardDisks(servers)
	n.guardPace(servers)
	n.guardClock()
	for _, s := range servers {
		h, ok := n.members.get(s.ID)
		switch {
		case s.Suffrage != raft.Nonvoter, n.needsUpgrade(s.ID):
		case ok && h.AppliedIndex+catchUpLag >= commit && h.AppliedIndex > 0:
			n.tryChange("vote", func() raft.Future { return n.raft.AddVoter(s.ID, s.Address, 0, peerTimeout) })
			catchingUp = true
		default:
			catchingUp = true
		}
	}
	return catchingUp
}

// handOver is Transfer by a leader that should not lead; the next round tries again.
func (n *Node) handOver(id string) {
	if err := n.Transfer(n.ctx, id); err != nil && n.ctx.Err() == nil {
		n.log.Warn("leadership was not handed over, tried again", "to", id, "error", err)
	}
}

// tryChange commits a change of membership; the next round tries again.
func (n *Node) tryChange(what string, start func() raft.Future) {
	ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
	defer cancel()
	if err := n.change(ctx, start); err != nil && n.ctx.Err() == nil {
		n.log.Debug("change of membership is tried again", "what", what, "error", err)
	}
}

// askMembers asks every other member for its heartbeat, all at once, and
// returns who answered.
func (n *Node) askMembers(servers []raft.Server) map[raft.ServerID]Heartbeat {
	answered := make(map[raft.ServerID]Heartbeat)
	if n.o.Peers == nil {
		return answered
	}
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex // guards answered
	for _, s := range servers {
		if s.ID == n.server {
			continue
		}
		wg.Go(func() {
			asked := time.Now()
			h, err := n.o.Peers.Heartbeat(ctx, string(s.Address))
			id, uuid := splitServerID(s.ID)
			if err != nil || h.ID != id {
				n.log.Debug("no heartbeat", "id", id, "answered", h.ID, "error", err)
				n.members.miss(s.ID)
				return
			}
			if h.UUID != "" && h.UUID != uuid {
				n.members.set(s.ID, memberHeard{at: time.Now(), stranger: true})
				return
			}
			n.members.set(s.ID, memberHeard{Heartbeat: h, at: asked.Add(time.Since(asked) / 2), trip: time.Since(asked)})
			n.clock.heard(string(s.ID), h.WallMs, asked)
			if n.raft.State() == raft.Leader && h.History == n.Identity().History && (n.differs(s.ID, h.Committed) || n.behind(ctx, s.ID, h.AppliedIndex)) {
				// It looks into that itself, and stops.
				me := n.hello()
				me.Committed = n.markAt(h.Committed.Index)
				if _, err := n.o.Peers.Hello(ctx, string(s.Address), me); err != nil {
					n.log.Debug("no hello", "address", string(s.Address), "error", err) // it is told again
				}
			}
			mu.Lock()
			defer mu.Unlock()
			answered[s.ID] = h
		})
	}
	wg.Wait()
	return answered
}
