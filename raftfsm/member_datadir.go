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

// A member that has lost part of its directory must not start, because it would vote and count
// towards quorums without the entries that it has acknowledged. At startup the files are therefore
// checked against each other:
//
//   - The term in raft.db is not lower than the term of the state file, unless that
//     file is an installed snapshot.
//   - There is no gap between the state file and the first log entry.
//   - The log reaches the applied index of the state file, except after a snapshot install or
//     before the first entry. member.json lists the applied indexes at which such a short
//     log is allowed. An index is added to the list before the log is emptied. The next
//     append clears the list before the append is acknowledged.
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

// logExtent holds the first and last index of a log, and the current term in Raft's stable store.
type logExtent struct{ firstIndex, lastIndex, term uint64 }

// isHalfBootstrapped reports whether the process died during a bootstrap, after storing the Raft
// term but before storing the first entry. No peer connects to a member without a cluster ID, so
// only a bootstrap can have stored that member's term.
func (e logExtent) isHalfBootstrapped(m memberFile, state storage.FlushedState) bool {
	return e.lastIndex == 0 && state.Index == 0 && e.term > 0 && m.ClusterID == ""
}

// checkDataDirConsistent returns ErrIncomplete if the log, member.json and the state do not fit
// together. It writes nothing, so that Open and CheckDir can share it.
func checkDataDirConsistent(log raftlog.Reader, m memberFile, state storage.FlushedState) (p logExtent, err error) {
	if p.firstIndex, p.lastIndex, err = logBounds(log); err != nil {
		return p, err
	}
	if p.term, err = storedUint64(log, currentTermKey); err != nil || p.isHalfBootstrapped(m, state) {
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
	member := memberFile{n.memberIdentity, n.stateIndexesAllowingShorterLog}
	p, err := checkDataDirConsistent(n.logStore.Store, member, state)
	switch {
	case err != nil:
		return err
	case p.isHalfBootstrapped(member, state):
		return n.logStore.SetUint64(currentTermKey, 0)
	case p.term < state.Term:
		// The state file is a snapshot from a deposed leader that already had entries of the next
		// term. Raise the stored term to match.
		if err := n.logStore.SetUint64(currentTermKey, state.Term); err != nil {
			return err
		}
	}
	switch {
	case n.stateIndexesAllowingShorterLog != nil && len(n.stateIndexesAllowingShorterLog) == 0:
		return nil
	case p.lastIndex > 0 && p.lastIndex >= state.Index:
		return n.forbidLogShorterThanState()
	}
	return n.allowLogShorterThanState(state.Index)
}

// logBounds returns the first and the last index of a log, 0 for an empty one.
func logBounds(log raftlog.Reader) (first, last uint64, err error) {
	if first, err = log.FirstIndex(); err == nil {
		last, err = log.LastIndex()
	}
	return first, last, err
}

// allowLogShorterThanState records in member.json that the log may be shorter than a state file
// whose applied index is index. An existing record for the current state file is kept, in case the
// member stops before a snapshot replaces that file.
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
	m := memberFile{n.Identity(), n.stateIndexesAllowingShorterLog}
	change(&m)
	if m.Identity == n.Identity() && (m.LogEnds == nil) == (n.stateIndexesAllowingShorterLog == nil) && slices.Equal(m.LogEnds, n.stateIndexesAllowingShorterLog) {
		return nil
	}
	if err := m.save(n.o.Dir); err != nil {
		return err
	}
	n.stateIndexesAllowingShorterLog = m.LogEnds
	n.identityMu.Lock()
	defer n.identityMu.Unlock()
	// assign only these fields, because the others are read without the lock
	n.memberIdentity.ClusterID, n.memberIdentity.History = m.ClusterID, m.History
	return nil
}

// checkDeleteRange is called before the entries lo to hi are deleted from the log. A prefix that is
// in the state file may always be deleted. Deleting any other committed entry is rejected, because
// it means that the leader has lost that entry.
func (n *Node) checkDeleteRange(lo, hi uint64) error {
	first, last, err := logBounds(n.logStore)
	if err != nil {
		return err
	}
	state, _ := n.db.FlushedState()
	switch {
	case lo <= n.logStore.Committed() && (lo > first || hi > state.Index):
		return n.rejectOverwriteOfCommittedEntries(lo)
	case lo <= first && hi >= last:
		return n.allowLogShorterThanState(state.Index)
	}
	return nil
}
