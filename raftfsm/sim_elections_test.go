package raftfsm

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// simElections are compound faults around a change of leader. Each needs several events within an
// election timeout, which independent random faults almost never produce. They check nothing
// themselves, and their transfers may fail.
var simElections = []struct {
	name   string
	rounds int // more for a fault whose outcome depends on timing
	inject func(s *sim, rnd *rand.Rand, leader, next, third *simMember)
}{
	{"mute leader", 3, (*sim).muteLeader},
	{"late transfer", 2, (*sim).transferLate},
	{"transfer unknown to a follower", 2, (*sim).transferUnnoticed},
	{"failed transfers", 2, (*sim).failTransfers},
	{"addresses swapped in an election", 1, (*sim).swapAddressesInElection},
}

// runElections injects simElections into a cluster of three, in random order.
func (s *sim) runElections() {
	rnd := rand.New(rand.NewPCG(s.plan.seed, 97))
	for _, i := range rnd.Perm(len(simElections)) {
		for range simElections[i].rounds {
			all, order := s.members(), rnd.Perm(3)
			leader, next, third := all[order[0]], all[order[1]], all[order[2]]
			if !s.makeLeader(leader) {
				return
			}
			s.faults.Add(1)
			s.log.Info("fault", "kind", simElections[i].name, "leader", leader.id, "next", next.id)
			simElections[i].inject(s, rnd, leader, next, third)
			s.net.heal()
		}
	}
	s.checkEveryMemberCanLead()
}

// checkEveryMemberCanLead finds a member that follows well, but would block all writes as leader.
func (s *sim) checkEveryMemberCanLead() {
	for _, m := range s.members() {
		s.makeLeader(m)
	}
}

// makeLeader transfers leadership to m, and reports whether m has then committed a command. If m would
// pass the leadership on because of its disk, any member may commit.
func (s *sim) makeLeader(m *simMember) bool {
	if s.isTooSlowToLead(m) {
		return s.commitAnywhere()
	}
	return s.retry("commit with "+m.id+" as leader", func(ctx context.Context) error {
		err := m.running().AcceptClock(ctx)
		if err != nil {
			return errors.Join(err, s.tryMembers(func(ctx context.Context, n *Node) error { return n.Transfer(ctx, m.id) }))
		}
		return nil
	})
}

// transfer attempts a leadership transfer.
func (s *sim) transfer(from, to *simMember) {
	ctx, cancel := context.WithTimeout(context.Background(), s.scale(time.Second))
	defer cancel()
	s.log.Info("transfer", "from", from.id, "to", to.id, "error", from.running().Transfer(ctx, to.id))
}

// sleepAbout sleeps for d/2 to 3d/2.
func (s *sim) sleepAbout(rnd *rand.Rand, d time.Duration) {
	s.net.sleep(d/2 + time.Duration(rnd.Int64N(int64(d))))
}

// muteLeader leaves the leader with unreplicated entries, while it hears its successor.
func (s *sim) muteLeader(rnd *rand.Rand, leader, _, _ *simMember) {
	s.net.setConditions(simBusy)
	s.net.setFilter(func(m simMessage) bool { return m.from != leader.id })
	s.sleepAbout(rnd, 1200*time.Millisecond)
}

// transferLate delays the request of a transfer until the leader has given up and accepts writes
// again. From then on, the leader's links pass only heartbeats.
func (s *sim) transferLate(rnd *rand.Rand, leader, next, _ *simMember) {
	release := make(chan struct{})
	s.net.setFilter(func(m simMessage) bool {
		if _, ok := m.request.(*raft.TimeoutNowRequest); ok {
			<-release
		}
		return true
	})
	s.transfer(leader, next)
	s.net.setConditions(simBusy)
	s.sleepAbout(rnd, 500*time.Millisecond)
	s.net.setFilter(func(m simMessage) bool { return !m.involves(leader) || isSimHeartbeat(m.request) })
	close(release)
	s.sleepAbout(rnd, 400*time.Millisecond)
}

// transferUnnoticed hides a change of leader from a follower, which then hears the old leader first.
func (s *sim) transferUnnoticed(rnd *rand.Rand, leader, next, third *simMember) {
	s.net.setFilter(func(m simMessage) bool { return !m.involves(third) })
	s.sleepAbout(rnd, 300*time.Millisecond)
	s.transfer(leader, next)
	if rnd.IntN(3) == 0 {
		s.sleepAbout(rnd, 100*time.Millisecond)
		s.snapshot(leader)
	}
	s.net.setFilter(func(m simMessage) bool { return !m.involves(third) || m.from == leader.id })
	s.sleepAbout(rnd, 600*time.Millisecond)
}

// failTransfers repeats a transfer to an unreachable follower, and then deposes the leader.
func (s *sim) failTransfers(rnd *rand.Rand, leader, next, _ *simMember) {
	s.net.setFilter(func(m simMessage) bool { return !m.involves(next) })
	s.sleepAbout(rnd, 300*time.Millisecond)
	for range 2 {
		s.transfer(leader, next)
	}
	s.net.setFilter(func(simMessage) bool { return false })
	s.sleepAbout(rnd, 800*time.Millisecond)
}

// swapAddressesInElection crashes a candidate after it has received a vote. The member that missed
// the election restarts on the candidate's address, and the candidate on that member's.
func (s *sim) swapAddressesInElection(rnd *rand.Rand, leader, next, third *simMember) {
	s.net.setFilter(func(m simMessage) bool {
		_, isVote := m.request.(*raft.RequestVoteRequest)
		return m.from != next.id || isVote && m.to == leader.id
	})
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	_ = leader.running().Transfer(ctx, next.id) // times out, because the winner is not heard
	s.kill(third, next)
	s.mu.Lock()
	next.addr, third.addr = third.addr, next.addr
	s.mu.Unlock()
	s.start(third)
	s.sleepAbout(rnd, time.Second)
	s.net.heal()
	s.start(next)
	s.retry("store the new addresses", func(context.Context) error {
		for _, m := range s.members() {
			for _, moved := range []*simMember{next, third} {
				isStored := func(server raft.Server) bool {
					return server.ID == moved.running().localID && string(server.Address) == moved.addr
				}
				if !slices.ContainsFunc(m.running().storedServers(), isStored) {
					return errors.New(m.id + " lacks the address of " + moved.id)
				}
			}
		}
		return nil
	})
}
