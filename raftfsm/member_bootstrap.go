package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// formEvery is the time between two attempts to form or join.
const formEvery = 200 * time.Millisecond

// form runs until this member belongs to a cluster under its own address.
//
// A directory without a log forms a cluster of one if it was given nobody to
// join. Otherwise it says hello to everybody in the list. If anybody belongs to
// a cluster, it may only join that. If all of them (as many as
// BootstrapExpect) are as empty as this one and were started with the same
// list and precision, the one whose id sorts first founds the cluster alone;
// the others then find it, and join.
//
// A directory with a log only makes sure that its address is known. So starting
// the same command lines again changes nothing.
func (n *Node) form() {
	var said string
	for {
		waiting := n.formStep()
		if waiting == "" {
			n.forming.Store(nil)
			n.changed.fire()
			return
		}
		n.forming.Store(&waiting)
		if waiting != said {
			said = waiting
			n.log.Info("waiting to become a member", "for", waiting)
		}
		timer := time.NewTimer(formEvery)
		select {
		case <-timer.C:
		case <-n.ctx.Done():
			timer.Stop()
			return
		}
	}
}

// formStep returns what it waits for, or nothing when there is no more to do.
func (n *Node) formStep() string {
	if n.raft.LastIndex() == 0 {
		return n.formEmpty()
	}
	for _, s := range n.storedServers() {
		if s.ID != n.server {
			continue
		}
		if string(s.Address) == n.o.Address || n.otherVoters() == 0 {
			return "" // a leader alone moves its address itself
		}
		return n.joinThrough(n.fromOthers(n.greetPeers()))
	}
	if applied, _ := n.db.Applied(); applied == n.raft.CommitIndex() && applied > 0 && !n.hasLeader() {
		// A log that ends without this member: it was removed, or it still
		// catches up with the entry that adds it. Only the first lasts.
		n.removed.Store(true)
		return "this member is not part of the cluster any more: it was removed"
	}
	return "the log entry that makes this a member"
}

// formEmpty is a step of a directory without a log.
func (n *Node) formEmpty() string {
	promised := n.Identity().ClusterID
	if len(n.o.Join) == 0 {
		if promised != "" {
			return fmt.Sprintf("somebody to join: this directory promised to join cluster %s", promised)
		}
		return n.bootstrap()
	}
	addrs := n.o.Join
	if leader := n.invited.Load(); leader != nil {
		addrs = append(slices.Clone(addrs), *leader)
	}
	byAddress := n.greet(addrs, n.hello())
	replies := n.fromOthers(byAddress)
	for _, r := range replies {
		if r.ClusterID != "" && !r.Empty {
			return n.joinThrough(replies)
		}
	}
	if n.o.BootstrapExpect <= 1 || promised != "" {
		return "a member of a cluster among " + strings.Join(n.o.Join, ", ")
	}
	if missing := n.canFound(byAddress); missing != "" {
		return missing
	}
	return n.bootstrap()
}

// helloAll greets the addresses and returns the replies of other servers.
func (n *Node) helloAll(addrs []string) []Hello { return n.fromOthers(n.greet(addrs, n.hello())) }

// fromOthers sorts replies by advertised address. It omits those of this member, which
// may have been dialed under another name.
func (n *Node) fromOthers(replies map[string]Hello) []Hello {
	list := slices.SortedFunc(maps.Values(replies), func(a, b Hello) int { return cmp.Or(cmp.Compare(a.Address, b.Address), cmp.Compare(a.UUID, b.UUID)) })
	return slices.DeleteFunc(list, func(r Hello) bool { return r.UUID == n.ident.UUID })
}

// greet sends me to the addresses concurrently, and returns the replies by dialed address.
func (n *Node) greet(addrs []string, me Hello) map[string]Hello {
	ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex // guards replies
	replies := make(map[string]Hello)
	for _, addr := range joinList(addrs) {
		if addr == n.o.Address {
			continue
		}
		wg.Go(func() {
			r, err := n.o.Peers.Hello(ctx, addr, me)
			if err != nil {
				n.log.Debug("no hello", "address", addr, "error", err)
				return // it is asked again
			}
			mu.Lock()
			defer mu.Unlock()
			replies[addr] = r
		})
	}
	wg.Wait()
	return replies
}

// canFound says what is missing before this member may found the cluster.
func (n *Node) canFound(byAddress map[string]Hello) string {
	ours, replies := sortedCopy(n.o.Join), n.fromOthers(byAddress)
	for _, r := range replies {
		switch {
		case !r.Empty:
			return fmt.Sprintf("member %q at %s, which is forming a cluster", r.ID, r.Address)
		case r.ID == n.ident.ID:
			return fmt.Sprintf("another id: the member at %s is called %q too", r.Address, r.ID)
		case r.Precision != n.o.Precision:
			return fmt.Sprintf("the same precision everywhere: %d at %s, %d here", r.Precision, r.Address, n.o.Precision)
		case r.BootstrapExpect != n.o.BootstrapExpect || !slices.Equal(sortedCopy(r.JoinList), ours):
			return fmt.Sprintf("the same join list and bootstrap-expect everywhere: the member at %s has %d of %s", r.Address, r.BootstrapExpect, strings.Join(r.JoinList, ","))
		}
	}
	if missing := n.checkJoinList(byAddress); missing != "" {
		return missing
	}
	for _, r := range replies {
		if r.ID < n.ident.ID {
			return fmt.Sprintf("member %q to found the cluster", r.ID)
		}
	}
	return ""
}

