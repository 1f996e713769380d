package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

// stopProcess reports the first fatal error.
func (n *Node) stopProcess(err error) {
	if n.killed.Load() {
		return // by ourselves: the state was closed under the state machine
	}
	err = n.withCure(err)
	n.fatal.Do(func() {
		n.o.Logger.Error("member stops", "member", n.ident.ID, "error", err)
		n.o.OnFatal(err)
	})
}

// withCure adds to an error about the directory what to do.
func (n *Node) withCure(err error) error {
	switch {
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%w; nothing that was acknowledged is lost: make room for %s, then start this member again", err, n.o.Dir)
	case errors.Is(err, raftlog.ErrDamagedJournal), errors.Is(err, ErrIncomplete), errors.As(err, new(*storage.DamagedError)), errors.Is(err, fileops.ErrPages):
		return fmt.Errorf("%w; this member cannot go on with it: \"dmt remove %s\", delete its directory, and start it again with --join, "+
			"to get everything from the others; without others, \"dmt restore %s --dir NEW\" begins a cluster with what its state file holds",
			err, shell.Quote(cmp.Or(n.ident.ID, n.o.ID, "ID")), shell.Quote(filepath.Join(n.dir, "state.db")))
	}
	return err
}

// Shutdown refuses new work, hands leadership to another voter, settles what is
// under way, flushes and closes. It may be called twice. It goes on closing when
// ctx ends, without waiting for a transfer any longer: no other member can hold it
// up from there on, only the own disk can.
func (n *Node) Shutdown(ctx context.Context) error {
	n.stopped.Do(func() {
		n.closing.Store(true)
		if n.raft.State() == raft.Leader && n.otherVoters() > 0 {
			if err := n.Transfer(ctx, ""); err != nil {
				n.log.Warn("leadership was not handed over", "error", err)
			}
		}
		// Pending writes never finish while followers answer heartbeats but no appends.
		// Without its transport the leader steps down, which fails them.
		defer context.AfterFunc(ctx, func() { _ = closeTransport(n.trans) })() // stop closes it again
		n.stopErr = n.stop(false)
	})
	return n.stopErr
}

// Kill stops as kill -9 would, for tests within one process: no transfer, no
// flush, writes under way end in ErrIndeterminate.
func (n *Node) Kill() {
	n.stopped.Do(func() {
		n.closing.Store(true)
		n.stopErr = n.stop(true)
	})
}

// stop ends everything that Open started. Futures of Raft are answered only
// while Raft runs, so whoever waits for one is waited for first. That takes as
// long as Raft takes to notice that it has no quorum, 300 ms at the default scale.
func (n *Node) stop(kill bool) error {
	var err error
	if kill {
		// The state first: what is applied from here on is lost to the file, as
		// it is in a crash. A flush that ran beside the shutdown would save it.
		n.killed.Store(true)
		err = errors.Join(n.db.Kill(), closeTransport(n.trans))
	}
	n.cancel()
	n.changed.fire()
	n.loops.Wait()
	err = errors.Join(err, closeTransport(n.trans)) // ends the calls that Raft waits for, see silentTransport
	n.calls.close()
	err = errors.Join(err, n.raft.Shutdown().Error())
	n.inbox.close()
	return errors.Join(err, n.closeFiles(kill))
}

func (n *Node) closeFiles(kill bool) error {
	var errs []error
	if n.db != nil {
		errs = append(errs, n.db.Close())
	}
	switch {
	case n.logs == nil:
	case kill:
		errs = append(errs, n.logs.Abandon())
	default:
		errs = append(errs, n.logs.Close())
	}
	return errors.Join(errs...)
}

func closeTransport(t raft.Transport) error {
	if c, ok := t.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}
