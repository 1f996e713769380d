package receiver

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// The leader copies the waiting samples of classic histograms to the replicated pending list before
// it acknowledges them, and the next leader continues from that list. See package pending.

// The leader replaces the list with a base once its tail exceeds both minTailBytes and the previous
// base, or after maxListAge. Larger values keep more finished samples in every member's memory and
// file. Smaller ones repeat the names of the histograms more often.
const (
	minTailBytes = 4 << 20
	maxListAge   = 10 * time.Minute
)

// pendingList holds the state with which a member reads and writes the list.
type pendingList struct {
	// sessionLock is held while session is replaced. It is a channel so that waiting for it can be
	// cancelled.
	sessionLock chan struct{}
	session     atomic.Pointer[assemblySession] // nil on a follower

	syncs  chan pendingSync
	closed <-chan struct{}
}

// assemblySession is the assembler of one leadership. A request of an earlier leadership keeps its own
// session, and can neither change the current one nor write to the list.
type assemblySession struct {
	assembly.Assembler
	term uint64

	// Only runPendingWriter uses the fields below.
	isListEmpty          bool
	baseWrittenAt        time.Time // zero if the list does not continue a base of this session
	baseBytes, tailBytes int       // before compression
}

// pendingSync is a call of syncPending.
type pendingSync struct {
	session   *assemblySession
	needsBase bool
	result    chan error
}

// leadingSession returns the session of this leader, and restores it from the list if necessary.
func (rc *Receiver) leadingSession(ctx context.Context) (*assemblySession, error) {
	term, err := rc.Node.LeadingTerm(ctx)
	if err != nil {
		return nil, err
	}
	if s := rc.pending.session.Load(); s != nil && s.term == term {
		return s, nil
	}

	select {
	case rc.pending.sessionLock <- struct{}{}:
		defer func() { <-rc.pending.sessionLock }()
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: load the pending samples: %w", raftfsm.ErrNoLeader, ctx.Err())
	}

	switch s := rc.pending.session.Load(); {
	case s != nil && s.term == term:
		return s, nil
	case s != nil && s.term > term:
		return nil, rpcerr.ErrNotLeader
	}
	rc.pending.session.Store(nil)

	s := &assemblySession{Assembler: assembly.Assembler{MaxBytes: rc.AssemblyBytes}, term: term}
	if err := rc.restoreSession(ctx, s); err != nil {
		return nil, err
	}
	rc.pending.session.Store(s)
	return s, nil
}

func (rc *Receiver) decodeList(records []storage.PendingRecord) *pending.List {
	list := new(pending.List)
	for _, r := range records {
		// No later attempt could read the record, and failing would block all classic histograms for good.
		if err := list.Apply(r.Data); err != nil {
			rc.Errors.Log.Error("pending samples of classic histograms lost; the next scrapes bring their values", "error", err)
			break
		}
	}
	return list
}

func (rc *Receiver) restoreSession(ctx context.Context, s *assemblySession) error {
	records := rc.Node.Store().PendingRecords()
	s.isListEmpty = len(records) == 0

	list := rc.decodeList(records)
	for _, h := range list.Histograms() {
		for _, sc := range h.Scrapes {
			if _, isScraped := sc.Total(); isScraped {
				rc.monitor.RecordScrapes(stream.Source{Sender: h.Stream.Sender.ID, Replica: h.Replica}, sc.At, sc.At)
			}
		}
	}
	return s.Restore(list, streamStore{ctx, rc.Node.Store()}, time.Now())
}

// endSession frees the session of a member that no longer leads.
func (rc *Receiver) endSession(ctx context.Context) {
	select {
	case rc.pending.sessionLock <- struct{}{}:
		defer func() { <-rc.pending.sessionLock }()
	case <-ctx.Done():
		return
	}

	if !rc.Node.IsLeader() {
		rc.pending.session.Store(nil)
	}
}

// syncPending returns once the list has all earlier changes of a session. With needsBase, it holds
// nothing else.
func (rc *Receiver) syncPending(ctx context.Context, s *assemblySession, needsBase bool) error {
	request := pendingSync{s, needsBase, make(chan error, 1)}
	for syncs := rc.pending.syncs; ; syncs = nil {
		select {
		case syncs <- request:
		case err := <-request.result:
			return err
		case <-rc.pending.closed:
			return raftfsm.ErrClosed
		case <-ctx.Done():
			return fmt.Errorf("%w: log the pending samples: %w", raftfsm.ErrIndeterminate, ctx.Err())
		}
	}
}

// runPendingWriter writes all records, until ctx ends. A write outlasts the request that has caused it,
// because it may hold the samples of other requests, and a failure costs a base.
func (rc *Receiver) runPendingWriter(ctx context.Context) {
	for {
		var requests []pendingSync
		select {
		case r := <-rc.pending.syncs:
			requests = append(requests, r)
		case <-ctx.Done():
			return
		}

		// One write serves all requests that are already waiting.
		for isWaiting := true; isWaiting; {
			select {
			case r := <-rc.pending.syncs:
				requests = append(requests, r)
			default:
				isWaiting = false
			}
		}

		session := rc.pending.session.Load()
		var err error
		if session != nil {
			needsBase := slices.ContainsFunc(requests, func(r pendingSync) bool { return r.needsBase })
			err = rc.writeRecords(ctx, session, needsBase)
		}

		// A later session may have read the list before this write, and will replace it.
		for _, r := range requests {
			if r.session != session || rc.pending.session.Load() != session {
				r.result <- rpcerr.ErrNotLeader
			} else {
				r.result <- err
			}
		}
	}
}

// writeRecords appends the changes of a session to the list, or replaces it with a base.
func (rc *Receiver) writeRecords(ctx context.Context, s *assemblySession, needsBase bool) error {
	isBase := needsBase || s.isListEmpty || time.Since(s.baseWrittenAt) >= maxListAge || s.tailBytes > max(s.baseBytes, minTailBytes)

	var records [][]byte
	if isBase {
		records = s.TakeBase()
		s.baseWrittenAt, s.baseBytes, s.tailBytes = time.Now(), 0, 0
	} else {
		records = s.TakeChanges()
	}

	// An empty base clears the list, and the unfinished base of an earlier leader.
	isEmptyBase := isBase && len(records) == 0
	if isEmptyBase && (needsBase || !s.isListEmpty) {
		records = [][]byte{nil}
	}

	for i, data := range records {
		r := storage.PendingRecord{BeginsBase: isBase && i == 0, EndsBase: isBase && i == len(records)-1, Data: data}
		if err := rc.Node.AppendPending(ctx, s.term, r); err != nil {
			s.isListEmpty, s.baseWrittenAt = false, time.Time{}
			return err
		}

		if isBase {
			s.baseBytes += pending.Size(data)
		} else {
			s.tailBytes += pending.Size(data)
		}
	}

	s.isListEmpty = isEmptyBase
	return nil
}
