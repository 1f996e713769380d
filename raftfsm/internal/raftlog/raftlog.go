// Package raftlog stores the Raft log, the current term and the vote of one member.
//
// The log lives in raft.db, a raft-boltdb file. A bbolt commit costs two fdatasyncs
// and rewrites tree pages however small the entry is, so small appends go to a
// write-ahead journal instead, at one fdatasync each. When the journal is full, a
// second one takes over while the first is checkpointed: its entries are written to
// raft.db in one transaction, and it is reset. Large appends go straight to raft.db,
// together with any journaled entries, because writing them twice would cost more
// than the extra fdatasync.
//
// Invariants:
//
//   - An append is durable, in a journal or in raft.db, before it returns.
//   - A journal is reset only after raft.db has its entries. A crash in between
//     leaves duplicates, which Open skips.
//   - Journaled entries are the end of the log and have no gaps. They are also cached
//     in memory, so a journal is read only when the log is opened.
//   - After a failed append or truncation the content of the files is unknown, and
//     all later ones fail.
package raftlog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Store is raft-boltdb behind two journals. Small appends go into one of
// them, and when it is full, to raft.db all together, while the other one takes what
// comes. Large appends go there at once, with what the journals hold: a second copy
// of them would cost more than an fdatasync.
type Store struct {
	db     *pagedStore
	recent recentLogs

	writing sync.Mutex // held while entries are written or removed; guards what follows
	journal *journal   // takes what comes
	other   *journal   // empty, or being moved
	moving  chan error // gets the outcome of the move under way; nil without one
	next    uint64     // index behind the last entry
	broken  error      // of the first write that failed: what the files hold is not known since
}

// largeEntry is the size from which an entry is worth no second copy.
const largeEntry = 128 << 10

// small says whether entries go into a journal.
func small(entries []*raft.Log) bool {
	return framed(entries) < journalSize/2 &&
		!slices.ContainsFunc(entries, func(e *raft.Log) bool { return len(e.Data) >= largeEntry })
}

// FileName is the name of the bbolt file in the log's directory.
const FileName = "raft.db"

// Options configure Open.
type Options struct {
	// AcceptDamage keeps the readable prefix of a damaged journal and discards the rest.
	AcceptDamage bool

	// OpenFile opens the files for writing. Nil is os.OpenFile. Tests inject faults here.
	OpenFile func(name string, flag int, perm os.FileMode) (*os.File, error)
}

// Open opens or creates the log in dir and checkpoints its journals. It returns an
// error that wraps ErrDamagedJournal if one of them is corrupt or missing.
func Open(dir string, o Options) (*Store, error) {
	if o.OpenFile == nil {
		o.OpenFile = os.OpenFile
	}
	path := filepath.Join(dir, FileName)
	if fileops.Size(path) > 0 {
		if err := storage.CheckPages(path); err != nil {
			return nil, err
		}
	}
	db, err := newPagedStore(raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			// The log is small and commits often: writing the free list on every
			// commit costs more than rebuilding it once at startup.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
			PageSize:       4096,
			// Callers lock the state file first, so this lock is not contended.
			Timeout:  time.Second,
			OpenFile: o.OpenFile,
		},
		MsgpackUseNewTimeFormat: true,
	})
	if err != nil {
		return nil, err
	}
	s := &Store{db: db}
	if err := s.open(dir, o); err != nil {
		return nil, errors.Join(err, s.Abandon())
	}
	return s, nil
}

func (s *Store) open(dir string, o Options) error {
	held, err := s.db.behind(dir)
	if err != nil && !(o.AcceptDamage && errors.Is(err, ErrDamagedJournal)) {
		return err
	}
	if len(held) > 0 {
		if err := s.db.StoreLogs(held); err != nil {
			return err
		}
	}
	last, err := s.db.LastIndex()
	if err != nil {
		return err
	}
	s.next = last + 1
	s.db.committed.Store(min(s.db.committed.Load(), last))
	if s.journal, err = openJournal(filepath.Join(dir, journalFiles[0]), o); err != nil {
		return err
	}
	if s.other, err = openJournal(filepath.Join(dir, journalFiles[1]), o); err != nil {
		return err
	}
	if committed := s.db.committed.Load(); committed > 0 { // the journals said so
		if err := s.journal.append(nil, committed); err != nil {
			return err
		}
	}
	if err := fileops.SyncDir(dir); err != nil {
		return err
	}
	return s.db.markJournal() // from here on a journal that is not there is a loss
}

// behind returns what the journals hold behind the last entry of raft.db. What is in
// both was moved, and the process ended before the journal was cleared.
func (p *pagedStore) behind(dir string) ([]*raft.Log, error) {
	last, err := p.LastIndex()
	if err != nil {
		return nil, err
	}
	if err := p.readCommitted(); err != nil {
		return nil, err
	}
	held, committed, err := ReadJournals(dir)
	if !p.journaled {
		if len(held) > 0 {
			err = fmt.Errorf("%w: it holds entries %d to %d of a %s that is missing", ErrDamagedJournal, held[0].Index, held[len(held)-1].Index, FileName)
			return nil, err
		}
		return nil, nil // there are none yet
	}
	p.committed.Store(max(p.committed.Load(), committed))
	return slices.DeleteFunc(held, func(e *raft.Log) bool { return e.Index <= last }), err
}

// write runs what changes the files, until that fails once.
func (s *Store) write(change func() error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.broken == nil {
		s.broken = fileops.Guard(change)
	}
	return s.broken
}

