package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A simulated cluster begins and ends with simMinMembers.
const simMinMembers, simMaxMembers = 3, 5

// members returns the members that have not been retired, whether they run or not.
func (s *sim) members() []*simMember {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.current)
}

// addrs returns the addresses of members.
func (s *sim) addrs() (list []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.current {
		list = append(list, m.addr)
	}
	return list
}

// randomNode returns a random member, or nil if that member is down.
func (s *sim) randomNode(rnd *rand.Rand) *Node {
	all := s.members()
	return all[rnd.IntN(len(all))].running()
}

// addMember creates a member with a new name and address, without starting it.
func (s *sim) addMember() *simMember {
	s.mu.Lock()
	defer s.mu.Unlock()
	id := string(rune('a' + s.created))
	m := &simMember{id: id, addr: id + ":1", dir: filepath.Join(s.dir, id)}
	m.sync = s.plan.slowness.syncs[s.created%simMaxMembers]
	s.created++
	s.current = append(s.current, m)
	return m
}

// join starts a new member, and waits until it votes.
func (s *sim) join() {
	m := s.addMember()
	m.mayBeRemoved.Store(true)
	defer m.mayBeRemoved.Store(false)
	s.start(m)
	s.retry("join "+m.id, func(ctx context.Context) error {
		// If the entry that adds m is lost and the log is then truncated, the next leader cannot rule
		// out a removal. The member stops and asks for an empty directory.
		if stopped, _ := m.stopped.Swap(simStopped{}).(simStopped); stopped.error != nil {
			s.kill(m)
			err := errors.Join(stopped.error, os.RemoveAll(m.dir))
			s.start(m)
			return err
		}
		return m.running().WaitReady(ctx)
	})
}

// remove removes a member, which keeps running and may disturb the others until it is retired.
func (s *sim) remove(m *simMember) {
	m.mayBeRemoved.Store(true)
	s.retry("remove "+m.id, func(ctx context.Context) error {
		err := s.tryMembers(func(ctx context.Context, n *Node) error { return n.Remove(ctx, m.id) })
		if !errors.Is(err, ErrUnknownMember) {
			return err
		}
		// Either an earlier attempt has succeeded, or a deposed leader has never heard of m.
		others := s.others(m)
		running := slices.IndexFunc(others, func(o *simMember) bool { return o.running() != nil })
		return s.checkMemberList(ctx, others[max(running, 0)], others)
	})
}

// retire ends a removed member for good.
func (s *sim) retire(m *simMember) {
	s.kill(m)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.current = slices.DeleteFunc(s.current, func(o *simMember) bool { return o == m })
}

// checkMemberList compares the configuration at a member with want, after a linearizable read.
func (s *sim) checkMemberList(ctx context.Context, at *simMember, want []*simMember) error {
	if _, _, err := at.running().Settled(ctx, window.Linearizable, nil); err != nil {
		return err
	}
	got := at.running().Members()
	if !slices.EqualFunc(got, want, func(g Member, w *simMember) bool { return g.ID == w.id && g.Voter }) {
		return fmt.Errorf("member %s lists %+v, want %d voters", at.id, got, len(want))
	}
	return nil
}

// shrink checks that no join or removal was undone, and removes the oldest of any extra members.
func (s *sim) shrink() {
	all := s.members()
	for _, m := range all {
		s.retry("agree on the members", func(ctx context.Context) error { return s.checkMemberList(ctx, m, all) })
	}
	s.converge() // the next change would repair a forgotten one

	for len(s.members()) > simMinMembers {
		m := s.members()[0]
		s.remove(m)
		s.retire(m)
	}
}

// shrinkToOne goes from two members to one several times, and then regrows the cluster.
func (s *sim) shrinkToOne() {
	for len(s.members()) > 2 {
		m := s.members()[0]
		s.remove(m)
		s.retire(m)
	}

	rnd := rand.New(rand.NewPCG(s.plan.seed, 96))
	for range 3 {
		if s.ready() && s.commitAnywhere() {
			s.removeLeaderOfTwo(rnd)
			s.join()
		}
	}
	s.join()
}

// removeLeaderOfTwo removes the leader over a bad link. Either member or both fail meanwhile, and must commit again
// once they are back.
func (s *sim) removeLeaderOfTwo(rnd *rand.Rand) {
	leader := s.targetOf(simFault{leader: true})
	other := s.others(leader)[0]
	link := newSimBadLink(s.net, rnd, leader, other)
	s.faults.Add(1)
	s.log.Info("fault", "kind", "leader of two is removed", "leader", leader.id, "link", link)
	if rnd.IntN(3) > 0 { // few transfers survive a bad link
		s.net.setFilter(link.pass)
	}

	leader.mayBeRemoved.Store(true)
	var removal sync.WaitGroup
	removal.Go(func() {
		for range 2 { // the first round may only transfer the leadership
			err := s.tryMembers(func(ctx context.Context, n *Node) error { return n.Remove(ctx, leader.id) })
			s.log.Info("event", "kind", "remove", "error", err)
		}
	})
	s.net.sleep(s.scale(logUniform(rnd, 2*time.Millisecond, 200*time.Millisecond)))

	down := [][]*simMember{{leader}, {other}, {leader, other}}[rnd.IntN(3)]
	s.kill(down...)
	close(link.released)
	removal.Wait()

	s.net.heal()
	for _, m := range down {
		s.start(m)
	}
	s.commitAnywhere()
	s.remove(leader)
	s.retire(leader)
}
