package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// stopProcess logs the first fatal error and passes it to Options.OnFatal.
func (n *Node) stopProcess(err error) {
	if n.killed.Load() {
		return // Kill has closed the state file, so errors are expected
	}
	err = n.addOperatorAdvice(err)
	n.reportFatalErrorOnce.Do(func() {
		n.o.Logger.Error("member stops", "member", n.id, "error", err)
		n.o.OnFatal(err)
	})
}

// addOperatorAdvice appends the operator's next step to an error about a full disk or a corrupt data
// directory.
func (n *Node) addOperatorAdvice(err error) error {
	switch {
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%w; no acknowledged write is lost: free disk space for %s, then start this member again", err, n.o.Dir)
	case errors.Is(err, raftlog.ErrDamagedJournal), errors.Is(err, ErrIncomplete), errors.As(err, new(*storage.DamagedError)), errors.Is(err, fileops.ErrPages):
		return fmt.Errorf("%w; this member cannot continue: run \"dmt remove %s\", delete its directory, and start it again with --join, "+
			"to copy the data from the other members; if there are none, \"dmt restore %s --dir NEW\" starts a new cluster from its state file",
			err, shell.Quote(cmp.Or(n.id, n.o.ID, "ID")), shell.Quote(datadir.StatePath(n.o.Dir)))
	}
	return err
}

// Shutdown rejects new work, transfers leadership to another voter, waits for writes in flight,
// flushes and closes the files. It is idempotent. When ctx ends, it abandons the transfer and
// continues closing; from then on only the local disk can delay it.
func (n *Node) Shutdown(ctx context.Context) error {
	n.stopOnce.Do(func() {
		n.closing.Store(true)
		if n.raft.State() == raft.Leader && n.otherVoterCount() > 0 {
			if err := n.Transfer(ctx, ""); err != nil {
				n.log.Warn("leadership transfer failed", "error", err)
			}
		}
		// If followers respond to heartbeats but not to appends, pending writes never finish. So
		// close the transport when ctx ends. The leader then steps down, which fails those writes.
		// The error is ignored here, because Node.stop closes the transport again and returns it.
		defer context.AfterFunc(ctx, func() { _ = n.shim.Close() })()
		n.stopErr = n.stop(false)
	})
	return n.stopErr
}

// Kill simulates kill -9 for in-process tests. It neither transfers leadership nor flushes, and
// writes in flight fail with ErrIndeterminate.
func (n *Node) Kill() {
	n.stopOnce.Do(func() {
		n.closing.Store(true)
		n.stopErr = n.stop(true)
	})
}

// stop ends all goroutines and closes all files. It shuts Raft down only after the goroutines that
// wait on a Raft future have ended, because a stopped Raft never completes a future. These
// goroutines may block until Raft notices that it has lost its quorum, 300 ms by default.
func (n *Node) stop(kill bool) error {
	var err error
	if kill {
		// Kill storage first, so that no concurrent flush persists entries that a real crash would
		// lose.
		n.killed.Store(true)
		err = errors.Join(n.db.Kill(), n.shim.Close())
	}
	n.cancel()
	n.stateChanged.fire()
	n.backgroundLoops.Wait()
	// closing the transport fails the RPCs that Raft is blocked on
	err = errors.Join(err, n.shim.Close())
	n.goroutinesUsingRaft.close()
	err = errors.Join(err, n.raft.Shutdown().Error())
	n.stopShim()
	return errors.Join(err, n.closeFiles(kill))
}

func (n *Node) closeFiles(kill bool) error {
	var errs []error
	if n.db != nil {
		errs = append(errs, n.db.Close())
	}
	switch {
	case n.logStore == nil:
	case kill:
		errs = append(errs, n.logStore.Abandon())
	default:
		errs = append(errs, n.logStore.Close())
	}
	return errors.Join(errs...)
}
