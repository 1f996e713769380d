// Package salvage resubmits the writes that only a stopped member's log still has.
package salvage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// If a quorum restarts from old copies of its directories, the cluster loses acknowledged writes. A
// member that was stopped meanwhile may still have them. Its log holds each batch with its producer
// ID and sequence number, so a salvage can resubmit it like any retry: the cluster ingests the lost
// batches and deduplicates the others. The steps:
//
//  1. Open indexes the batches in the log that the member applied.
//  2. Compare finds the batches that the cluster lacks (compare.go).
//  3. HandIn resubmits them (resubmit.go, streams.go)
//     and saves rejected values in a file.
//
// Batches that were truncated from the log are merged into the state file, and cannot be
// resubmitted.

// Cluster is the running cluster to which a salvage resubmits lost batches.
type Cluster interface {
	// Settled returns the cluster's deduplication state for up to MaxProducers producers: the
	// sequence numbers that it has ingested or permanently rejected.
	Settled(ctx context.Context, producers []storage.ProducerID) (SettledBatches, error)

	// HandIn resubmits a batch under its producer ID and sequence number. It returns a one-word
	// reason for each rejected delta, keyed by index. The error is a *BatchRefusedError if the
	// cluster rejects the batch permanently; any other error ends the salvage.
	HandIn(ctx context.Context, b *storage.Batch) (refused map[int]string, err error)
}

// MaxProducers is the maximum number of producers in one call to Cluster.Settled.
const MaxProducers = 4096

// SettledBatches is the part of a cluster's deduplication table for some producers.
type SettledBatches struct {
	ClusterID string
	ClockMs   int64                                        // log clock of the cluster
	Producers map[storage.ProducerID]storage.ProducerState // omits producers that the cluster has no record of
}

// Salvage reads the data directory of a stopped member, to recover writes that the cluster has
// lost. It never changes the directory. It holds a lock that keeps the member from starting until
// Close is called.
type Salvage struct {
	ID, ClusterID string

	// Unreadable describes up to storage.MaxDamaged unreadable parts of the directory.
	// UnreadableMore is the number of further unreadable parts.
	Unreadable     []string
	UnreadableMore int

	// Salvage.Compare sets the remaining exported fields.

	// Missing is the number of batches in the log that the cluster lacks, and Values summarises
	// their content. Each update of an OpenTelemetry or Prometheus stream counts as one batch.
	Missing int
	Values  []Values
	// Doubtful is the number of missing batches whose producers have expired from the cluster's
	// deduplication table. The cluster may have ingested these batches earlier, so it rejects them.
	Doubtful int
	// Merged is the number of batches that the cluster lacks but that cannot be resubmitted,
	// because they were truncated from the log and exist only merged into the member's state file.
	Merged uint64
	// Unclear lists values of metric streams that the cluster may or may not have ingested. They
	// are not resubmitted. HandIn updates the list.
	Unclear []Values
	// MergedStreams is the number of streams whose lost values cannot be resubmitted, because the
	// member's log no longer has them. The values remain only in the member's state file.
	MergedStreams int
	// Commands are the deletes, quarantines, and changes of retention and clock that the cluster
	// may have lost. They are only listed, not resubmitted.
	Commands []storage.Entry

	raftDir           string
	cluster           storage.Cluster  // cluster settings from the state file or the log, if readable
	coarseValueSpans  []storage.Coarse // time spans with coarse values, from the state file and the log
	db                *storage.DB      // nil if the state file is unreadable
	dedupTable        *storage.Books
	logHasGaps        bool // log entries after the state file's applied index are missing or unreadable
	logTruncated      bool // the log no longer begins at index 1
	batchLocations    map[batchID]batchLocation
	lastSeqByProducer map[storage.ProducerID]uint64 // highest sequence number of each producer in the log
	streamsInLog      map[storage.MarkKey]struct{}  // metric streams that have values in the log
	clusterDedupState SettledBatches
}

