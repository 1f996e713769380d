package datadir

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Identity identifies a member by its human-readable ID and the UUID of its data directory. Raft
// uses both, as "id@uuid", so a member that lost its directory is a different server and cannot use
// its old vote.
type Identity struct {
	ID      string `json:"id"`
	UUID    string `json:"uuid"`
	Address string `json:"-"`

	// ClusterID is the ID of the cluster to which the directory belongs. Once it is set, the
	// directory cannot join another cluster. An initialised state file has the same ID.
	ClusterID string `json:"cluster_id,omitempty"`

	// History is the cluster epoch, empty for the first. Recover and Restore start a new epoch.
	History string `json:"history,omitempty"`
}

// memberFile is the content of member.json.
type memberFile struct {
	Identity

	// LogEnds lists applied indexes of the state file that the log need not reach, as after a
	// snapshot install. For any other applied index, a shorter log counts as data loss at startup.
	// LogEnds is nil in the file of an older version, which disables that check.
	LogEnds []uint64 `json:"log_may_end_at,omitzero"`

	LogBase   *logBase    `json:"log_base,omitempty"`
	Repairs   []time.Time `json:"repairs,omitempty"`           // times of the latest repairs of the state file
	Differing []string    `json:"differing_members,omitempty"` // IDs of the members whose content is known to differ

	LaterEpochs []LaterEpoch `json:"later_histories,omitempty"`

	// FormerVoters has the addresses of the voters before a restore or recovery, by ID.
	FormerVoters map[string]string `json:"former_voters,omitempty"`
}

// LaterEpoch is documented at raftfsm.LaterEpoch.
type LaterEpoch struct {
	History  string `json:"history"`
	Member   string `json:"member"`
	Address  string `json:"address"`
	Undone   bool   `json:"undone,omitempty"`
	Rejoined bool   `json:"rejoined,omitempty"`

	Confirmed bool `json:"confirmed,omitempty"`
	Outsider  bool `json:"outsider,omitempty"`
}

// logBase repeats the facts about a flushed state that Raft needs to continue with the log. A member
// can thus vote while its state file is unreadable.
type logBase struct {
	Index              uint64 `json:"index"`
	Term               uint64 `json:"term"`
	Configuration      []byte `json:"configuration"`
	ConfigurationIndex uint64 `json:"configuration_index"`
}

// ServerID returns the member's ID in Raft, "id@uuid".
func (i Identity) ServerID() raft.ServerID { return roster.ServerID(i.ID, i.UUID) }

// loadOrCreateMemberFile reads member.json in dir, or creates it. It rejects an id that differs
// from the stored ID.
func loadOrCreateMemberFile(dir, id string) (memberFile, error) {
	path := filepath.Join(dir, identityFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		if id == "" {
			id = "m-" + roster.RandomHex(4)
		}
		m := memberFile{Identity: Identity{ID: id, UUID: roster.RandomHex(16)}, LogEnds: []uint64{0}}
		return m, m.save(dir)
	}
	if err != nil {
		return memberFile{}, fmt.Errorf("raftfsm: read identity: %w", err)
	}
	var m memberFile
	if err := json.Unmarshal(data, &m); err != nil {
		return memberFile{}, incompleteDirErrorf("%s is damaged: %v", path, err)
	}
	if !roster.ValidID(m.ID) || !roster.ValidUUID(m.UUID) {
		return memberFile{}, incompleteDirErrorf("%s is damaged: its id or uuid is invalid", path)
	}
	if id != "" && id != m.ID {
		return memberFile{}, fmt.Errorf("raftfsm: id %q: the directory %s belongs to member %q; use that id or, if the directory was just restored, restore again with --id %s", id, dir, m.ID, shell.Quote(id))
	}
	return m, nil
}

