package raftfsm

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// runLostHistory rolls back two of three members, which then accept points and a delete. While they have no leader, an
// outsider returns with the lost history, whose log is later and truncated. It is still a member, or was removed after
// the rollback, or has joined only in that history. It must stop without replacing anything.
func (s *sim) runLostHistory(rnd *rand.Rand) {
	order := rnd.Perm(simMinMembers)
	first, second, third := s.members()[order[0]], s.members()[order[1]], s.members()[order[2]]
	role := []string{"member", "removed", "joined"}[rnd.IntN(3)]
	s.log.Info("return", "how", simElected, "role", role, "first", first.id, "second", second.id)
	if !s.converge() {
		return
	}

	s.kill(s.members()...)
	for _, m := range []*simMember{first, second} {
		if err := os.CopyFS(m.dir+".copy", os.DirFS(m.dir)); err != nil {
			s.fail("copy %s: %w", m.id, err)
		}
	}

	// A truncated log cannot be salvaged, so the lost history holds no values.
	s.plan.trailing = 2
	s.restart(s.members()...)
	for range 3 {
		s.checkEveryMemberCanLead()
	}
	outsider := third
	if role == "joined" && !s.failed() {
		s.join()
		outsider = s.members()[simMinMembers]
		s.remove(third)
		s.kill(third)
	}
	for range 40 {
		s.commitAnywhere()
	}
	s.snapshot(outsider)
	s.kill(s.members()...)
	s.net.sleep(2 * simDuplicateDelay) // let duplicated messages expire, which could deliver the lost entries

	for _, m := range []*simMember{first, second} {
		s.replaceDir(m, m.dir+".copy")
		s.start(m)
	}
	if role == "removed" {
		s.remove(outsider)
	}

	// Until its first health check, a leader continues its old log clock, and the lost history would look later.
	s.retry("settle the clock", func(context.Context) error {
		if !first.running().ClockSettled() && !second.running().ClockSettled() {
			return errors.New("the log clock is behind")
		}
		return nil
	})
	lastPoint := latestSimPoint()
	s.commitPoint(lastPoint)
	s.deleteAll()

	// A member protects the writes that it knows to be committed. The next append stores that knowledge.
	if !s.waitForLinearizableRead(first) || !s.waitForLinearizableRead(second) || !s.commitAnywhere() {
		return
	}
	s.kill(first, second)
	s.start(outsider)
	s.start(first)
	s.net.sleep(s.scale(logUniform(rnd, 500*time.Millisecond, 15*time.Second)))
	s.start(second)

	s.commitAnywhere()
	for _, m := range []*simMember{first, second} {
		if !s.waitForLinearizableRead(m) {
			return
		}
		db := m.running().Store()
		if err := s.checkStream(db, lastPoint); err != nil {
			s.fail("member %s after the return of %s: %w", m.id, outsider.id, err)
		}
		if _, _, err := db.Nodes(context.Background(), simDeleted, federation.Grid{}); !errors.Is(err, window.ErrUnknownMetric) {
			s.fail("member %s knows the deleted metric after the return of %s: %v", m.id, outsider.id, err)
		}
	}
	s.stopsWith(outsider, ErrForgotten)

	s.kill(outsider)
	if outsider != third {
		s.retire(outsider)
	}
	s.rejoin(third)
	if s.failed() || !s.ready() {
		s.fail("after the return of %s with a lost history", outsider.id)
	}
}