// Values summarises the values of one metric and node that the cluster lacks.
type Values struct {
	Metric, Node string
	Span         window.Span
	Values       uint64
}

// batchID identifies a batch by producer and sequence number.
type batchID struct {
	producer storage.ProducerID
	seq      uint64
}

// batchLocation is the position of a batch in the log.
type batchLocation struct {
	entryIndex   uint64
	indexInEntry int
	contentHash  uint64
}

// Open reads the directory of a stopped member; see raftfsm.OpenSalvage.
func Open(ctx context.Context, dir string, progress func(entries uint64)) (*Salvage, error) {
	s := &Salvage{
		raftDir: datadir.GroupDir(dir), batchLocations: make(map[batchID]batchLocation),
		lastSeqByProducer: make(map[storage.ProducerID]uint64), streamsInLog: make(map[storage.MarkKey]struct{}),
	}
	if _, err := os.ReadDir(s.raftDir); err != nil {
		return nil, fmt.Errorf("raftfsm: %s is not the data directory of a member: %w", dir, err)
	}
	if ident, err := datadir.ReadIdentity(dir); err != nil {
		s.recordUnreadable(err)
	} else {
		s.ID, s.ClusterID = ident.ID, ident.ClusterID
	}
	db, err := storage.OpenReadOnly(filepath.Join(s.raftDir, "state.db"))
	// These errors do not mean that the file is corrupt, so do not continue without it.
	if errors.Is(err, storage.ErrLocked) || errors.Is(err, storage.ErrNoRoom) {
		return nil, fmt.Errorf("raftfsm: %w", err)
	}
	if err != nil {
		s.recordUnreadable(err)
	} else {
		s.db, s.dedupTable = db, db.Books()
		s.cluster, _ = db.Cluster()
		s.coarseValueSpans = db.Coarse()
		s.ClusterID = cmp.Or(s.cluster.ID, s.ClusterID)
	}
	if err := s.indexLoggedBatches(ctx, progress); err != nil {
		return nil, errors.Join(fmt.Errorf("raftfsm: read log: %w", err), s.Close())
	}
	return s, nil
}

// Close releases the lock on the directory.
func (s *Salvage) Close() error {
	if s.db == nil {
		return nil
	}
	return s.db.Close()
}

func (s *Salvage) recordUnreadable(err error) {
	if len(s.Unreadable) >= storage.MaxDamaged {
		s.UnreadableMore++
		return
	}
	s.Unreadable = append(s.Unreadable, err.Error())
}

// Width returns the bucket width of a metric's coarse values in the bucket that begins at the given
// time. It returns 0 if the values in that bucket are not coarse.
func (s *Salvage) Width(metric string, start int64) (w window.Width) {
	name := window.Metric(metric).Name()
	for _, c := range s.coarseValueSpans {
		if (c.Name == "" || c.Name == name) && c.Span.Contains(start) && c.Width.Floor(start) == start {
			w = max(w, c.Width)
		}
	}
	return w
}

