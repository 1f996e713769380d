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

// A member that has lost part of its directory must not start. It would vote and count towards
// quorums although it lacks entries that it has acknowledged. So a starting member checks that its
// files fit together:
//
//  - The term in raft.db is at least the term of the state file, unless the state file is an
//    installed snapshot.
//  - There is no gap between the state file and the first log entry.
//  - The log reaches the applied index of the state file.
//
// The last rule does not hold in a new member or after a snapshot install. member.json records
// these exceptions (memberFile.LogEnds). An exception is recorded before the log is emptied. The
// next append removes it before that append is acknowledged.
//
// Package raftlog checks the write-ahead journals of the log.

// ErrIncomplete means that a file of the data directory is missing or older than the others.
var ErrIncomplete = errors.New("raftfsm: the data directory is incomplete")

func incompleteDirErrorf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrIncomplete, fmt.Sprintf(format, args...))
}

// checkMemberFileExists rejects a directory that has data but no member.json. That file is always
// written before the log is created.
func checkMemberFileExists(dir string, state storage.FlushedState) error {
	_, err := os.Stat(filepath.Join(dir, identityFile))
	_, logErr := os.Stat(filepath.Join(dir, "group-0", raftlog.FileName))
	if errors.Is(err, os.ErrNotExist) && (logErr == nil || state.Index > 0) {
		return incompleteDirErrorf("%s is missing in %s; if there is a copy, put it back", identityFile, dir)
	}
	return nil
}

// logBoundsAndTerm holds the first and last index of a log, and the current term in Raft's stable
// store.
type logBoundsAndTerm struct{ firstIndex, lastIndex, term uint64 }

// isHalfBootstrapped reports whether the process died during a bootstrap. The member then has a
// Raft term, but no log entry and no cluster ID. The term cannot come from a peer, because peers
// connect only to a member that has a cluster ID.
func (e logBoundsAndTerm) isHalfBootstrapped(m memberFile, state storage.FlushedState) bool {
	return e.lastIndex == 0 && state.Index == 0 && e.term > 0 && m.ClusterID == ""
}

// checkDataDirConsistent returns ErrIncomplete if the log, member.json and the state do not fit
// together. It writes nothing, so that Open and CheckDir can share it.
func checkDataDirConsistent(log raftlog.Reader, m memberFile, state storage.FlushedState) (p logBoundsAndTerm, err error) {
	if p.firstIndex, p.lastIndex, err = raftlog.Bounds(log); err != nil {
		return p, err
	}
	if p.term, err = raftlog.StoredUint64(log, raftlog.CurrentTermKey); err != nil || p.isHalfBootstrapped(m, state) {
		return p, err
	}
	known, installed := m.LogEnds != nil, slices.Contains(m.LogEnds, state.Index)
	switch {
	case p.term < state.Term && (p.term == 0 || known && !installed):
		return p, incompleteDirErrorf("%s is missing or old: it has term %d, the state file holds term %d", raftlog.FileName, p.term, state.Term)
	case p.firstIndex > state.Index+1:
		return p, incompleteDirErrorf("the state file is missing or old: it ends at entry %d, the log begins at %d", state.Index, p.firstIndex)
	case known && (p.lastIndex == 0 || p.lastIndex < state.Index) && !installed:
		return p, incompleteDirErrorf("the log ends at entry %d, but must reach the state file, which ends at %d", p.lastIndex, state.Index)
	}
	// raft.NewRaft reads these entries, and panics at a gap or a corrupt configuration.
	for index := state.Index + 1; index <= p.lastIndex; index++ {
		if _, err := readEntry(log, index); err != nil {
			return p, incompleteDirErrorf("log entry %d: %v", index, err)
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
			return entry, errors.New("configuration entry cannot be decoded")
		}
	default:
		return entry, fmt.Errorf("unknown Raft entry type %d", entry.Type)
	}
	return entry, nil
}

// checkAndRepairLog rejects a log that is inconsistent with the state, and repairs the effects of an
// interrupted bootstrap or snapshot install.
func (n *Node) checkAndRepairLog(state storage.FlushedState) error {
	member := memberFile{n.memberIdentity, n.shortLogAllowedAtIndexes}
	p, err := checkDataDirConsistent(n.logStore.Store, member, state)
	switch {
	case err != nil:
		return err
	case p.isHalfBootstrapped(member, state):
		return n.logStore.SetUint64(raftlog.CurrentTermKey, 0)
	case p.term < state.Term:
		// Raise the stored term to the term of the state file. The two differ if a deposed leader
		// sent a snapshot that included entries of its successor.
		if err := n.logStore.SetUint64(raftlog.CurrentTermKey, state.Term); err != nil {
			return err
		}
	}
	switch {
	case n.shortLogAllowedAtIndexes != nil && len(n.shortLogAllowedAtIndexes) == 0:
		return nil
	case p.lastIndex > 0 && p.lastIndex >= state.Index:
		return n.forbidLogShorterThanState()
	}
	return n.allowLogShorterThanState(state.Index)
}

// allowLogShorterThanState records in member.json that the log need not reach the given index. The
// next start then accepts a state file with that applied index and a shorter log. If the current
// state file has such a record, that record stays, because the member may stop before a snapshot
// replaces the file.
func (n *Node) allowLogShorterThanState(index uint64) error {
	n.logStore.mayBeShorterThanStateFile.Store(true)
	state, _ := n.db.FlushedState()
	return n.updateMemberFile(func(m *memberFile) {
		ends := []uint64{index}
		if index != state.Index && slices.Contains(m.LogEnds, state.Index) {
			ends = append(ends, state.Index)
		}
		m.LogEnds = ends
	})
}

// forbidLogShorterThanState records in member.json that the log must contain the state file's
// applied index from now on. A shorter log then counts as data loss at startup.
func (n *Node) forbidLogShorterThanState() error {
	return n.updateMemberFile(func(m *memberFile) { m.LogEnds = []uint64{} })
}

// updateMemberFile updates member.json. It does not hold identityMu during the write, so Identity never
// waits for the disk.
func (n *Node) updateMemberFile(change func(*memberFile)) error {
	n.saveMu.Lock()
	defer n.saveMu.Unlock()
	m := memberFile{n.Identity(), n.shortLogAllowedAtIndexes}
	change(&m)
	if m.Identity == n.Identity() && (m.LogEnds == nil) == (n.shortLogAllowedAtIndexes == nil) && slices.Equal(m.LogEnds, n.shortLogAllowedAtIndexes) {
		return nil
	}
	if err := m.save(n.o.Dir); err != nil {
		return err
	}
	n.shortLogAllowedAtIndexes = m.LogEnds
	n.identityMu.Lock()
	defer n.identityMu.Unlock()
	// assign only ClusterID and History, because the other fields are read without the lock
	n.memberIdentity.ClusterID, n.memberIdentity.History = m.ClusterID, m.History
	return nil
}

// checkDeleteRange checks that the log entries lo to hi may be deleted. A committed entry may be
// deleted only as part of a prefix that the state file contains. Any other attempt to delete a
// committed entry means that the leader has lost it.
func (n *Node) checkDeleteRange(lo, hi uint64) error {
	first, last, err := raftlog.Bounds(n.logStore)
	if err != nil {
		return err
	}
	state, _ := n.db.FlushedState()
	switch {
	case lo <= n.logStore.Committed() && (lo > first || hi > state.Index):
		return n.rejectCommittedOverwrite(lo)
	case lo <= first && hi >= last:
		return n.allowLogShorterThanState(state.Index)
	}
	return nil
}
