package raftfsm

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"
)

// simFault is one step of a plan. It names its target by role, which is resolved when the fault
// starts.
type simFault struct {
	at, last time.Duration // start time and duration of the fault
	kind     simKind
	leader   bool // the target is the leader, not a follower
	pick     int  // index that selects among several possible targets
}

func (f simFault) String() string {
	role := "follower"
	if f.leader {
		role = "leader"
	}
	return fmt.Sprintf("%6v %-14v %-8s #%d for %v", f.at.Round(time.Millisecond), f.kind, role, f.pick, f.last.Round(time.Millisecond))
}

// simKind is a kind of fault.
type simKind string

const (
	// Network faults; one is active at a time.
	simSplit    simKind = "split"     // the member is partitioned in both directions
	simMute     simKind = "mute"      // the member's outgoing messages are dropped
	simDeaf     simKind = "deaf"      // the member's incoming messages are dropped
	simOneLink  simKind = "one link"  // messages to one other member are dropped
	simSplitAll simKind = "split all" // every member is isolated
	simHold     simKind = "hold"      // the member's messages are delayed, as if it were paused
	simStormy   simKind = "storm"     // 15 % of messages are lost, 10 % duplicated, most delayed
	simOverload simKind = "overload"  // goroutines are often paused
	simAway     simKind = "away"      // the member is partitioned until the entries that it lacks are truncated
	simNarrow   simKind = "narrow"    // the member's links drop large requests

	// Member faults; one is active at a time, possibly together with a network fault.
	simCrash     simKind = "crash"
	simCrashAll  simKind = "crash all"
	simFlushDie  simKind = "flush, crash"    // the member crashes during a flush
	simSnapDie   simKind = "snapshot, crash" // the member crashes right after a snapshot
	simSnapshot  simKind = "snapshot"
	simTransfer  simKind = "transfer"
	simStop      simKind = "stop" // a clean shutdown
	simSlowDisk  simKind = "slow disk"
	simStallDisk simKind = "stalled disk"
	simShortDisk simKind = "short disk"
	simDamage    simKind = "damage"     // a bit flips in the state file
	simLoseState simKind = "lost state" // the state file is deleted
	simJoin      simKind = "join"
	simRemove    simKind = "remove" // preceded by a join if the cluster is small
)

var (
	simNetKinds = []simKind{
		simSplit, simSplit, simMute, simDeaf, simOneLink, simSplitAll, simHold, simHold, simStormy, simStormy,
		simOverload, simAway, simAway, simNarrow,
	}
	simMemKinds = []simKind{
		simCrash, simCrash, simCrashAll, simFlushDie, simFlushDie, simSnapDie, simSnapshot, simTransfer, simTransfer, simStop,
		simSlowDisk, simStallDisk, simShortDisk, simShortDisk, simJoin, simJoin, simRemove, simRemove, simDamage, simDamage, simDamage,
		simLoseState,
	}
)

// simPlan holds the cluster settings and the faults derived from a seed.
type simPlan struct {
	seed uint64

	trailing   uint64        // log entries kept after a snapshot
	snapshots  uint64        // log entries that trigger a snapshot
	flushEvery time.Duration // flush interval of the state
	flushTakes time.Duration // maximum duration of a flush

	slowness     simSlowness
	conditions   simConditions // state of the network between its faults
	net, members []simFault
}

// simDuration is the length of the phase of random faults.
const simDuration = 35 * time.Second

func newSimPlan(seed uint64) simPlan {
	rnd := rand.New(rand.NewPCG(seed, 1))
	p := simPlan{
		seed:       seed,
		trailing:   1 + rnd.Uint64N(8),
		snapshots:  20 + rnd.Uint64N(200),
		flushEvery: 200*time.Millisecond + time.Duration(rnd.Int64N(int64(2*time.Second))),
		flushTakes: time.Duration(rnd.Int64N(int64(200 * time.Millisecond))),
	}
	p.slowness = newSimSlowness(seed)
	p.conditions = simCalm
	if seed%4 == 0 {
		p.conditions.loss = simHeavyLoss
	}
	p.net = simTrack(rnd, simNetKinds)
	p.members = simTrack(rnd, simMemKinds)
	return p
}

// simTrack fills the duration of the simulation with consecutive random faults.
func simTrack(rnd *rand.Rand, kinds []simKind) (track []simFault) {
	for at := time.Second; ; {
		f := simFault{
			at: at, last: 100*time.Millisecond + time.Duration(rnd.Int64N(int64(3*time.Second))),
			kind: kinds[rnd.IntN(len(kinds))], leader: rnd.IntN(2) == 0, pick: rnd.IntN(12),
		}
		at = f.at + f.last + 100*time.Millisecond + time.Duration(rnd.Int64N(int64(1500*time.Millisecond)))
		if f.at+f.last > simDuration {
			return track
		}
		track = append(track, f)
	}
}