// save replaces member.json atomically and durably.
func (m memberFile) save(dir string) error {
	data, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return fmt.Errorf("raftfsm: identity: %w", err)
	}
	err = fileops.Replace(filepath.Join(dir, identityFile), 0o600, func(f *os.File) error {
		_, err := f.Write(append(data, '\n'))
		return err
	})
	if err == nil {
		err = fileops.SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("raftfsm: write identity: %w", err)
	}
	return nil
}

// ReadIdentity reads the identity from an existing data directory.
func ReadIdentity(dir string) (Identity, error) {
	m, err := readMemberFile(dir)
	return m.Identity, err
}

// readMemberFile reads member.json. Unlike loadOrCreateMemberFile, it never creates the file.
func readMemberFile(dir string) (memberFile, error) {
	if _, err := os.Stat(filepath.Join(dir, identityFile)); errors.Is(err, fs.ErrNotExist) {
		return memberFile{}, fmt.Errorf("raftfsm: %s is not the data directory of a member: it has no %s", dir, identityFile)
	}
	return loadOrCreateMemberFile(dir, "")
}

// MemberFile is the member.json of a running member. It is safe for concurrent use.
type MemberFile struct {
	dir string

	saveMu  sync.Mutex // serialises changes of content
	content atomic.Pointer[memberFile]
}

// OpenMemberFile reads member.json, or creates it in a directory without data. An empty id stands for
// the stored ID, or a random one.
func OpenMemberFile(dir, id string, state storage.FlushedState) (*MemberFile, error) {
	if err := checkMemberFileExists(dir, state); err != nil {
		return nil, err
	}
	m, err := loadOrCreateMemberFile(dir, id)
	if err != nil {
		return nil, err
	}
	f := &MemberFile{dir: dir}
	f.content.Store(&m)
	return f, nil
}

// Identity returns the stored identity, which has no address. It never waits for the disk.
func (f *MemberFile) Identity() Identity { return f.content.Load().Identity }

// BindToCluster persists the cluster ID and epoch of this directory.
func (f *MemberFile) BindToCluster(cluster, history string) error {
	return f.update(func(m *memberFile) { m.ClusterID, m.History = cluster, history })
}

// SetLogBase records a flushed state, and its cluster. Call it before the entries up to that state leave the log.
func (f *MemberFile) SetLogBase(s storage.FlushedState) error {
	return f.update(func(m *memberFile) {
		m.ClusterID = cmp.Or(m.ClusterID, s.Cluster.ID)
		if s.Index > 0 && (m.LogBase == nil || m.LogBase.Index < s.Index) {
			m.LogBase = &logBase{s.Index, s.Term, s.Configuration, s.ConfigurationIndex}
		}
	})
}

// LogBase returns the indexes, term and configuration of the latest state passed to SetLogBase.
func (f *MemberFile) LogBase() storage.FlushedState {
	return cmp.Or(f.content.Load().LogBase, new(logBase)).state()
}

func (b *logBase) state() storage.FlushedState {
	return storage.FlushedState{Index: b.Index, Term: b.Term, Configuration: b.Configuration, ConfigurationIndex: b.ConfigurationIndex}
}

// RecordRepair records the time of a repair, and forgets all but the last keep repairs.
func (f *MemberFile) RecordRepair(at time.Time, keep int) error {
	return f.update(func(m *memberFile) {
		all := append(slices.Clone(m.Repairs), at.UTC())
		m.Repairs = all[max(0, len(all)-keep):]
	})
}

// RepairsSince counts the recorded repairs from t on.
func (f *MemberFile) RepairsSince(t time.Time) int {
	return len(slices.DeleteFunc(slices.Clone(f.content.Load().Repairs), t.After))
}

// SetDiffering records the members whose content differs, so that no repair copies it after a restart.
func (f *MemberFile) SetDiffering(ids []string) error {
	return f.update(func(m *memberFile) { m.Differing = ids })
}

// Differing returns the IDs passed to SetDiffering.
func (f *MemberFile) Differing() []string { return f.content.Load().Differing }

