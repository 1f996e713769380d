package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
	"github.com/distributed-median-tracker/dmt/storage"
)

// purgeStallTimeout is how long a purge waits for members that lag and make no progress. A shorter wait fails more
// often under load. A longer one delays the report of a member that is stuck.
const purgeStallTimeout = time.Minute

// ErrNoSpace means that a file was not compacted because its copy would leave too little free disk
// space.
var ErrNoSpace = errors.New("raftfsm: not enough free disk to compact")

// Compact rewrites the state file of this member without its free pages. It returns ErrNoSpace if
// the copy would leave less than Options.MinFreeDisk free.
//
// Queries and writes continue meanwhile, but flushes wait. If a full head grows by more than
// Options.Storage.HeadLimit, a leader rejects writes with ErrOverloaded.
//
// Cancelling ctx ends the wait for a running flush, but does not stop the copy.
func (n *Node) Compact(ctx context.Context) (Compaction, error) {
	if n.closing.Load() {
		return Compaction{}, ErrClosed
	}
	before := n.db.PageBytes()
	need := n.db.SizeBytes() - n.db.FreeBytes() + max(0, n.o.MinFreeDisk)
	if free := n.o.freeDiskBytes(n.dir); free >= 0 && free < need {
		const advice = "new values reuse the space of deleted ones even without a compaction"
		return Compaction{}, fmt.Errorf("%w: %d bytes are free, %d are needed; %s", ErrNoSpace, free, need, advice)
	}

	began := time.Now()
	defer progress.Log(n.log, "compacting the state file", func() []any { return []any{"bytes", n.CompactionCopyBytes()} })()
	if err := n.db.Compact(ctx); err != nil {
		return Compaction{}, fmt.Errorf("raftfsm: compact: %w", err)
	}
	return Compaction{Before: before, After: n.db.PageBytes(), Took: time.Since(began)}, nil
}

// CompactionCopyBytes returns the size of the copy that a running Compact has written so far, or 0.
func (n *Node) CompactionCopyBytes() int64 { return datadir.CompactionCopyBytes(n.o.Dir) }

// PreparePurge runs EraseUnusedNames, and then commits an entry without data, with which a purged log can begin.
// It returns the same errors.
func (n *Node) PreparePurge(ctx context.Context, listWaiting storage.ListWaiting) (Erasure, error) {
	if err := n.WaitLeading(ctx); err != nil {
		return Erasure{}, err
	}

	// An erasure waits in Apply for the rows of all deletes. On the followers, that would hold up writes.
	if err := n.awaitMembers(ctx, appliedIndex(n.db), true); err != nil {
		return Erasure{}, noLeaderUnlessClosed(err)
	}

	erasure, err := n.EraseUnusedNames(ctx, listWaiting)
	if err != nil {
		return Erasure{}, err
	}

	// A log keeps its last applied entry, which may be the delete itself.
	return erasure, n.commitCommand(ctx, codec.KindTick, codec.EncodeTick)
}

// Purge is the result of Node.Purge.
type Purge struct {
	State, Log Compaction
	// DamagedBytes is the size of the state.db.damaged that was removed, or 0.
	DamagedBytes int64
	// Incomplete, if not nil, says why the files may still hold erased names, and what to do about it.
	Incomplete error
	// Replacements is the result of StateReplacements before the state file was copied.
	Replacements uint64
}

// Purge removes the bytes of erased names from all files of this member. index is the Erasure.Index of PreparePurge.
// It runs Compact, whose errors it returns, removes state.db.damaged, and rewrites the log without the entries up to
// index, if those may hold a deleted name. It keeps the entries that another member needs, and reports that in
// Purge.Incomplete.
func (n *Node) Purge(ctx context.Context, index uint64) (p Purge, err error) {
	if err := n.awaitMembers(ctx, index+1, false); err != nil {
		return p, fmt.Errorf("raftfsm: compact: %w", err)
	}
	if appliedIndex(n.db) <= index {
		p.Incomplete = errors.New("it has not applied the erasure; wait until it has caught up")
		p.State, err = n.Compact(ctx)
		return p, err
	}

	// Only a flush takes the deleted rows and the old state record out of the file.
	if err := errors.Join(n.db.Flush(ctx), n.flushRemovals(ctx)); err != nil {
		return p, fmt.Errorf("raftfsm: compact: %w", err)
	}
	p.Replacements = n.StateReplacements()
	if p.State, err = n.Compact(ctx); err != nil {
		return p, err
	}

	// The copy has shown that the state file is intact, so nothing needs its damaged predecessor.
	if p.DamagedBytes, err = datadir.RemoveDamagedState(n.o.Dir); err != nil {
		return p, fmt.Errorf("raftfsm: compact: %w", err)
	}

	if err := n.truncator.runExclusively(ctx, func() error { return n.truncator.purgeLog(index, &p) }); err != nil {
		return p, fmt.Errorf("raftfsm: compact log: %w", err)
	}
	return p, nil
}

