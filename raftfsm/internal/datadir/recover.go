package datadir

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A cluster that has permanently lost its quorum cannot change its own membership. A recovery does
// so offline, on one stopped member: it appends a configuration with that member as the only voter.
// Raft uses the latest configuration in its log, committed or not, so on startup the member elects
// itself and commits its whole log. Unlike raft.RecoverCluster, this applies and rewrites nothing
// offline, so the state need not be loaded and stored again.
//
// The directory also gets a new UUID, and thus a new Raft server ID. Old members that are restarted
// later may form a quorum among themselves, but cannot reach the recovered member under its old ID
// and overwrite its log.

// Recovery is the result of Recover.
type Recovery struct {
	ID, ClusterID string
	Address       string // the member's address in the old configuration
	Voter         bool   // the member was a voter
	// Alone is set if the member already forms a cluster on its own, and no file of its directory
	// is missing.
	Alone  bool
	Others []Peer // sorted by ID

	StateIndex       uint64 // last index in the state file
	LogLast, LogTerm uint64 // index and term of the last log entry that is kept
	// Kept is the number of entries after StateIndex, committed or not, that the member will apply
	// when it starts.
	Kept uint64
	// Dropped is the number of entries removed from the end of the log, because they follow a
	// corrupt entry or were superseded by a snapshot.
	Dropped uint64
	Damaged []*storage.DamagedError // corrupt records, which recovery does not repair

	// Tokens are the access tokens that will be valid once the log is applied. The member may have
	// missed a revocation.
	Tokens []storage.Token

	otherServers []raft.Server // Others, as Raft lists them
}

// Peer is another member in the configuration that a recovery replaces.
type Peer struct {
	ID, Address string
	Voter       bool
}

// RecoverOptions configure Recover.
type RecoverOptions struct {
	// DryRun reports the result without changing the directory.
	DryRun bool
	// AcceptDamage allows the recovery of a corrupt directory. Corrupt records remain, and the log
	// is truncated before its first corrupt entry, except for changes of tokens.
	AcceptDamage bool
	// Progress, if not nil, is called with the number of records and entries checked.
	Progress func(uint64)
}

// Recover turns a stopped member into a single-member cluster; see raftfsm.Recover.
func Recover(ctx context.Context, dir string, o RecoverOptions) (Recovery, error) {
	report, err := Check(ctx, dir, o.Progress)
	if err != nil {
		return Recovery{}, err
	}
	if report.File.State.Index == 0 && len(report.File.Damaged) > 0 {
		return Recovery{}, fmt.Errorf("%w: the state file cannot be loaded: %w", ErrDamaged, report.File.Damaged[0])
	}
	r, err := planRecovery(&report)
	if err != nil {
		return r, err
	}
	if report.Damaged() > 0 && !o.AcceptDamage {
		return r, fmt.Errorf("%w: %d records or log entries are corrupt; the first is %s", ErrDamaged, report.Damaged(), report.firstProblem())
	}
	_, stored, err := storage.ReadState(StatePath(dir))
	if err != nil {
		return r, fmt.Errorf("raftfsm: recover: %w", err)
	}
	r.Tokens = withTokenChanges(stored, report.tokenChanges)
	if o.DryRun || r.Alone && r.Dropped == 0 {
		return r, nil
	}
	ident, err := ReadIdentity(dir)
	if err != nil {
		return r, err
	}
	ident.UUID = roster.RandomHex(16)
	ident.ClusterID, ident.History = r.ClusterID, newEpoch(ident.History)

	former := append(slices.Clone(r.otherServers), raft.Server{Suffrage: raft.Voter, ID: ident.ServerID(), Address: raft.ServerAddress(r.Address)})
	if len(r.Others) == 0 {
		former = roster.Decode(report.File.State.Configuration) // an interrupted recovery may have replaced that of the log
	}

	// Dropping a token's entry with the rest of a corrupt log could revive the token, or open the cluster.
	if err := appendConfiguration(GroupDir(dir), &r, ident, report.tokenCommandsAfterDamage...); err != nil {
		return r, err
	}
	// A crash before this save is safe. The log then has the new UUID, but member.json has the old
	// one. So the member cannot become the leader until the recovery is repeated. The next start sets LogEnds.
	return r, memberFile{Identity: ident, FormerVoters: formerVotersOf(former)}.save(dir)
}

