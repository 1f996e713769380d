package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// IsStateLost reports whether the state file is missing or empty, and must be copied from another
// member. That is unnecessary if the log is complete, because the member can then replay it.
//
// IsStateLost returns ErrIncomplete if the state is lost and no copy can help, because the log is not
// intact or the cluster has no other member. It changes nothing.
func IsStateLost(dir string) (isLost bool, err error) {
	if !isStateEmpty(StatePath(dir)) || !pathExists(filepath.Join(dir, identityFile)) {
		return false, nil
	}
	member, err := readMemberFile(dir)
	if err != nil || member.LogBase == nil {
		return false, err
	}

	err = raftlog.View(GroupDir(dir), func(log raftlog.Reader, journalErr error) error {
		first, last, err := raftlog.Bounds(log)
		if err := errors.Join(err, journalErr); err != nil {
			return err
		}
		if first == 1 && last >= member.LogBase.Index {
			return nil
		}

		isLost = true
		return checkRepairable(log, member)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return false, incompleteDirErrorf("the state file and the log are missing in %s", GroupDir(dir))
	}
	if err != nil {
		return false, fmt.Errorf("the state file is missing or empty in %s: %w", GroupDir(dir), err)
	}
	return isLost, nil
}

// isStateEmpty reports whether a state file is missing, has no bytes, or was never flushed to. Storage
// reports any other problem when it opens the file.
func isStateEmpty(path string) bool {
	info, err := os.Stat(path)
	if err != nil || info.Size() == 0 {
		return err == nil || errors.Is(err, fs.ErrNotExist)
	}
	state, _, err := storage.ReadState(path)
	return err == nil && state.Index == 0
}

// checkRepairable returns ErrIncomplete unless the log continues its recorded base, and its latest
// configuration has another member.
func checkRepairable(log raftlog.Reader, member memberFile) error {
	base := member.LogBase.state()
	bounds, err := checkDataDirConsistent(log, member, base)
	if err != nil {
		return err
	}

	configuration := base.Configuration
	for index := base.Index + 1; index <= bounds.lastIndex; index++ {
		entry, err := readEntry(log, index)
		if err != nil {
			return err
		}
		if entry.Type == raft.LogConfiguration {
			configuration = entry.Data
		}
	}
	if len(roster.Decode(configuration)) <= 1 {
		return fmt.Errorf("%w: %w", ErrIncomplete, ErrOnlyCopyLost)
	}
	return nil
}

// ErrOnlyCopyLost means that the only member of a cluster has lost its state file.
var ErrOnlyCopyLost = errors.New(`the cluster has no other member to copy it from: put the file back, or run "dmt restore" on a backup`)