// awaitMembers waits until this member and those that respond have applied the entry at index, and optionally have
// finished all deletes. It also returns nil after purgeStallTimeout without progress.
func (n *Node) awaitMembers(ctx context.Context, index uint64, awaitsRemovals bool) error {
	type lag struct{ entries, labelSets uint64 }
	lagOf := func(h Heartbeat) (l lag, isLagging bool) {
		l.entries = index - min(index, h.AppliedIndex)
		if awaitsRemovals {
			l.labelSets = h.RemovalBacklog
		}
		getsNoEntries := h.FreeDiskBytes >= 0 && h.FreeDiskBytes < h.MinFreeDisk
		return l, l != lag{} && !getsNoEntries
	}

	var previous map[raft.ServerID]lag
	for progressAt := time.Now(); time.Since(progressAt) < purgeStallTimeout; {
		pollCtx, cancel := context.WithTimeout(ctx, peerTimeout)
		lags := pollOthers(&n.clusterView, n.currentServers(), func(s raft.Server) (lag, bool) {
			h, err := n.fetchHeartbeat(pollCtx, s)
			l, isLagging := lagOf(h)
			return l, err == nil && isLagging
		})
		cancel()
		if l, isLagging := lagOf(n.HandleHeartbeat()); isLagging {
			lags[n.localID] = l
		}
		if len(lags) == 0 {
			break
		}

		for id, l := range lags {
			if before, isKnown := previous[id]; isKnown && l != before {
				progressAt = time.Now()
			}
		}
		previous = lags

		if err := n.pause(ctx, catchUpCheckInterval, nil); err != nil {
			return err
		}
	}
	return nil
}

// StateReplacements counts the snapshots and repairs that have replaced the state file since the start. Such a file
// has the free pages of another member, and so undoes a Purge.
func (n *Node) StateReplacements() uint64 {
	return n.counters.snapshotsInstalled.Load() + n.repairer.repairCount.Load()
}

// LastRemovalIndex returns the log index of the last delete, quarantine or release that this member has applied
// since its start, or 0.
func (n *Node) LastRemovalIndex() uint64 { return n.fsm.lastRemovalIndex.Load() }

// ErasedNameCount returns the number of metrics and nodes whose names this member has erased since its start.
func (n *Node) ErasedNameCount() uint64 { return n.fsm.erasedNameCount.Load() }

// purgeLog deletes the entries up to index, which the state file has, and leaves no bytes of any deleted entry in the
// files. It sets p.Log and p.Incomplete. Only the goroutine of run may call it.
func (t *truncator) purgeLog(index uint64, p *Purge) (err error) {
	began := time.Now()
	path := filepath.Join(t.dir, raftlog.FileName)
	p.Log.Before = fileops.Size(path)
	defer func() { p.Log.After, p.Log.Took = fileops.Size(path), time.Since(began) }()

	// A salvage reads the entries, so they stay unless they are in the way.
	mayHoldNames := t.mayHoldDeletedNames(index)
	if mayHoldNames || t.checkSpaceForLogCopy() != nil {
		// A member that needed a deleted entry would get a snapshot, with the free pages of its sender.
		keep := min(index+1, cmp.Or(t.firstIndexNeededByPeers(), index+1))
		if err := t.snapshotWithTrailing(t.ctx, keep, 0); err != nil {
			return err
		}
	}
	if first := t.logStore.CachedFirstIndex(); mayHoldNames && first <= index {
		p.Incomplete = t.explainKeptLog(index, first)
	}

	// Every truncation, also an earlier one, leaves its entries in free pages.
	if err := t.checkSpaceForLogCopy(); err != nil {
		p.Incomplete = err
		return nil
	}
	for shrunk := false; !shrunk; { // it gives up only if a new leader deletes entries meanwhile
		if shrunk, err = t.logStore.Shrink(t.ctx); err != nil {
			return err
		}
	}

	return t.logStore.WipeJournals()
}

// mayHoldDeletedNames reports whether the entries up to index may have a deleted name. After any delete, a retried batch
// may. Below format 11, the state does not record the delete of an unknown name, so it also reads the entries. An
// unreadable one may be such a delete.
func (t *truncator) mayHoldDeletedNames(index uint64) bool {
	if t.db.HasDeletes() {
		return true
	}

	for i := max(1, t.logStore.CachedFirstIndex()); i <= index; i++ {
		var entry raft.Log
		if err := t.logStore.Store.GetLog(i, &entry); err != nil {
			return true
		}
		if entry.Type != raft.LogCommand {
			continue
		}

		e, err := codec.Decode(entry.Data)
		if err != nil || e.Kind == storage.KindDelete || e.Kind == storage.KindQuarantine || e.Kind == storage.KindErase {
			return true
		}
	}
	return false
}

func (t *truncator) checkSpaceForLogCopy() error {
	_, logBytes := t.logStore.Size()
	need := 2*logBytes + max(0, t.o.MinFreeDisk)
	if free := t.o.freeDiskBytes(t.dir); free >= 0 && free < need {
		return fmt.Errorf("a copy of its log needs %s of free disk, and it has %s; add disk space", formatMiB(need), formatMiB(free))
	}
	return nil
}

// explainKeptLog returns the reason why the log still begins at first, instead of after index.
func (t *truncator) explainKeptLog(index, first uint64) error {
	var ids []string
	for server, p := range t.progressByPeer {
		if p.appliedIndex <= index {
			ids = append(ids, roster.MemberID(server))
		}
	}
	if len(ids) == 0 {
		return fmt.Errorf("its log still begins at entry %d", first)
	}

	slices.Sort(ids)
	return fmt.Errorf("it keeps its log for an absent or lagging member (%s); let that member catch up, or remove it", strings.Join(ids, ", "))
}
