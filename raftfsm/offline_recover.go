package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A cluster that has lost a quorum for ever cannot change its own membership. A
// recovery does it from outside, on one member that is stopped: behind the last
// entry of its log it writes a configuration with this member as the only voter.
// Raft goes by the latest configuration of its log, committed or not, so that the
// member elects itself when it is started and commits all that its log holds.
// Nothing is applied, dropped or rewritten here, as raft.RecoverCluster would, for
// which the state would have to be read into memory and stored again.
//
// The directory gets a new uuid, and with it the member a new name in Raft. Members
// of the old configuration that are started after all, two of three perhaps, with a
// quorum among them, reach nobody under the old name: they cannot overwrite what
// was recovered.

// Recovery is what a recovery finds, and has done.
type Recovery struct {
	ID, ClusterID string
	Address       string // where the others knew the member
	Voter         bool   // it had a vote
	Alone         bool   // it is the only member already, and its directory is complete
	Others        []Member

	StateIndex       uint64 // of the state file
	LogLast, LogTerm uint64 // of the last entry of the log
	// Kept is how many entries behind the state file will be applied when the member
	// is started, known to be committed or not.
	Kept uint64
	// Dropped is how many entries at the end of the log are dropped: from the first
	// damaged one on, or where a snapshot has taken their place.
	Dropped uint64
	Damaged []*storage.DamagedError // records that stay damaged

	// Tokens are those that the member will have once it has applied its log. It may have
	// missed a revocation.
	Tokens []storage.Token
}

// RecoverOptions tune Recover.
type RecoverOptions struct {
	// DryRun finds out and changes nothing.
	DryRun bool
	// AcceptDamage recovers what is damaged: records stay so, and the log is cut
	// before its first damaged entry.
	AcceptDamage bool
	// Progress, unless it is nil, is told how many records and entries were checked.
	Progress func(uint64)
}

// ErrDamaged says that a directory is damaged and was left as it is.
var ErrDamaged = errors.New("raftfsm: the directory is damaged")

// ErrNotMember says that a directory belongs to nobody that could be recovered.
var ErrNotMember = errors.New("raftfsm: the directory is not that of a member")

// Recover makes a member that does not run the only one of its cluster, with all
// that its state and its log hold. It may be called again. storage.ErrLocked says
// that the member runs.
func Recover(ctx context.Context, dir string, o RecoverOptions) (Recovery, error) {
	report, err := CheckDir(ctx, dir, o.Progress)
	if err != nil {
		return Recovery{}, err
	}
	r, servers, err := recovery(&report)
	if err != nil {
		return r, err
	}
	if report.Damaged() > 0 && !o.AcceptDamage {
		return r, fmt.Errorf("%w: %d records or log entries, first %s", ErrDamaged, report.Damaged(), report.first())
	}
	if r.Tokens, err = readTokens(filepath.Join(dir, "group-0", "state.db"), report.tokenChanges); err != nil {
		return r, fmt.Errorf("raftfsm: recover: %w", err)
	}
	if o.DryRun || r.Alone && r.Dropped == 0 {
		return r, nil
	}
	ident, err := readIdentity(dir)
	if err != nil {
		return r, err
	}
	ident.UUID = randomHex(16)
	ident.ClusterID, ident.History = r.ClusterID, newHistory(ident.History)
	alone := raft.Configuration{Servers: []raft.Server{{
		Suffrage: raft.Voter, ID: ident.ServerID(), Address: servers[report.own(servers)].Address,
	}}}
	if err := appendConfiguration(filepath.Join(dir, "group-0"), &r, alone); err != nil {
		return r, err
	}
	// Between the two the member is no part of the configuration: it would wait, and
	// recovering it again helps.
	return r, ident.save(dir)
}

// recovery says from a report what there is to recover.
func recovery(report *DirReport) (Recovery, []raft.Server, error) {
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
			return r, nil, fmt.Errorf("%w: its log cannot be read: %w", ErrDamaged, &report.LogDamaged[0])
		}
		// How many a damaged journal held behind the last that can be read is not known.
		r.Dropped, r.LogLast, r.LogTerm = max(1, r.LogLast-first+1), first-1, report.termBeforeDamage
		if r.LogLast == state.Index {
			r.LogTerm = state.Term
		}
	}
	if report.diverged { // a snapshot was swapped in, and the log not cut yet
		r.Dropped, r.LogLast, r.LogTerm = report.LogLast-state.Index, state.Index, state.Term
	}
	r.Kept = r.LogLast - state.Index
	var servers []raft.Server
	switch {
	case len(report.configuration) > 0 && report.configuredAt > state.ConfigurationIndex && !report.diverged:
		servers = raft.DecodeConfiguration(report.configuration).Servers
	case len(state.Configuration) > 0:
		servers = raft.DecodeConfiguration(state.Configuration).Servers
	}
	own := report.own(servers)
	if own < 0 {
		return r, nil, fmt.Errorf("%w of a cluster: %q is not in the latest configuration that it knows: it never joined, or was removed", ErrNotMember, report.ID)
	}
	r.Address, r.Voter = string(servers[own].Address), servers[own].Suffrage == raft.Voter
	for i, s := range servers {
		if i != own {
			id, uuid := splitServerID(s.ID)
			r.Others = append(r.Others, Member{ID: id, UUID: uuid, Address: string(s.Address), Voter: s.Suffrage == raft.Voter})
		}
	}
	slices.SortFunc(r.Others, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	_, uuid := splitServerID(servers[own].ID)
	r.Alone = len(servers) == 1 && r.Voter && uuid == report.UUID && report.Incomplete == nil
	return r, servers, nil
}

// own is the place of the member in a configuration, by its id: an interrupted
// recovery may have written it down under the next uuid. -1: it is not in it.
func (r *DirReport) own(servers []raft.Server) int {
	return slices.IndexFunc(servers, func(s raft.Server) bool {
		id, _ := splitServerID(s.ID)
		return id == r.ID
	})
}

// first is the first damage, in words.
func (r *DirReport) first() string {
	if r.Incomplete != nil {
		return r.Incomplete.Error()
	}
	if len(r.File.Damaged) > 0 {
		return r.File.Damaged[0].Error()
	}
	return r.LogDamaged[0].Error()
}

// currentTerm is the key under which Raft keeps its term.
var currentTerm = []byte("CurrentTerm")

// appendConfiguration writes a configuration behind the last entry of a log.
func appendConfiguration(group string, r *Recovery, conf raft.Configuration) error {
	// The lock keeps the member from being started meanwhile. Opening the file would migrate it.
	release, err := storage.Hold(filepath.Join(group, "state.db"))
	if err != nil {
		return fmt.Errorf("raftfsm: recover: %w", err)
	}
	store, err := raftlog.Open(group, raftlog.Options{AcceptDamage: true}) // damage was accepted, if there is any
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
		// A log that begins here has no term yet, and terms never fall.
		if term, err := storedUint64(store, currentTerm); err != nil {
			return err
		} else if term < r.LogTerm {
			if err := store.SetUint64(currentTerm, r.LogTerm); err != nil {
				return err
			}
		}
		return store.StoreLogs([]*raft.Log{{
			Index: r.LogLast + 1, Term: r.LogTerm, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(conf),
		}})
	}()
	if err := errors.Join(err, store.Close(), release()); err != nil {
		return fmt.Errorf("raftfsm: recover: write to the log: %w", err)
	}
	return nil
}
