package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Members that come back with less than they had acknowledged make a cluster forget,
// and one that was stopped meanwhile is the only one that still knows. Its log has
// batches under the names that their producers gave them, so that they can be handed
// in like any retry: what is counted is a duplicate, what was forgotten is counted.
// Batches whose entries the log no longer has are merged into the state, and cannot be
// told apart there.

// SalvageCluster is the cluster that gets back what it has forgotten.
type SalvageCluster interface {
	// Settled says which batches of some producers, at most SalvageProducers, are
	// counted.
	Settled(ctx context.Context, producers []storage.ProducerID) (SettledBatches, error)

	// HandIn has a batch counted under its name, once, and says by index why deltas are
	// left out, a word for each. The error is a *BatchRefusedError where the cluster will
	// never count the batch; any other one ends the salvage.
	HandIn(ctx context.Context, b *storage.Batch) (refused map[int]string, err error)
}

// SalvageProducers is how many producers one question of a salvage names.
const SalvageProducers = 4096

// SettledBatches is what a cluster has counted of some producers.
type SettledBatches struct {
	ClusterID string
	ClockMs   int64                                        // of its log
	Producers map[storage.ProducerID]storage.ProducerState // those that it remembers
}

// Salvage is what the directory of a member that does not run still knows. The
// directory is never changed, and the member cannot be started before Close.
type Salvage struct {
	ID, ClusterID string

	// Unreadable says what of the directory cannot be read, the first
	// storage.MaxDamaged, and UnreadableMore how many there are beyond those.
	Unreadable     []string
	UnreadableMore int

	// What follows is set by Compare.

	// Missing is how many batches of the log the cluster has not counted, and Values
	// what is in them. What came at once by a stream of OpenTelemetry or Prometheus is a
	// batch, too.
	Missing int
	Values  []SalvageValues
	// Doubtful is how many of these may have been counted all the same: they are so old
	// that the cluster has forgotten their producers. It refuses them.
	Doubtful int
	// Merged is how many batches the cluster has not counted that are only in the state
	// of the member, merged with all others.
	Merged uint64
	// Unclear is values that came by streams, of which it cannot be told whether the cluster
	// has counted them. They are not handed in. HandIn brings it up to date.
	Unclear []SalvageValues
	// MergedStreams is how many streams have values in the state of the member that the
	// cluster may lack and the log does not have any more.
	MergedStreams int
	// Commands are the deletes, quarantines, and changes of retention and clock that the
	// cluster may not know, without more than that.
	Commands []storage.Entry

	group   string
	cluster storage.Cluster  // as far as it can be read
	coarse  []storage.Coarse // likewise
	db      *storage.DB      // nil where the state cannot be read
	books   *storage.Books
	holes   bool // entries are missing among those behind the state
	cut     bool // the log does not begin with the first entry
	logged  map[batchName]place
	last    map[storage.ProducerID]uint64 // greatest number in the log
	streams map[storage.MarkKey]struct{}  // of which the log has values
	known   SettledBatches
}

// SalvageValues are values of one metric and node that the cluster has not counted.
type SalvageValues struct {
	Metric, Node string
	Span         window.Span
	Values       uint64
}

// batchName is how a cluster knows a batch.
type batchName struct {
	producer storage.ProducerID
	number   uint64
}

// place is where the log has a batch.
type place struct {
	entry uint64
	nth   int
	hash  uint64 // of the batch
}

// OpenSalvage reads the directory of a member that does not run, as far as it can be
// read. storage.ErrLocked says that it does run. progress, unless it is nil, is told now
// and then how many log entries were read.
func OpenSalvage(ctx context.Context, dir string, progress func(entries uint64)) (*Salvage, error) {
	s := &Salvage{group: filepath.Join(dir, "group-0"), logged: make(map[batchName]place), last: make(map[storage.ProducerID]uint64), streams: make(map[storage.MarkKey]struct{})}
	if _, err := os.ReadDir(s.group); err != nil {
		return nil, fmt.Errorf("raftfsm: %s is not the data directory of a member: %w", dir, err)
	}
	if ident, err := readIdentity(dir); err != nil {
		s.unreadable(err)
	} else {
		s.ID, s.ClusterID = ident.ID, ident.ClusterID
	}
	db, err := storage.OpenReadOnly(filepath.Join(s.group, "state.db"))
	if errors.Is(err, storage.ErrLocked) || errors.Is(err, storage.ErrNoRoom) { // the file itself is readable
		return nil, fmt.Errorf("raftfsm: %w", err)
	}
	if err != nil {
		s.unreadable(err)
	} else {
		s.db, s.books = db, db.Books()
		s.cluster, _ = db.Cluster()
		s.coarse = db.Coarse()
		s.ClusterID = cmp.Or(s.cluster.ID, s.ClusterID)
	}
	if err := s.read(ctx, progress); err != nil {
		return nil, errors.Join(fmt.Errorf("raftfsm: read log: %w", err), s.Close())
	}
	return s, nil
}

