package datadir

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A restore takes the data back in time, but must not do so with access to it. The member that it
// replaces usually knows the present tokens, so the restored state gets those.

// tokenState holds the tokens at a point of a cluster's log.
type tokenState struct {
	tokens  []storage.Token
	index   uint64
	clockMs int64
}

// memberTokens is the readable part of a stopped member's tokens.
type memberTokens struct {
	clusterID string
	epoch     string
	flushed   *tokenState     // nil if the state file is unreadable
	changes   []storage.Entry // the token entries of the log
	last      storage.Entry   // index and clock of the log's last command
}

// readMemberTokens reads the files in a member's directory group. It skips whatever is missing or
// corrupt, because that is the usual reason for a restore.
func readMemberTokens(group string, ident Identity) (memberTokens, error) {
	m := memberTokens{clusterID: ident.ClusterID, epoch: ident.History}
	state, tokens, stateErr := storage.ReadState(filepath.Join(group, "state.db"))
	if stateErr == nil && state.Cluster.ID != "" {
		m.clusterID = state.Cluster.ID
		m.flushed = &tokenState{tokens, state.Index, state.ClockMs}
	}

	logErr := raftlog.CheckPages(group)
	if logErr == nil {
		logErr = raftlog.View(group, func(log raftlog.Reader, _ error) error { return m.readLog(log, state) })
	}

	for _, err := range []error{stateErr, logErr} {
		if errors.Is(err, storage.ErrLocked) || errors.Is(err, fs.ErrPermission) {
			return m, err
		}
	}
	return m, nil
}

func (m *memberTokens) readLog(log raftlog.Reader, state storage.FlushedState) error {
	if entry, err := readEntry(log, state.Index); err == nil && entry.Term != state.Term {
		return nil // a snapshot has superseded the log
	}

	first, last, err := raftlog.Bounds(log)
	for index := max(first, state.Index+1); index <= last; index++ {
		entry, err := readEntry(log, index)
		if err != nil || entry.Type != raft.LogCommand {
			continue
		}
		e, err := codec.Decode(entry.Data)
		if err != nil {
			continue
		}

		e.Index = index
		m.last = storage.Entry{Index: index, ClockMs: e.ClockMs}
		if e.Kind == storage.KindInit && m.clusterID == "" {
			m.clusterID = e.Cluster.ID
		}
		if e.Kind == storage.KindToken {
			m.changes = append(m.changes, e)
		}
	}
	return err
}

// replayFrom returns the result of applying the log's later token entries to a state.
func (m *memberTokens) replayFrom(s tokenState) tokenState {
	var changes []storage.Token
	for _, e := range m.changes {
		// An earlier restore may have taken the index back. The changes from the first later one on apply in order.
		if len(changes) > 0 || e.Index > s.index || e.ClockMs > s.clockMs {
			changes = append(changes, *e.Token)
		}
	}
	return tokenState{withTokenChanges(s.tokens, changes), max(s.index, m.last.Index), max(s.clockMs, m.last.ClockMs)}
}

// chooseTokens returns the tokens of a restored member, given those of its backup and of the member
// that it replaces. isCurrent reports whether the result reflects all that happened after the backup.
func chooseTokens(backup tokenState, clusterID string, replaced *memberTokens) (tokens []storage.Token, isCurrent bool) {
	isSameCluster := federation.Origin(replaced.clusterID) == federation.Origin(clusterID)
	if replaced.flushed == nil && (isSameCluster || replaced.clusterID == "") {
		return replaced.replayFrom(backup).tokens, false
	}

	member := replaced.replayFrom(*cmp.Or(replaced.flushed, new(tokenState)))
	switch {
	case !isSameCluster && len(backup.tokens) == 0:
		return member.tokens, false // they keep this server closed
	case !isSameCluster:
		return backup.tokens, false
	}

	tokens = member.tokens
	if member.index < backup.index {
		tokens = mergeTokens(backup, member)
	}

	// A cluster without tokens is open. Only a member that has not been restored since the backup shows
	// that the operator wanted that.
	isDescendant := member.index >= backup.index && replaced.epoch < EpochPrefix(time.UnixMilli(backup.clockMs))
	switch {
	case len(tokens) > 0 || isDescendant:
		return tokens, true
	case len(member.tokens) > 0:
		return member.tokens, true
	}
	return backup.tokens, len(backup.tokens) == 0
}

// mergeTokens combines a backup with a member that lags behind it, or was itself restored from an
// earlier backup. Each side may know of revocations.
func mergeTokens(backup, member tokenState) (tokens []storage.Token) {
	for _, t := range backup.tokens {
		i := slices.IndexFunc(member.tokens, func(m storage.Token) bool { return m.Name == t.Name })
		switch {
		case i < 0 && t.CreatedMs < member.clockMs: // revoked
		case i < 0 || t.Supersedes(&member.tokens[i]):
			tokens = append(tokens, t)
		case member.tokens[i].Supersedes(&t) || member.clockMs > backup.clockMs:
			tokens = append(tokens, member.tokens[i])
		default:
			tokens = append(tokens, t)
		}
	}

	for _, t := range member.tokens {
		isInBackup := slices.ContainsFunc(backup.tokens, func(b storage.Token) bool { return b.Name == t.Name })
		if !isInBackup && t.CreatedMs > backup.clockMs {
			tokens = append(tokens, t)
		}
	}
	return withTokenChanges(tokens, nil)
}

// withTokenChanges applies changes to a list of tokens, and sorts the result by name. A change that has
// no secrets revokes its token.
func withTokenChanges(tokens, changes []storage.Token) []storage.Token {
	byName := make(map[string]storage.Token)
	for _, t := range slices.Concat(tokens, changes) {
		byName[t.Name] = t
		if len(t.Secrets) == 0 {
			delete(byName, t.Name)
		}
	}
	return slices.SortedFunc(maps.Values(byName), func(a, b storage.Token) int { return strings.Compare(a.Name, b.Name) })
}

// readReplacedTokens sets restoreJob.replacedTokens. The state file must not be locked yet.
func (r *restoreJob) readReplacedTokens(ident Identity) (err error) {
	group := GroupDir(r.dir)
	if !pathExists(group) {
		group = filepath.Join(r.dir, replacedDirName) // an interrupted restore may have moved it
	}
	r.replacedTokens, err = readMemberTokens(group, ident)
	return err
}

// writeTokens updates the tokens in the restored state file at path.
func (r *restoreJob) writeTokens(path string) (err error) {
	if r.State, r.Tokens, err = storage.ReadState(path); err != nil {
		return err
	}
	backup := tokenState{r.Tokens, r.State.Index, r.State.ClockMs}

	// The replay has stopped at a corrupt entry, but later ones may be readable.
	if r.LogErr != nil {
		source, err := readMemberTokens(GroupDir(r.sourceDir), Identity{})
		if err != nil {
			return err
		}
		backup = source.replayFrom(backup)
	}

	r.Tokens, r.TokensAreCurrent = chooseTokens(backup, r.State.Cluster.ID, &r.replacedTokens)
	return storage.SetTokens(path, r.Tokens)
}
