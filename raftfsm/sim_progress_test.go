package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// These faults leave heartbeats intact, and outlast the limits of the health checks. They are too
// long for the random tracks, and are injected into a cluster of three.

// simPacketBytes is the most entry data that a narrow link carries in one request: a few ticks.
const simPacketBytes = 100

// narrowLinks drops the requests to and from a member that exceed limitBytes, until heal.
func (s *sim) narrowLinks(m *simMember, limitBytes int) {
	s.net.setFilter(func(msg simMessage) bool { return !msg.involves(m) || !isLargerThan(msg.request, limitBytes) })
}

// stallLeader narrows the links of a leader under load. The others must take over.
func (s *sim) stallLeader() {
	old := s.members()[s.plan.seed/2%simMinMembers]
	if !s.makeLeader(old) {
		return
	}
	s.faults.Add(1)
	s.log.Info("fault", "kind", "stalled leader", "member", old.id)
	s.narrowLinks(old, simPacketBytes)
	defer s.net.heal()

	s.retry("replace a leader with narrow links", func(ctx context.Context) error {
		var errs error
		for _, m := range s.others(old) {
			err := m.running().AcceptClock(ctx)
			if err == nil {
				return nil
			}
			errs = errors.Join(errs, err)
		}
		return errs
	})
}

// stopFollower keeps a follower of an idle cluster from receiving entries. It alone must count as
// lagging, and only until the fault ends.
func (s *sim) stopFollower() {
	rnd := rand.New(rand.NewPCG(s.plan.seed, 96))
	all, order := s.members(), rnd.Perm(simMinMembers)
	leader, stopped := all[order[0]], all[order[1]]
	if !s.makeLeader(leader) {
		return
	}

	// The leader has only one other follower, so a lost heartbeat can depose it. That would restart the wait for the alarm.
	lossless := simCalm
	lossless.loss = 0
	s.net.setConditions(lossless)

	s.faults.Add(1)
	alarm := []string{alarmDiskFull, "behind"}[rnd.IntN(2)]
	s.log.Info("fault", "kind", "stopped follower", "member", stopped.id, "alarm", alarm)
	if alarm == alarmDiskFull {
		stopped.short.Store(true)
	} else {
		s.narrowLinks(stopped, 0)
	}
	s.retry("detect a stopped follower", func(ctx context.Context) error {
		hasAlarm := func(m *simMember) bool { return slices.Contains(m.running().Status().Alarms, alarm) }
		if !slices.ContainsFunc(s.others(stopped), hasAlarm) {
			s.net.sleep(time.Second)
			return errors.New("no alarm " + alarm)
		}
		return s.checkLagging(ctx, stopped)
	})

	stopped.short.Store(false)
	s.net.heal()
	s.retry("catch up a stopped follower", func(ctx context.Context) error { return s.checkLagging(ctx, nil) })
}

// checkLagging returns an error unless want is the only member that lags, by the rule of the server's
// readiness check.
func (s *sim) checkLagging(ctx context.Context, want *simMember) error {
	for _, m := range s.members() {
		n := m.running()
		if lags := n.CheckAge(2*tickInterval) != nil && n.CatchUp(ctx, window.Linearizable) != nil; lags != (m == want) {
			return fmt.Errorf("member %s lags: %v", m.id, lags)
		}
	}
	return nil
}