// Close lets go of the directory.
func (s *Salvage) Close() error {
	if s.db == nil {
		return nil
	}
	return s.db.Close()
}

func (s *Salvage) unreadable(err error) {
	if len(s.Unreadable) >= storage.MaxDamaged {
		s.UnreadableMore++
		return
	}
	s.Unreadable = append(s.Unreadable, err.Error())
}

// Width returns within how many seconds from the start of a bucket its values of a metric
// may lie, as far as the directory knows: 0 where they are of that bucket.
func (s *Salvage) Width(metric string, start int64) (w window.Width) {
	name := window.Metric(metric).Name()
	for _, c := range s.coarse {
		if (c.Name == "" || c.Name == name) && c.Span.Contains(start) && c.Width.Floor(start) == start {
			w = max(w, c.Width)
		}
	}
	return w
}

// read finds the batches of the log that were counted.
func (s *Salvage) read(ctx context.Context, progress func(uint64)) error {
	state := uint64(0)
	if s.books != nil {
		state = s.books.Index()
	}
	entries := uint64(0)
	return s.entries(ctx, func(e *storage.Entry) error {
		if entries++; progress != nil {
			progress(entries)
		}
		if e.Kind == storage.KindInit && s.cluster.ID == "" {
			s.cluster, s.ClusterID = *e.Cluster, e.Cluster.ID
		}
		s.coarse = append(s.coarse, e.Coarse...)
		for i := range e.Marked {
			if m := &e.Marked[i]; len(m.Marks) == 1 && values(m) > 0 {
				s.streams[m.Marks[0].Key] = struct{}{}
			}
		}
		var statuses []storage.Status
		if s.books != nil && e.Index > state {
			statuses = s.books.Follow(e)
		}
		for i := range e.Batches {
			b := &e.Batches[i]
			if b.Producer.SharedByRequests() && len(b.Deltas) == 0 {
				continue // it forgets requests, which the cluster does when it needs their numbers
			}
			s.last[b.Producer] = max(s.last[b.Producer], b.Seq)
			name := batchName{b.Producer, b.Seq}
			if _, ok := s.logged[name]; ok {
				continue // again
			}
			if s.counted(b, statuses, i) {
				s.logged[name] = place{e.Index, i, b.Hash}
			}
		}
		return nil
	}, func(index uint64, err error) {
		if index <= state && errors.Is(err, raft.ErrLogNotFound) {
			return // a snapshot went past the end of the log
		}
		s.holes = s.holes || index > state
		s.unreadable(fmt.Errorf("log entry %d: %w", index, err))
	})
}

// counted says whether a batch that the log has for the first time was counted.
func (s *Salvage) counted(b *storage.Batch, statuses []storage.Status, i int) bool {
	switch {
	case s.books == nil: // the state cannot be read: nearly all were
		return true
	case statuses == nil:
		return s.books.Has(b)
	}
	// Behind a hole the books miss numbers, and find others too far ahead.
	return statuses[i] == storage.Applied || s.holes && statuses[i] == storage.SeqWindow
}

// entries calls fn for all entries of the log that can be read, in order, and damaged
// for those that cannot. Where raft.db cannot be read at all, the journals may still be.
func (s *Salvage) entries(ctx context.Context, fn func(*storage.Entry) error, damaged func(index uint64, err error)) error {
	var ended error // of ctx or fn
	last := uint64(0)
	one := func(l *raft.Log) error {
		if last = l.Index; l.Type != raft.LogCommand {
			return nil
		}
		e, err := decodeEntry(l.Data)
		if err != nil {
			damaged(l.Index, err)
			return nil
		}
		e.Index, e.Term = l.Index, l.Term
		if ended = ctx.Err(); ended == nil {
			ended = fn(&e)
		}
		return ended
	}
	err := raftlog.View(s.group, func(log raftlog.Reader, damage error) error {
		first, end, err := logBounds(log)
		if err != nil {
			return err
		}
		s.cut = first > 1
		if s.books != nil && first > s.books.Index()+1 {
			damaged(s.books.Index()+1, fmt.Errorf("it is missing, the log begins at %d", first))
		}
		for index := first; index <= end && end > 0; index++ {
			var l raft.Log
			if err := log.GetLog(index, &l); err != nil {
				damaged(index, err)
			} else if err := one(&l); err != nil {
				return err
			}
		}
		if damage != nil {
			damaged(end+1, damage)
		}
		return nil
	})
	if ended != nil || err == nil || errors.Is(err, storage.ErrLocked) {
		return cmp.Or(ended, err)
	}
	damaged(last+1, fmt.Errorf("%s: %w", raftlog.FileName, err))
	held, _, err := raftlog.ReadJournals(s.group)
	for _, l := range held {
		if l.Index > last {
			if err := one(l); err != nil {
				return err
			}
		}
	}
	if err != nil {
		damaged(last+1, err)
	}
	return nil
}