// planRecovery derives the recovery from a directory report.
func planRecovery(report *Report) (Recovery, error) {
	state := &report.File.State
	r := Recovery{
		ID: report.ID, ClusterID: state.Cluster.ID, StateIndex: state.Index, Damaged: report.File.Damaged,
		LogLast: max(report.LogLast, state.Index), LogTerm: report.lastTerm,
	}
	if report.LogLast < state.Index {
		r.LogTerm = state.Term
	}
	if r.ClusterID == "" {
		r.ClusterID = report.clusterID
	}
	if len(report.LogDamaged) > 0 {
		first := report.LogDamaged[0].Index
		if first <= state.Index {
			return r, fmt.Errorf("%w: the Raft log cannot be read: %w", ErrDamaged, &report.LogDamaged[0])
		}
		// Dropped is only a lower bound, because the number of entries in a corrupt journal file is
		// unknown.
		r.Dropped, r.LogLast, r.LogTerm = max(1, r.LogLast-first+1), first-1, report.termOfLastIntactEntry
		if r.LogLast == state.Index {
			r.LogTerm = state.Term
		}
	}
	if report.logDivergedFromState { // a snapshot was installed, but the superseded log was not yet deleted
		r.Dropped, r.LogLast, r.LogTerm = report.LogLast-state.Index, state.Index, state.Term
	}
	r.Kept = r.LogLast - state.Index
	servers := roster.Decode(state.Configuration)
	if len(report.configuration) > 0 && report.configurationIndex > state.ConfigurationIndex && !report.logDivergedFromState {
		servers = roster.Decode(report.configuration)
	}
	// Ignore the UUID, because an interrupted recovery may have stored a new one.
	own := roster.Index(servers, report.ID)
	if own < 0 {
		return r, fmt.Errorf("%w: %q is not in the latest Raft configuration: it never joined, or was removed", ErrNotMember, report.ID)
	}
	r.Address, r.Voter = string(servers[own].Address), servers[own].Suffrage == raft.Voter

	r.otherServers = slices.Concat(servers[:own], servers[own+1:])
	for _, s := range r.otherServers {
		r.Others = append(r.Others, Peer{ID: roster.MemberID(s.ID), Address: string(s.Address), Voter: s.Suffrage == raft.Voter})
	}
	slices.SortFunc(r.Others, func(a, b Peer) int { return strings.Compare(a.ID, b.ID) })

	_, uuid := roster.Split(servers[own].ID)
	r.Alone = len(servers) == 1 && r.Voter && uuid == report.UUID && report.Incomplete == nil
	return r, nil
}

// firstProblem returns the message of the first problem found.
func (r *Report) firstProblem() string {
	if r.Incomplete != nil {
		return r.Incomplete.Error()
	}
	if len(r.File.Damaged) > 0 {
		return r.File.Damaged[0].Error()
	}
	return r.LogDamaged[0].Error()
}

// appendConfiguration truncates the log after r.LogLast and appends the commands, and a configuration in
// which member, at r.Address, is the only voter.
func appendConfiguration(group string, r *Recovery, member Identity, commands ...[]byte) error {
	// The lock keeps the member from starting meanwhile. storage.Open is avoided, because it would
	// migrate the file.
	release, err := storage.Hold(filepath.Join(group, "state.db"))
	if err != nil {
		return fmt.Errorf("raftfsm: recover: %w", err)
	}
	// The caller has already accepted any corruption.
	store, err := raftlog.Open(group, raftlog.Options{AcceptDamage: true})
	if err != nil {
		return errors.Join(fmt.Errorf("raftfsm: recover: %w", err), release())
	}
	err = func() error {
		last, err := store.LastIndex()
		if err != nil {
			return err
		}
		if last > r.LogLast {
			if err := store.DeleteRange(r.LogLast+1, last); err != nil {
				return err
			}
		}
		// The term in Raft's stable store must not be lower than the term of the appended entry. A
		// newly created log has no stored term yet.
		if term, err := raftlog.StoredUint64(store, raftlog.CurrentTermKey); err != nil {
			return err
		} else if term < r.LogTerm {
			if err := store.SetUint64(raftlog.CurrentTermKey, r.LogTerm); err != nil {
				return err
			}
		}
		voter := raft.Server{Suffrage: raft.Voter, ID: member.ServerID(), Address: raft.ServerAddress(r.Address)}
		conf := raft.Configuration{Servers: []raft.Server{voter}}
		var entries []*raft.Log
		for _, data := range commands {
			entries = append(entries, &raft.Log{Type: raft.LogCommand, Data: data})
		}
		entries = append(entries, &raft.Log{Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf)})
		for i, e := range entries {
			e.Index, e.Term = r.LogLast+1+uint64(i), r.LogTerm
		}
		return store.StoreLogs(entries)
	}()
	if err := errors.Join(err, store.Close(), release()); err != nil {
		return fmt.Errorf("raftfsm: recover: write to the log: %w", err)
	}
	return nil
}

// Recover and Restore may discard acknowledged writes, but keep the cluster ID, which clients and
// spools depend on. A member from before the recovery must not rejoin with its old log, so each
// recovery starts a new epoch ("history" in exported names and messages). Members store the epoch
// in member.json, learn it when they join, and compare it in every handshake. The first epoch is
// the empty string.

// newEpoch returns the name of a new epoch. The name sorts after the previous epoch's name, even if
// the wall clock is wrong.
func newEpoch(previous string) string {
	next := EpochPrefix(time.Now()) + "-" + roster.RandomHex(4)
	if next <= previous {
		return previous + "-" + roster.RandomHex(4)
	}
	return next
}

// EpochPrefix returns the start of the name of an epoch that begins at t. The names of later epochs sort after it.
func EpochPrefix(t time.Time) string { return t.UTC().Format("20060102T150405Z") }