// indexLoggedBatches records where each ingested batch is in the stopped member's log. A batch that
// the member had not applied yet is included if it would have been accepted.
func (s *Salvage) indexLoggedBatches(ctx context.Context, progress func(uint64)) error {
	state := uint64(0)
	if s.dedupTable != nil {
		state = s.dedupTable.Index()
	}
	entries := uint64(0)
	return s.forEachEntry(ctx, func(e *storage.Entry) error {
		if entries++; progress != nil {
			progress(entries)
		}
		if e.Kind == storage.KindInit && s.cluster.ID == "" {
			s.cluster, s.ClusterID = *e.Cluster, e.Cluster.ID
		}
		s.coarseValueSpans = append(s.coarseValueSpans, e.Coarse...)
		for i := range e.Marked {
			if m := &e.Marked[i]; len(m.Marks) == 1 && countStreamValues(m) > 0 {
				s.streamsInLog[m.Marks[0].Key] = struct{}{}
			}
		}
		var statuses []storage.Status
		if s.dedupTable != nil && e.Index > state {
			statuses = s.dedupTable.Follow(e)
		}
		for i := range e.Batches {
			b := &e.Batches[i]
			if b.Producer.SharedByRequests() && len(b.Deltas) == 0 {
				// Skip an empty batch that only expired old idempotency keys. The cluster expires
				// its keys itself.
				continue
			}
			s.lastSeqByProducer[b.Producer] = max(s.lastSeqByProducer[b.Producer], b.Seq)
			name := batchID{b.Producer, b.Seq}
			if _, ok := s.batchLocations[name]; ok {
				continue // a retry of a batch that is already indexed
			}
			if s.wasIngested(b, statuses, i) {
				s.batchLocations[name] = batchLocation{e.Index, i, b.Hash}
			}
		}
		return nil
	}, func(index uint64, err error) {
		if index <= state && errors.Is(err, raft.ErrLogNotFound) {
			return // a snapshot install left a gap in the log
		}
		s.logHasGaps = s.logHasGaps || index > state
		s.recordUnreadable(fmt.Errorf("log entry %d: %w", index, err))
	})
}

// wasIngested reports whether the first occurrence of a batch in the log was ingested rather than
// rejected.
func (s *Salvage) wasIngested(b *storage.Batch, statuses []storage.Status, i int) bool {
	switch {
	// without the state file, assume that the batch was ingested: few batches are rejected
	case s.dedupTable == nil:
		return true
	case statuses == nil:
		return s.dedupTable.Has(b)
	}
	// If the log has gaps, the rebuilt deduplication table lacks some sequence numbers. It may then
	// wrongly reject a later batch as too far ahead (SeqWindow). Count such a batch as ingested.
	return statuses[i] == storage.Applied || s.logHasGaps && statuses[i] == storage.SeqWindow
}

// forEachEntry reads the log in order. It calls fn for each command, and onUnreadable for each
// entry that cannot be read. If raft.db is unreadable, it still reads the entries in the journal
// files.
func (s *Salvage) forEachEntry(ctx context.Context, fn func(*storage.Entry) error, onUnreadable func(index uint64, err error)) error {
	var ended error // error from ctx or fn that ended the iteration
	last := uint64(0)
	one := func(l *raft.Log) error {
		if last = l.Index; l.Type != raft.LogCommand {
			return nil
		}
		e, err := codec.Decode(l.Data)
		if err != nil {
			onUnreadable(l.Index, &codec.EntryError{Reason: err.Error()})
			return nil
		}
		e.Index, e.Term = l.Index, l.Term
		if ended = ctx.Err(); ended == nil {
			ended = fn(&e)
		}
		return ended
	}
	err := raftlog.View(s.raftDir, func(log raftlog.Reader, damage error) error {
		first, end, err := raftlog.Bounds(log)
		if err != nil {
			return err
		}
		s.logTruncated = first > 1
		if s.dedupTable != nil && first > s.dedupTable.Index()+1 {
			onUnreadable(s.dedupTable.Index()+1, fmt.Errorf("the entry is missing: the log begins at index %d", first))
		}
		for index := first; index <= end && end > 0; index++ {
			var l raft.Log
			if err := log.GetLog(index, &l); err != nil {
				onUnreadable(index, err)
			} else if err := one(&l); err != nil {
				return err
			}
		}
		if damage != nil {
			onUnreadable(end+1, damage)
		}
		return nil
	})
	if ended != nil || err == nil || errors.Is(err, storage.ErrLocked) {
		return cmp.Or(ended, err)
	}
	onUnreadable(last+1, fmt.Errorf("%s: %w", raftlog.FileName, err))
	held, _, err := raftlog.ReadJournals(s.raftDir)
	for _, l := range held {
		if l.Index > last {
			if err := one(l); err != nil {
				return err
			}
		}
	}
	if err != nil {
		onUnreadable(last+1, err)
	}
	return nil
}
