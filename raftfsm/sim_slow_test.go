package raftfsm

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// simSlowness describes disks and links that are slow for a whole run, beside all other faults. The zero value
// describes fast ones.
type simSlowness struct {
	maxRoundTrip time.Duration // the members' --max-round-trip; 0 for the default
	roundTrip    time.Duration
	syncs        [simMaxMembers]time.Duration // by the order in which members are created, cyclically
}

const (
	// simMaxSync is the slowest sync with which elections must succeed.
	simMaxSync = 300 * time.Millisecond

	// simSlowRPC is added to the timeout of a request on slow disks. The sum is the timeout of the real transport.
	simSlowRPC = 5*time.Second - simRPC
)

// newSimSlowness makes every fifth seed slow. Its members have the same disk, or each one of its own.
func newSimSlowness(seed uint64) (s simSlowness) {
	if seed%5 != 3 {
		return s
	}
	rnd := rand.New(rand.NewPCG(seed, 3))
	upTo := func(most time.Duration) time.Duration {
		return min(most, time.Duration(rnd.Int64N(int64(most)*4/3))) // a quarter of the draws lie at the limit
	}

	s.maxRoundTrip = []time.Duration{60 * time.Millisecond, 60 * time.Millisecond, RoundTrip, MaxRoundTrip}[rnd.IntN(4)]
	s.roundTrip = upTo(s.maxRoundTrip)

	areEqual := rnd.IntN(2) == 0
	for i := range s.syncs {
		switch {
		case i > 0 && areEqual:
			s.syncs[i] = s.syncs[0]
		case i == 0 || rnd.IntN(3) > 0:
			s.syncs[i] = upTo(simMaxSync)
		}
	}
	return s
}

func (s simSlowness) isSlow() bool { return s != simSlowness{} }

func (s simSlowness) timeoutScale() float64 { return float64(s.maxRoundTrip) / float64(RoundTrip) }

func (s simSlowness) String() string {
	return fmt.Sprintf("syncs of %v, and a round trip of %v with a limit of %v", s.syncs, s.roundTrip, s.maxRoundTrip)
}

// scale lengthens the timeout of a client on slow seeds, where one write can take over a second.
func (s *sim) scale(timeout time.Duration) time.Duration {
	if s.plan.slowness.isSlow() {
		return 3 * timeout
	}
	return timeout
}

// isTooSlowToLead reports whether checkDiskLatency would make m transfer its leadership.
func (s *sim) isTooSlowToLead(m *simMember) bool {
	faster := slices.DeleteFunc(s.others(m), func(o *simMember) bool { return o.sync > m.sync/minSpeedup })
	return m.sync+simLatency >= slowAppendThreshold && len(faster) > len(s.members())/2
}

// commitAnywhere waits until some member has committed a command, and reports whether one did.
func (s *sim) commitAnywhere() bool {
	return s.retry("commit with any leader", func(context.Context) error {
		return s.tryMembers(func(ctx context.Context, n *Node) error { return n.AcceptClock(ctx) })
	})
}

// failOver kills each member in turn while it leads, and then all. The others must elect a leader and commit.
func (s *sim) failOver() {
	for _, m := range s.members() {
		if !s.makeLeader(m) {
			return
		}
		s.faults.Add(1)
		s.log.Info("fault", "kind", "failover", "member", m.id)
		s.kill(m)
		s.commitAnywhere()
		s.start(m)
	}
	s.restart(s.members()...)
}

// slowStableStore delays each change of the term or the vote, like a commit of bbolt.
type slowStableStore struct {
	raft.StableStore
	sync func()
}

func (s slowStableStore) Set(key, value []byte) error {
	s.sync()
	s.sync()
	return s.StableStore.Set(key, value)
}

func (s slowStableStore) SetUint64(key []byte, value uint64) error {
	// A missing key counts as 0, and the store skips a write that changes nothing.
	if stored, _ := s.GetUint64(key); stored != value {
		s.sync()
		s.sync()
	}
	return s.StableStore.SetUint64(key, value)
}