// SetLaterEpochs records the known restores and recoveries, so that a restart does not forget them.
func (f *MemberFile) SetLaterEpochs(list []LaterEpoch) error {
	return f.update(func(m *memberFile) { m.LaterEpochs = list })
}

// LaterEpochs returns the list passed to SetLaterEpochs.
func (f *MemberFile) LaterEpochs() []LaterEpoch { return f.content.Load().LaterEpochs }

// FormerVoters returns the addresses of the voters before the restore or recovery of this directory, by ID.
// It is empty if there was only one. The caller must not change it.
func (f *MemberFile) FormerVoters() map[string]string { return f.content.Load().FormerVoters }

// ForgetFormerVoters makes FormerVoters empty for good.
func (f *MemberFile) ForgetFormerVoters() error {
	return f.update(func(m *memberFile) { m.FormerVoters = nil })
}

// formerVotersOf returns the value of memberFile.FormerVoters for a configuration.
func formerVotersOf(servers []raft.Server) map[string]string {
	voters := make(map[string]string)
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			voters[roster.MemberID(s.ID)] = string(s.Address)
		}
	}
	if len(voters) < 2 {
		return nil
	}
	return voters
}

// update changes member.json, unless change has no effect.
func (f *MemberFile) update(change func(*memberFile)) error {
	f.saveMu.Lock()
	defer f.saveMu.Unlock()
	old := f.content.Load()
	m := *old
	change(&m)
	if m.Identity == old.Identity && (m.LogEnds == nil) == (old.LogEnds == nil) && slices.Equal(m.LogEnds, old.LogEnds) &&
		m.LogBase == old.LogBase && slices.Equal(m.Repairs, old.Repairs) && slices.Equal(m.Differing, old.Differing) &&
		slices.Equal(m.LaterEpochs, old.LaterEpochs) && maps.Equal(m.FormerVoters, old.FormerVoters) {
		return nil
	}
	if err := m.save(f.dir); err != nil {
		return err
	}
	f.content.Store(&m)
	return nil
}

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
// together. It writes nothing, so that raftfsm.Open and Check can share it.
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

// CheckAndRepairLog rejects a log that is inconsistent with the state, and repairs the effects of an
// interrupted bootstrap or snapshot install.
func (f *MemberFile) CheckAndRepairLog(log raftlog.Reader, stable raft.StableStore, state storage.FlushedState) error {
	member := *f.content.Load()
	p, err := checkDataDirConsistent(log, member, state)
	switch {
	case err != nil:
		return err
	case p.isHalfBootstrapped(member, state):
		return stable.SetUint64(raftlog.CurrentTermKey, 0)
	case p.term < state.Term:
		// Raise the stored term to the term of the state file. The two differ if a deposed leader
		// sent a snapshot that included entries of its successor.
		if err := stable.SetUint64(raftlog.CurrentTermKey, state.Term); err != nil {
			return err
		}
	}
	switch {
	case member.LogEnds != nil && len(member.LogEnds) == 0:
		return nil
	case p.lastIndex > 0 && p.lastIndex >= state.Index:
		return f.ForbidShortLog()
	}
	return f.AllowShortLog(state.Index, state)
}

// AllowShortLog records in member.json that the log need not reach the given index. The
// next start then accepts a state file with that applied index and a shorter log. If the current
// state file has such a record, that record stays, because the member may stop before a snapshot
// replaces the file.
func (f *MemberFile) AllowShortLog(index uint64, state storage.FlushedState) error {
	return f.update(func(m *memberFile) {
		ends := []uint64{index}
		if index != state.Index && slices.Contains(m.LogEnds, state.Index) {
			ends = append(ends, state.Index)
		}
		m.LogEnds = ends
	})
}

// ForbidShortLog records in member.json that the log must contain the state file's
// applied index from now on. A shorter log then counts as data loss at startup.
func (f *MemberFile) ForbidShortLog() error {
	return f.update(func(m *memberFile) { m.LogEnds = []uint64{} })
}