// checkJoinList returns "" if each address of the join list leads to a different server,
// and one of them to this one. The list need not spell addresses as they are advertised.
func (n *Node) checkJoinList(replies map[string]Hello) string {
	var silent []string
	listed := make(map[string]string) // address by UUID
	self := false
	for _, addr := range sortedCopy(n.o.Join) {
		r, answered := replies[addr]
		if addr == n.o.Address {
			r, answered = n.hello(), true
		}
		switch {
		case !answered:
			silent = append(silent, addr)
		case listed[r.UUID] != "":
			return fmt.Sprintf("a join list that names each member once: %s and %s are the same server", listed[r.UUID], addr)
		default:
			listed[r.UUID], self = addr, self || r.Life == n.life
		}
	}
	switch {
	case len(silent) > 0:
		return "an answer from " + strings.Join(silent, ", ")
	case !self:
		return fmt.Sprintf("a cluster to join: the address %s of this member is not in its own join list, so it does not form one", n.o.Address)
	}
	return ""
}

func sortedCopy(list []string) []string {
	c := slices.Clone(list)
	slices.Sort(c)
	return c
}

// bootstrap founds a cluster with this member alone in it.
func (n *Node) bootstrap() string {
	if err := n.found(n.ctx); err != nil {
		return "the cluster to be founded: " + err.Error()
	}
	return "the first entry of the log"
}

// found writes the first configuration. A directory that holds a log, or has
// promised to join a cluster, is refused with ErrAlreadyFormed.
func (n *Node) found(ctx context.Context) error {
	if n.Identity().ClusterID != "" {
		return fmt.Errorf("%w: it promised to join %s", ErrAlreadyFormed, n.ClusterID())
	}
	n.log.Info("founding a cluster", "members_expected", max(1, n.o.BootstrapExpect))
	err := n.await(ctx, func() raft.Future {
		return n.raft.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{
			Suffrage: raft.Voter, ID: n.server, Address: raft.ServerAddress(n.o.Address),
		}}})
	})
	if errors.Is(err, raft.ErrCantBootstrap) {
		return ErrAlreadyFormed
	}
	if err == nil {
		n.founder.Store(true)
	}
	return err
}

// joinThrough asks the leader that the replies name to make this a member.
//
// The cluster id is learned here, from a member's hello, and written down
// before the leader is asked: from then on Raft streams of that cluster, and
// of no other, are accepted, and this directory never joins another cluster.
func (n *Node) joinThrough(replies []Hello) string {
	ours := n.ClusterID()
	me := n.hello()
	history, leader := me.History, ""
	for _, r := range replies {
		if r.Empty || r.ClusterID == "" {
			continue
		}
		if ours == "" {
			ours = r.ClusterID
		}
		if r.ClusterID != ours {
			return fmt.Sprintf("one cluster: the member at %s belongs to %s, others or this directory to %s", r.Address, r.ClusterID, ours)
		}
		if r.History > history { // who is of an earlier one will find out
			history, leader = r.History, ""
		}
		if r.History == history {
			leader = cmp.Or(leader, r.LeaderAddress)
		}
	}
	if me.HoldsData && history != me.History {
		return "an empty directory: " + (&HistoryError{Ours: history, Theirs: me.History}).Error()
	}
	if leader == "" {
		return "a leader"
	}
	if err := n.promise(ours, history); err != nil {
		n.stopProcess(err)
		return "a disk that can be written: " + err.Error()
	}
	ctx, cancel := context.WithTimeout(n.ctx, readDeadline)
	defer cancel()
	reply, err := n.o.Peers.Join(ctx, leader, n.joinRequest(ours))
	if errors.As(err, new(*RunningError)) {
		n.stopProcess(err)
	}
	if err != nil {
		return fmt.Sprintf("the leader at %s to accept this member: %v", leader, err)
	}
	if !me.HoldsData && reply.History > history { // who told of the leader is of the first version
		if err := n.promise(ours, reply.History); err != nil {
			n.stopProcess(err)
		}
	}
	if reply.ClusterID != ours {
		return fmt.Sprintf("the cluster %s: the leader at %s answers for %s", ours, leader, reply.ClusterID)
	}
	return "the log of the cluster"
}

func (n *Node) joinRequest(cluster string) Join {
	return Join{ID: n.ident.ID, UUID: n.ident.UUID, Address: n.o.Address, ClusterID: cluster, Precision: n.joinPrecision(), Life: n.life,
		WasMember: n.isIn(n.db.Configuration())}
}

// joinPrecision is 0, any, for a member that did not ask for one: what it was
// started with counts only where it forms a cluster.
func (n *Node) joinPrecision() int {
	if n.o.anyPrecision {
		return 0
	}
	return n.o.Precision
}

// promise writes down the cluster that this directory joins, and its history.
func (n *Node) promise(cluster, history string) error {
	return n.saveMember(func(m *memberFile) { m.ClusterID, m.History = cluster, history })
}

// waitingFor says in words what keeps the member from being ready.
func (n *Node) waitingFor() string {
	if w := n.forming.Load(); w != nil {
		return "waiting for " + *w
	}
	switch {
	case !n.hasLeader():
		return "waiting for a leader"
	case !n.isInitialised():
		return "waiting for the first entries of the log"
	case !n.isVoter():
		return "catching up before it gets a vote"
	default:
		return "waiting for the other founding members"
	}
}

// checkReady closes Ready when there is nothing to wait for.
func (n *Node) checkReady() {
	if !n.hasLeader() || !n.isInitialised() || !n.isVoter() {
		return
	}
	if n.founder.Load() && n.otherVoters()+1 < n.o.BootstrapExpect {
		return
	}
	n.readyOnce.Do(func() { close(n.ready) })
}
