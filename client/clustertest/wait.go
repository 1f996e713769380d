package clustertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// pollInterval is the interval at which pollUntil checks its condition.
const pollInterval = 5 * time.Millisecond

// pollUntil calls check until it returns "". Any other result describes why the goal is not yet
// reached. After waitTimeout, pollUntil fails the test with the goal and the last description.
func (c *Cluster) pollUntil(goal string, check func() string) {
	c.t.Helper()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for until := time.Now().Add(waitTimeout); ; <-tick.C {
		m := check()
		if m == "" {
			return
		}
		if time.Now().After(until) {
			c.t.Fatalf("clustertest: %s: after %v: %s", goal, waitTimeout, m)
		}
	}
}

// WaitReady waits until every running member that is not partitioned has joined the cluster and
// knows a leader.
func (c *Cluster) WaitReady() {
	c.t.Helper()
	for i, m := range c.members {
		if m.srv != nil && !m.link.isPartitioned() {
			c.waitReady(i)
		}
	}
}

func (c *Cluster) waitReady(i int) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := c.runningServer(i).WaitReady(ctx); err != nil {
		c.t.Fatalf("clustertest: %s is not ready after %v: %v", c.members[i].id, waitTimeout, err)
	}
}

// waitVoter waits until every reachable member lists the given member as a voter. Before that, the
// others would not vote for it, so losing the leader could block elections.
func (c *Cluster) waitVoter(id string) {
	c.t.Helper()
	isVoter := func(m raftfsm.Member) bool { return m.ID == id && m.Voter }
	c.pollUntil("promotion of "+id, func() string {
		for _, m := range c.members {
			if m.srv != nil && m.srv.Err() == nil && !m.link.isPartitioned() && !slices.ContainsFunc(m.srv.Node().Members(), isVoter) {
				return m.id + " does not list it as a voter"
			}
		}
		return ""
	})
}

// waitReachable waits until the leader reports every member as reachable.
func (c *Cluster) waitReachable() {
	c.t.Helper()
	c.pollUntil("health checks", func() string {
		for _, m := range c.runningServer(c.Leader()).Node().Members() {
			if !m.Reachable {
				return "the leader does not reach " + m.ID
			}
		}
		return ""
	})
}

// transferLeadershipFrom returns when a member other than i leads.
func (c *Cluster) transferLeadershipFrom(i int) {
	c.t.Helper()
	c.pollUntil("leadership transfer", func() string {
		if c.Leader() == i {
			if err := c.runningServer(i).Node().Transfer(context.Background(), ""); err != nil {
				return err.Error()
			}
		}
		return ""
	})
}

// Leader waits until a majority of all members follow one leader, and returns its index.
func (c *Cluster) Leader() int {
	c.t.Helper()
	leader := -1
	c.pollUntil("leader", func() string {
		followers := make(map[string]int)
		for _, m := range c.members {
			if m.srv != nil && !m.link.isPartitioned() {
				id, _ := m.srv.Node().Leader()
				followers[id]++
			}
		}
		for i, m := range c.members {
			if m.srv != nil && !m.link.isPartitioned() && m.srv.Node().IsLeader() && 2*followers[m.id] > len(c.members) {
				leader = i
				return ""
			}
		}
		return fmt.Sprintf("no member leads a majority; followers by leader: %v", followers)
	})
	return leader
}

// Follower returns the index of a running follower that is not partitioned.
func (c *Cluster) Follower() int {
	c.t.Helper()
	leader := c.Leader()
	for i, m := range c.members {
		if i != leader && m.srv != nil && !m.link.isPartitioned() {
			return i
		}
	}
	c.t.Fatal("clustertest: no follower runs")
	return -1
}

// WaitEqual waits until all running members have applied the same log index, including all writes
// acknowledged before the call. It then compares a hash of all their rows and producers, and fails
// the test if they differ.
func (c *Cluster) WaitEqual() {
	c.t.Helper()
	c.waitForEqualState(c.readIndex())
}

// readIndex returns a log index that covers all writes acknowledged before the call.
func (c *Cluster) readIndex() (index uint64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	c.pollUntil("read index", func() string {
		var errs []error
		for _, m := range c.members {
			if m.srv == nil {
				continue
			}
			r, err := m.srv.Node().ReadIndex(ctx)
			if err == nil {
				index = r.Index
				return ""
			}
			errs = append(errs, fmt.Errorf("%s: %w", m.id, err))
		}
		return fmt.Sprint(errors.Join(errs...))
	})
	return index
}

// waitForEqualState waits until all running members have applied the same index, at least minIndex, and
// compares their content.
func (c *Cluster) waitForEqualState(minIndex uint64) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	c.pollUntil("equal members", func() string {
		// Hashing reads all rows, so do not repeat it while a member is catching up.
		for _, m := range c.members {
			if m.srv == nil {
				continue
			}
			if i, _ := m.srv.Node().Store().Applied(); i < minIndex {
				return fmt.Sprintf("%s has applied index %d, want at least %d", m.id, i, minIndex)
			}
		}

		var first *member
		var hash [32]byte
		var index uint64
		for _, m := range c.members {
			if m.srv == nil {
				continue
			}
			h, i, err := m.srv.Node().Store().Hash(ctx)
			switch {
			case err != nil:
				return fmt.Sprintf("content of %s: %v", m.id, err)
			case first == nil:
				first, hash, index = m, h, i
			case i != index:
				return fmt.Sprintf("%s has applied index %d, but %s has %d", first.id, index, m.id, i)
			case h != hash:
				c.t.Fatalf("clustertest: %s and %s differ at index %d: %s", first.id, m.id, i, c.describeDifference(ctx, first, m))
			}
		}
		return ""
	})
}

// describeDifference describes the first row in which two members differ.
func (c *Cluster) describeDifference(ctx context.Context, a, b *member) string {
	rowsA, err := dumpRows(ctx, a)
	if err != nil {
		return err.Error()
	}
	rowsB, err := dumpRows(ctx, b)
	if err != nil {
		return err.Error()
	}
	for i := range max(len(rowsA), len(rowsB)) {
		switch {
		case i >= len(rowsB) || i >= len(rowsA):
			return fmt.Sprintf("the members have %d and %d rows", len(rowsA), len(rowsB))
		case !bytes.Equal(rowsA[i], rowsB[i]):
			return fmt.Sprintf("row %d:\n%s\n%s", i, rowsA[i], rowsB[i])
		}
	}
	return "all rows are equal, so the producer tables differ"
}

// dumpRows returns every row of a member as text.
func dumpRows(ctx context.Context, m *member) ([][]byte, error) {
	var out [][]byte
	_, err := m.srv.Node().Store().Walk(ctx, func(r storage.Row) error {
		if len(out) > 1_000_000 {
			return errors.New("too many rows to compare one by one")
		}
		out = append(out, fmt.Appendf(nil, "%+v", r))
		return nil
	})
	return out, err
}
