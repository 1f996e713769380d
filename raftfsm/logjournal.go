package raftfsm

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

// journaledStore is raft-boltdb behind two journals. Small appends go into one of
// them, and when it is full, to raft.db all together, while the other one takes what
// comes. Large appends go there at once, with what the journals hold: a second copy
// of them would cost more than an fdatasync.
type journaledStore struct {
	*pagedStore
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

// openJournaled opens a log and moves what its journals hold to raft.db. Of a damaged
// journal, errJournal, it takes what can be read if told to salvage.
func openJournaled(o raftboltdb.Options, salvage bool) (*journaledStore, error) {
	if fileops.Size(o.Path) > 0 {
		if err := storage.CheckPages(o.Path); err != nil {
			return nil, err
		}
	}
	paged, err := newPagedStore(o)
	if err != nil {
		return nil, err
	}
	s := &journaledStore{pagedStore: paged}
	if err := s.open(filepath.Dir(o.Path), salvage); err != nil {
		return nil, errors.Join(err, s.abandon())
	}
	return s, nil
}

func (s *journaledStore) open(dir string, salvage bool) error {
	held, err := s.behind(dir)
	if err != nil && !(salvage && errors.Is(err, errJournal)) {
		return err
	}
	if len(held) > 0 {
		if err := s.pagedStore.StoreLogs(held); err != nil {
			return err
		}
	}
	last, err := s.pagedStore.LastIndex()
	if err != nil {
		return err
	}
	s.next = last + 1
	s.committed.Store(min(s.committed.Load(), last))
	if s.journal, err = openJournal(filepath.Join(dir, journalFiles[0])); err != nil {
		return err
	}
	if s.other, err = openJournal(filepath.Join(dir, journalFiles[1])); err != nil {
		return err
	}
	if committed := s.committed.Load(); committed > 0 { // the journals said so
		if err := s.journal.append(nil, committed); err != nil {
			return err
		}
	}
	if err := fileops.SyncDir(dir); err != nil {
		return err
	}
	return s.markJournal() // from here on a journal that is not there is a loss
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
	held, committed, err := readJournals(dir)
	if !p.journaled {
		if len(held) > 0 {
			err = fmt.Errorf("%w: it holds entries %d to %d of a %s that is missing", errJournal, held[0].Index, held[len(held)-1].Index, logFile)
			return nil, err
		}
		return nil, nil // there are none yet
	}
	p.committed.Store(max(p.committed.Load(), committed))
	return slices.DeleteFunc(held, func(e *raft.Log) bool { return e.Index <= last }), err
}

// write runs what changes the files, until that fails once.
func (s *journaledStore) write(change func() error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if s.broken == nil {
		s.broken = fileops.Guard(change)
	}
	return s.broken
}

// StoreLogs appends entries and returns once they are on the disk.
func (s *journaledStore) StoreLogs(entries []*raft.Log) error {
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

func (s *journaledStore) store(entries []*raft.Log, journaled bool) error {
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
	return s.journal.append(entries, s.committed.Load())
}

// turn lets the other journal take what comes, and begins to move what this one
// holds.
func (s *journaledStore) turn() error {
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

func (s *journaledStore) swap() (full *journal, held []*raft.Log) {
	s.journal, s.other = s.other, s.journal
	return s.other, s.recent.journaled()
}

// moved waits for the move under way.
func (s *journaledStore) moved() error {
	if s.moving == nil {
		return nil
	}
	err := <-s.moving
	s.moving = nil
	return err
}

// move writes entries to raft.db and clears a journal, which held entries up to last.
func (s *journaledStore) move(j *journal, entries []*raft.Log, last uint64) error {
	if len(entries) > 0 {
		if err := s.pagedStore.StoreLogs(entries); err != nil {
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
func (s *journaledStore) settle(entries []*raft.Log) error {
	if err := s.moved(); err != nil {
		return err
	}
	if _, last := s.recent.journaledSpan(); last > 0 {
		return s.move(s.journal, append(s.recent.journaled(), entries...), last)
	}
	if len(entries) > 0 {
		return s.pagedStore.StoreLogs(entries)
	}
	return nil
}

// DeleteRange removes the entries lo to hi, a prefix or a suffix.
func (s *journaledStore) DeleteRange(lo, hi uint64) error {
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
		if err := s.pagedStore.DeleteRange(lo, hi); err != nil {
			return err
		}
		s.recent.cut(lo, hi)
		if hi+1 >= s.next {
			s.next = lo
			s.committed.Store(min(s.committed.Load(), lo-1))
		}
		return nil
	})
}

// GetLog reads an entry.
func (s *journaledStore) GetLog(index uint64, entry *raft.Log) error {
	if s.recent.get(index, entry) {
		return nil
	}
	return fileops.Guard(func() error { return s.pagedStore.GetLog(index, entry) })
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (s *journaledStore) FirstIndex() (uint64, error) {
	held, _ := s.recent.journaledSpan() // first: it may be moved meanwhile
	first, err := s.pagedStore.FirstIndex()
	if err == nil && first == 0 {
		first = held
	}
	return first, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (s *journaledStore) LastIndex() (uint64, error) {
	if _, last := s.recent.journaledSpan(); last > 0 {
		return last, nil
	}
	return s.pagedStore.LastIndex()
}

// Close leaves empty journals, which programs of the first version read too.
func (s *journaledStore) Close() error {
	return errors.Join(s.write(func() error {
		if err := s.settle(nil); err != nil {
			return err // the journals hold what raft.db does not
		}
		return errors.Join(s.journal.clear(journalMagic1), s.other.clear(journalMagic1))
	}), s.abandon())
}

// abandon closes the files as they are.
func (s *journaledStore) abandon() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.moved()
	for _, j := range []*journal{s.journal, s.other} {
		if j != nil {
			err = errors.Join(err, j.file.Close())
		}
	}
	return errors.Join(err, s.pagedStore.Close())
}
