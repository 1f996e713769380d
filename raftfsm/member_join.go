package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/window"
)

// HandleJoin makes a member of the sender: without a vote first, with one when
// it has caught up (see promote). Asking again is harmless, and is how a member
// tells that its address changed. Only the leader answers.
func (n *Node) HandleJoin(ctx context.Context, j Join) (JoinReply, error) {
	cluster, ok := n.db.Cluster()
	switch {
	case n.closing.Load():
		return JoinReply{}, ErrClosed
	case n.raft.State() != raft.Leader:
		return JoinReply{}, n.notLeader()
	case !ok:
		return JoinReply{}, fmt.Errorf("%w: the cluster is not initialised yet", ErrNoLeader)
	case j.ClusterID != "" && j.ClusterID != cluster.ID:
		return JoinReply{}, &ClusterIDError{Ours: cluster.ID, Theirs: j.ClusterID}
	case j.Precision != 0 && j.Precision != cluster.Precision:
		return JoinReply{}, &PrecisionError{Ours: cluster.Precision, Theirs: j.Precision}
	case !validID(j.ID):
		return JoinReply{}, &window.InputError{Field: "id", Reason: "bad_id", Message: "want 1 to 64 of A-Z a-z 0-9 . _ -"}
	case !validUUID(j.UUID):
		return JoinReply{}, &window.InputError{Field: "uuid", Reason: "bad_uuid", Message: "want 32 hex digits"}
	case !validAddress(j.Address):
		return JoinReply{}, &window.InputError{Field: "address", Reason: "bad_address", Message: "want host:port"}
	}
	// The founder writes its cluster's id down before there is a second member:
	// it may restart with the entry that names the cluster in its log only, and
	// must know which streams to accept to learn that the entry is committed.
	if err := n.promise(cluster.ID, n.Identity().History); err != nil {
		return JoinReply{}, err
	}
	if err := n.admitWhenReady(ctx, j); err != nil {
		return JoinReply{}, err
	}
	if err := n.checkRepeatedJoin(ctx, j); err != nil {
		return JoinReply{}, err
	}
	return JoinReply{ClusterID: cluster.ID, Precision: cluster.Precision, Members: n.Members(), History: n.Identity().History}, nil
}

func validAddress(address string) bool {
	return address != "" && len(address) <= 256 && !strings.ContainsAny(address, " \r\n/")
}

// errInvited means that a server has been told of the cluster, but has not yet adopted
// its ID. Until then it answers no heartbeat, so its formats are unknown.
var errInvited = errors.New("it has not accepted the invitation yet; see its log")

// invitationTries bounds the wait for an invited server, in units of formEvery.
const invitationTries = 15

// admitWhenReady is admit, but waits for a server that an operator has named.
func (n *Node) admitWhenReady(ctx context.Context, j Join) error {
	for try := 1; ; try++ {
		err := n.admit(ctx, j)
		if !errors.Is(err, errInvited) || try == invitationTries {
			return err
		}
		select {
		case <-time.After(formEvery):
		case <-ctx.Done():
			return err
		case <-n.ctx.Done():
			return ErrClosed
		}
	}
}

// lockAdmission serialises joins, removals, and changes of address and cluster format. It
// succeeds only on a leader that has applied the entries of earlier terms, which may
// enable a format.
func (n *Node) lockAdmission(ctx context.Context) (unlock func(), err error) {
	select {
	case n.admission <- struct{}{}:
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrNoLeader, ctx.Err())
	}
	if err := n.WaitLeading(ctx); err != nil {
		<-n.admission
		return nil, err
	}
	return func() { <-n.admission }, nil
}