func (p simPlan) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "seed %d: %d trailing logs, a snapshot every %d entries, a flush every %v that takes up to %v, %.1f %% loss\n",
		p.seed, p.trailing, p.snapshots, p.flushEvery.Round(time.Millisecond), p.flushTakes.Round(time.Millisecond), 100*p.conditions.loss)
	if p.slowness.isSlow() {
		fmt.Fprintf(&b, "  %v\n", p.slowness)
	}
	for _, track := range [][]simFault{p.net, p.members} {
		for _, f := range track {
			fmt.Fprintf(&b, "  %v\n", f)
		}
	}
	return b.String()
}

// runTrack injects the faults of one track in order, and heals each afterwards.
func (s *sim) runTrack(track []simFault) {
	for _, f := range track {
		if !s.net.sleep(time.Until(s.began.Add(f.at))) || s.failed() {
			return
		}
		s.faults.Add(1)
		s.fault(f)
	}
}

func (s *sim) fault(f simFault) {
	m := s.targetOf(f)
	s.log.Info("fault", "kind", f.kind, "member", m.id, "for", f.last)
	addr := m.addr
	others := s.others(m)
	one := others[f.pick%len(others)]
	switch f.kind {
	case simSplit, simAway:
		s.net.cut(s.addrs(), func(from, to string) bool { return from == addr || to == addr })
	case simMute:
		s.net.cut(s.addrs(), func(from, _ string) bool { return from == addr })
	case simDeaf:
		s.net.cut(s.addrs(), func(_, to string) bool { return to == addr })
	case simOneLink:
		s.net.cut(s.addrs(), func(from, to string) bool { return from == addr && to == one.addr })
	case simSplitAll:
		s.net.cut(s.addrs(), func(string, string) bool { return true })
	case simHold:
		s.net.hold(s.addrs(), addr)
	case simNarrow:
		s.narrowLinks(m, simPacketBytes)
	case simStormy:
		s.net.setConditions(simStorm)
	case simOverload:
		s.net.setConditions(simBusy)
	default:
		s.memberFault(f, m)
		return
	}
	s.net.sleep(f.last)
	if f.kind == simAway {
		for _, o := range others {
			s.snapshot(o)
		}
	}
	s.net.heal()
	s.net.setConditions(s.plan.conditions)
}

func (s *sim) memberFault(f simFault, m *simMember) {
	dead := []*simMember{m}
	switch f.kind {
	case simJoin:
		if len(s.members()) < simMaxMembers {
			s.join()
		}
		return
	case simRemove:
		if len(s.members()) == simMinMembers {
			s.join()
		}
		s.remove(m)
		s.net.sleep(f.last)
		s.retire(m)
		return
	case simDamage, simLoseState:
		s.damage(f, m)
		return
	case simSnapshot:
		s.snapshot(m)
		return
	case simTransfer:
		if n := m.running(); n != nil {
			ctx, cancel := context.WithTimeout(context.Background(), f.last)
			defer cancel()
			_ = n.Transfer(ctx, "") // expected to fail on a follower or during other faults
		}
		return
	case simSlowDisk, simStallDisk:
		delay := 20 * time.Millisecond
		if f.kind == simStallDisk {
			delay = f.last
		}
		m.disk.Store(int64(delay))
		s.net.sleep(f.last)
		m.disk.Store(0)
		return
	case simShortDisk:
		m.short.Store(true)
		s.net.sleep(f.last + 2*healthCheckInterval)
		m.short.Store(false)
		return
	case simSnapDie:
		s.snapshot(m)
	case simFlushDie:
		if n := m.running(); n != nil {
			// the store may be closed by then
			s.net.calls.start(func() { _ = n.Store().Flush(context.Background()) })
			s.net.sleep(min(f.last, s.plan.flushTakes) / 2)
		}
	case simCrashAll:
		dead = s.members()
	case simStop:
		s.stop(m)
	}
	for _, d := range dead {
		s.end(d, func(n *Node) error { n.Kill(); return nil })
	}
	s.net.sleep(f.last)
	for _, d := range dead {
		s.start(d)
	}
}

func (s *sim) snapshot(m *simMember) {
	if n := m.running(); n != nil {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		_ = n.Snapshot(ctx) // expected to fail during a restore or shutdown
	}
}
