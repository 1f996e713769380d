package raftfsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A member that lost a part of its directory must not start: it would vote, and count
// for quorums, without what it has acknowledged. At start the parts are held against
// each other:
//
//   - terms never fall, so that raft.db knows none below that of the state, unless that
//     was installed;
//   - the log begins no later than behind the state;
//   - the log reaches the state, but for two: a snapshot was installed, which takes the
//     place of the log, or there has been no entry yet. member.json lists the indices
//     of the state at which that is so, written before the log is emptied and taken
//     back with the first entry behind it, before that is acknowledged.
//
// The journals are looked at in journal.go.

// ErrIncomplete says that a part of the directory is missing, or older than the rest.
var ErrIncomplete = errors.New("raftfsm: the directory lacks what the member held")

func incompletef(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrIncomplete, fmt.Sprintf(format, args...))
}

// checkIdentity refuses a directory that holds data and does not say whose. The
// identity is written before the log is made.
func checkIdentity(dir string, state storage.FlushedState) error {
	_, err := os.Stat(filepath.Join(dir, identityFile))
	_, logErr := os.Stat(filepath.Join(dir, "group-0", raftlog.FileName))
	if errors.Is(err, os.ErrNotExist) && (logErr == nil || state.Index > 0) {
		return incompletef("%s is missing in %s; if there is a copy, put it back", identityFile, dir)
	}
	return nil
}

// logPosition is the extent of a log and the term that Raft has stored with it.
type logPosition struct{ first, last, term uint64 }

// halfFounded reports whether the process died while it founded a cluster. That takes two
// writes, the term and the first entry. No peer can have raised the term of a directory
// that has not promised to join a cluster.
func (p logPosition) halfFounded(m memberFile, state storage.FlushedState) bool {
	return p.last == 0 && state.Index == 0 && p.term > 0 && m.ClusterID == ""
}

// checkConsistent returns ErrIncomplete if the log, member.json and the state do not fit
// together. It writes nothing, so that Open and CheckDir can share it.
func checkConsistent(log raftlog.Reader, m memberFile, state storage.FlushedState) (p logPosition, err error) {
	if p.first, p.last, err = logBounds(log); err != nil {
		return p, err
	}
	if p.term, err = storedUint64(log, currentTerm); err != nil || p.halfFounded(m, state) {
		return p, err
	}
	known, installed := m.LogEnds != nil, slices.Contains(m.LogEnds, state.Index)
	switch {
	case p.term < state.Term && (p.term == 0 || known && !installed):
		return p, incompletef("%s is missing or old: it knows term %d, the state file holds term %d", raftlog.FileName, p.term, state.Term)
	case p.first > state.Index+1:
		return p, incompletef("the state file is missing or old: it ends at entry %d, the log begins at %d", state.Index, p.first)
	case known && (p.last == 0 || p.last < state.Index) && !installed:
		return p, incompletef("the log ends at entry %d, and held entries behind the state file, which ends at %d", p.last, state.Index)
	}
	// raft.NewRaft reads these entries, and panics at a gap or a corrupt configuration.
	for index := state.Index + 1; index <= p.last; index++ {
		if _, err := readEntry(log, index); err != nil {
			return p, incompletef("log entry %d: %v", index, err)
		}
	}
	return p, nil
}

// readEntry reads a log entry and checks the parts that Raft itself interprets.
func readEntry(log raftlog.Reader, index uint64) (entry raft.Log, err error) {
	if err := log.GetLog(index, &entry); err != nil {
		return entry, err
	}
	switch entry.Type {
	case raft.LogCommand, raft.LogNoop, raft.LogBarrier:
	case raft.LogConfiguration:
		if fileops.Guard(func() error { raft.DecodeConfiguration(entry.Data); return nil }) != nil {
			return entry, errors.New("a configuration that cannot be read")
		}
	default:
		return entry, fmt.Errorf("raft type %d is unknown", entry.Type)
	}
	return entry, nil
}

// checkLog refuses a log that does not fit the state, and completes what a crash left
// half done.
func (n *Node) checkLog(state storage.FlushedState) error {
	member := memberFile{n.ident, n.logEnds}
	p, err := checkConsistent(n.logs.Store, member, state)
	switch {
	case err != nil:
		return err
	case p.halfFounded(member, state):
		return n.logs.SetUint64(currentTerm, 0)
	case p.term < state.Term:
		// A leader that was deposed while it sent a snapshot had entries of its successor.
		if err := n.logs.SetUint64(currentTerm, state.Term); err != nil {
			return err
		}
	}
	switch {
	case n.logEnds != nil && len(n.logEnds) == 0:
		return nil
	case p.last > 0 && p.last >= state.Index:
		return n.logGoesOn()
	}
	return n.logMayEnd(state.Index)
}

// logBounds returns the first and the last index of a log, 0 for an empty one.
func logBounds(log raftlog.Reader) (first, last uint64, err error) {
	if first, err = log.FirstIndex(); err == nil {
		last, err = log.LastIndex()
	}
	return first, last, err
}

// logMayEnd writes down that the log may end before a state that is at index, or as the
// state is now: this member may stop before that is replaced.
func (n *Node) logMayEnd(index uint64) error {
	n.logs.mayEnd.Store(true)
	state, _ := n.db.FlushedState()
	return n.saveMember(func(m *memberFile) {
		ends := []uint64{index}
		if index != state.Index && slices.Contains(m.LogEnds, state.Index) {
			ends = append(ends, state.Index)
		}
		m.LogEnds = ends
	})
}

// logGoesOn writes down that the log reaches the state from here on.
func (n *Node) logGoesOn() error {
	return n.saveMember(func(m *memberFile) { m.LogEnds = []uint64{} })
}

// saveMember changes member.json. Nobody who asks for the identity waits for the disk.
func (n *Node) saveMember(change func(*memberFile)) error {
	n.saving.Lock()
	defer n.saving.Unlock()
	m := memberFile{n.Identity(), n.logEnds}
	change(&m)
	if m.Identity == n.Identity() && (m.LogEnds == nil) == (n.logEnds == nil) && slices.Equal(m.LogEnds, n.logEnds) {
		return nil
	}
	if err := m.save(n.o.Dir); err != nil {
		return err
	}
	n.logEnds = m.LogEnds
	n.identMu.Lock()
	defer n.identMu.Unlock()
	n.ident.ClusterID, n.ident.History = m.ClusterID, m.History // what else there is, is read without the lock
	return nil
}

// mayCut is asked before the entries lo to hi leave the log: a prefix, which is in the
// state, or a suffix for which the leader has other entries. That is refused where it was
// committed: then the leader is one of members that forgot it.
func (n *Node) mayCut(lo, hi uint64) error {
	first, last, err := logBounds(n.logs)
	if err != nil {
		return err
	}
	state, _ := n.db.FlushedState()
	switch {
	case lo <= n.logs.Committed() && (lo > first || hi > state.Index):
		return n.contradicted(lo)
	case lo <= first && hi >= last:
		return n.logMayEnd(state.Index)
	}
	return nil
}