// admit changes the configuration so that it holds the joining member. One that the
// configuration does not hold must be empty: what it has is of another history, or of
// before it was removed.
func (n *Node) admit(ctx context.Context, j Join) error {
	unlock, err := n.lockAdmission(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	server, address := serverID(j.ID, j.UUID), raft.ServerAddress(j.Address)
	servers := n.storedServers()
	if i := slices.IndexFunc(servers, func(s raft.Server) bool { return s.ID == server }); i >= 0 {
		return n.readmit(ctx, j, servers[i])
	}
	for _, s := range servers {
		switch id, uuid := splitServerID(s.ID); {
		case id == j.ID:
			return &MemberConflictError{ID: id, UUID: uuid, Address: string(s.Address), Field: "id"}
		case s.Address == address:
			return &MemberConflictError{ID: id, UUID: uuid, Address: string(s.Address), Field: "address"}
		}
	}
	if j.WasMember {
		return &HoldsDataError{ID: j.ID, Address: j.Address}
	}
	if err := n.checkEmpty(ctx, j); err != nil {
		return err
	}
	n.log.Info("member joins", "id", j.ID, "address", j.Address)
	// The lock must outlast the change, even if the caller gives up.
	return n.change(n.ctx, func() raft.Future { return n.raft.AddNonvoter(server, address, 0, peerTimeout) })
}

// readmit handles the join request of a member, whose address may have changed.
func (n *Node) readmit(ctx context.Context, j Join, stored raft.Server) error {
	address, current := raft.ServerAddress(j.Address), n.currentAddress(stored)
	if err := n.checkTwin(ctx, j, string(current)); err != nil {
		return err
	}
	if address == stored.Address && address == current {
		return nil
	}
	if n.o.Peers != nil {
		if _, err := n.callBack(ctx, j); err != nil {
			return err
		}
	}
	return n.moveMember(ctx, stored.ID, address)
}

// callBack checks that the sender of j answers at the address that it advertises.
func (n *Node) callBack(ctx context.Context, j Join) (Hello, error) {
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	h, err := n.o.Peers.Hello(ctx, j.Address, n.hello())
	if err != nil {
		return h, fmt.Errorf("%w that reaches the server at %s: %w", ErrNoLeader, j.Address, err)
	}
	if h.UUID != j.UUID {
		return h, &window.InputError{Field: "address", Reason: "bad_address", Message: fmt.Sprintf("%s is that of server %q, not of %q", j.Address, h.ID, j.ID)}
	}
	return h, nil
}

// checkTwin refuses a member that runs already, at the address where it is known: one
// of the two is a copy, of the directory or of the whole machine.
func (n *Node) checkTwin(ctx context.Context, j Join, address string) error {
	if n.o.Peers == nil || j.Life == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	h, err := n.o.Peers.Hello(ctx, address, n.hello())
	heard, lately := n.members.get(serverID(j.ID, j.UUID))
	switch {
	case err == nil && h.UUID == j.UUID && h.Life != "" && h.Life != j.Life:
		return &RunningError{ID: j.ID, Address: address, Copy: j.Address}
	case err != nil && lately && heard.Life != j.Life: // it may have stopped since, or be slow
		return fmt.Errorf("%w that knows whether %q still runs at %s: %w", ErrNoLeader, j.ID, address, err)
	}
	return nil // nobody is there, or it is the one that asks
}

// checkEmpty refuses a server that holds data, or is too old for that of the cluster.
func (n *Node) checkEmpty(ctx context.Context, j Join) error {
	if n.o.Peers == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	h, err := n.callBack(ctx, j)
	if err != nil {
		return err
	}
	if h.Empty && h.Life == "" { // of the first version, which tells only its own cluster what it reads
		return n.checkNewcomer(j, formatReport{})
	}
	if h.Empty {
		return fmt.Errorf("%w that can add the server at %s: %w", ErrNoLeader, j.Address, errInvited)
	}
	beat, err := n.o.Peers.Heartbeat(ctx, j.Address)
	if err != nil {
		return fmt.Errorf("%w that reaches the server at %s: %w", ErrNoLeader, j.Address, err)
	}
	if err := n.checkNewcomer(j, formatReport{beat.Formats, beat.Version}); err != nil {
		return err
	}
	h.HoldsData = h.HoldsData || beat.AppliedIndex > 0 // the first release does not report it
	same := h.History == n.Identity().History && h.Committed.Index > 0 && h.Committed == n.markAt(h.Committed.Index)
	if h.HoldsData && !same { // else a leader took it in that failed before a quorum knew
		return &HoldsDataError{ID: j.ID, Address: j.Address}
	}
	return nil
}