// StoreLog is StoreLogs for one entry.
func (s *Store) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries and returns once they are on the disk.
func (s *Store) StoreLogs(entries []*raft.Log) error {
	if len(entries) == 0 {
		return nil
	}
	return s.write(func() error {
		journaled := small(entries)
		if err := s.store(entries, journaled); err != nil {
			return err
		}
		s.recent.stored(entries, journaled)
		s.next = entries[len(entries)-1].Index + 1
		return nil
	})
}

func (s *Store) store(entries []*raft.Log, journaled bool) error {
	if len(s.moving) > 0 { // it has ended
		if err := s.moved(); err != nil {
			return err
		}
	}
	if entries[0].Index != s.next { // behind a snapshot: journals have no gaps
		if err := s.settle(nil); err != nil {
			return err
		}
	}
	if !journaled {
		return s.settle(entries)
	}
	if !s.journal.takes(framed(entries)) {
		if err := s.turn(); err != nil {
			return err
		}
	}
	return s.journal.append(entries, s.db.committed.Load())
}

// turn lets the other journal take what comes, and begins to move what this one
// holds.
func (s *Store) turn() error {
	if err := s.moved(); err != nil {
		return err
	}
	full, held := s.swap()
	done := make(chan error, 1)
	s.moving = done
	go func() { // moved waits for it
		done <- fileops.Guard(func() error { return s.move(full, held, held[len(held)-1].Index) })
	}()
	return nil
}

func (s *Store) swap() (full *journal, held []*raft.Log) {
	s.journal, s.other = s.other, s.journal
	return s.other, s.recent.journaled()
}

// moved waits for the move under way.
func (s *Store) moved() error {
	if s.moving == nil {
		return nil
	}
	err := <-s.moving
	s.moving = nil
	return err
}

// move writes entries to raft.db and clears a journal, which held entries up to last.
func (s *Store) move(j *journal, entries []*raft.Log, last uint64) error {
	if len(entries) > 0 {
		if err := s.db.StoreLogs(entries); err != nil {
			return err
		}
	}
	if err := j.clear(journalMagic); err != nil {
		return err
	}
	s.recent.moved(last)
	return nil
}

// settle writes all that the journals hold to raft.db, and entries behind it.
func (s *Store) settle(entries []*raft.Log) error {
	if err := s.moved(); err != nil {
		return err
	}
	if _, last := s.recent.journaledSpan(); last > 0 {
		return s.move(s.journal, append(s.recent.journaled(), entries...), last)
	}
	if len(entries) > 0 {
		return s.db.StoreLogs(entries)
	}
	return nil
}

// DeleteRange removes the entries lo to hi, a prefix or a suffix.
func (s *Store) DeleteRange(lo, hi uint64) error {
	return s.write(func() error {
		if err := s.moved(); err != nil {
			return err
		}
		if first, last := s.recent.journaledSpan(); last > 0 && hi >= first {
			// A crash before the rest is removed leaves a hole, below the snapshot for
			// which a prefix goes.
			left := slices.DeleteFunc(s.recent.journaled(), func(e *raft.Log) bool { return e.Index >= lo && e.Index <= hi })
			if err := s.move(s.journal, left, last); err != nil {
				return err
			}
		}
		if err := s.db.DeleteRange(lo, hi); err != nil {
			return err
		}
		s.recent.cut(lo, hi)
		if hi+1 >= s.next {
			s.next = lo
			s.db.committed.Store(min(s.db.committed.Load(), lo-1))
		}
		return nil
	})
}

// GetLog reads an entry.
func (s *Store) GetLog(index uint64, entry *raft.Log) error {
	if s.recent.get(index, entry) {
		return nil
	}
	return fileops.Guard(func() error { return s.db.GetLog(index, entry) })
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (s *Store) FirstIndex() (uint64, error) {
	held, _ := s.recent.journaledSpan() // first: it may be moved meanwhile
	first, err := s.db.FirstIndex()
	if err == nil && first == 0 {
		first = held
	}
	return first, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (s *Store) LastIndex() (uint64, error) {
	if _, last := s.recent.journaledSpan(); last > 0 {
		return last, nil
	}
	return s.db.LastIndex()
}

// Committed returns the highest index known to be committed. After a restart it is a
// lower bound, because the index is only persisted along with appends.
func (s *Store) Committed() uint64 { return s.db.committed.Load() }

// AdvanceCommitted raises the commit index to at least index. Calls must not overlap.
func (s *Store) AdvanceCommitted(index uint64) { s.db.committed.Store(max(s.Committed(), index)) }

// Get implements raft.StableStore. A missing key is raftboltdb.ErrKeyNotFound.
func (s *Store) Get(key []byte) ([]byte, error) { return s.db.Get(key) }

// GetUint64 is Get for a number.
func (s *Store) GetUint64(key []byte) (uint64, error) { return s.db.GetUint64(key) }

// Set implements raft.StableStore. It returns once the value is durable.
func (s *Store) Set(key, value []byte) error {
	return fileops.Guard(func() error { return s.db.Set(key, value) })
}

// SetUint64 is Set for a number.
func (s *Store) SetUint64(key []byte, value uint64) error {
	return fileops.Guard(func() error { return s.db.SetUint64(key, value) })
}

// Close leaves empty journals, which programs of the first version read too.
func (s *Store) Close() error {
	return errors.Join(s.write(func() error {
		if err := s.settle(nil); err != nil {
			return err // the journals hold what raft.db does not
		}
		return errors.Join(s.journal.clear(journalMagic1), s.other.clear(journalMagic1))
	}), s.Abandon())
}

// Abandon closes the files as they are.
func (s *Store) Abandon() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.moved()
	for _, j := range []*journal{s.journal, s.other} {
		if j != nil {
			err = errors.Join(err, j.file.Close())
		}
	}
	return errors.Join(err, s.db.Close())
}
