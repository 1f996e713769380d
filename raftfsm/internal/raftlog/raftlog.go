// Package raftlog stores the Raft log, the current term and the vote of one member.
//
// The log lives in raft.db, a raft-boltdb file. A bbolt commit costs two fdatasyncs and rewrites
// tree pages however small the entry is, so small appends go to a write-ahead journal instead, at
// one fdatasync each. When the journal is full, a second journal takes over while the first is
// drained: its entries are written to raft.db in one transaction, and it is reset. Large
// appends go straight to raft.db, together with the entries in the journals, because writing a
// large entry twice would cost more than the extra fdatasync.
//
// Invariants:
//
//   - An append is durable, in a journal or in raft.db, before it returns.
//   - A journal is reset only after raft.db has its entries. A crash in between
//     leaves duplicates, which Open skips.
//   - The entries in the journals are the end of the log and have no gaps. They are also
//     cached in memory, so a journal is read only when the log is opened.
//   - After a failed append or truncation the content of the files is unknown, so all later
//     appends and truncations fail.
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

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage"
)

// Store implements raft.LogStore and raft.StableStore. It is safe for concurrent use.
//
// The lock order is writeMu, stableStoreMu, fileMu.
type Store struct {
	dir     string
	options Options
	db      *paddedBoltStore
	cache   tailCache

	// fileMu guards the bbolt handle in db. Shrink replaces the handle while holding writeMu,
	// stableStoreMu and fileMu, so holding any one of the three is enough to use it.
	fileMu sync.RWMutex

	stableStoreMu   sync.Mutex // serialises writes to the stable store and guards stableStoreKeys and stableStoreErr
	stableStoreKeys map[string]struct{}
	stableStoreErr  error // set if writes to the stable store may no longer be durable

	writeMu       sync.Mutex // serialises writes and guards the fields below; taken before cache.mu
	activeJournal *journal   // journal that receives appends
	spareJournal  *journal   // the other journal, which is empty or being copied to raft.db
	// result of copying the spare journal to raft.db in the background; nil if no copy was started
	drainDone        chan error
	nextIndex        uint64 // index after the last log entry
	deleteRangeCount uint64 // number of calls to DeleteRange, so that Shrink can detect a concurrent deletion
	writeErr         error  // first write error, which all later writes return
}

// largeEntryBytes is the size from which an entry is written straight to raft.db instead of the
// journal. A larger value writes more bytes twice. With a smaller one, ordinary requests of remote write wait for two
// or three fdatasyncs instead of one; see BenchmarkStore_Append.
const largeEntryBytes = 128 << 10

// shouldJournal reports whether an append is small enough for the journal.
func shouldJournal(entries []*raft.Log) bool {
	return maxFrameSize(entries) < journalSize/2 &&
		!slices.ContainsFunc(entries, func(e *raft.Log) bool { return len(e.Data) >= largeEntryBytes })
}

// FileName is the name of the bbolt file in the log's directory.
const FileName = "raft.db"

// Options configure Open.
type Options struct {
	// AcceptDamage keeps the readable entries at the start of a corrupt journal file, and discards
	// the entries after them.
	AcceptDamage bool

	// OpenFile opens the files for writing. Nil is os.OpenFile. Tests inject faults here.
	OpenFile func(name string, flag int, perm os.FileMode) (*os.File, error)
}

// Open opens or creates the log in dir, and moves the entries of its write-ahead journals to
// raft.db. It returns an error that wraps ErrDamagedJournal if a journal is corrupt or missing.
func Open(dir string, o Options) (*Store, error) {
	if o.OpenFile == nil {
		o.OpenFile = os.OpenFile
	}
	if err := CheckPages(dir); err != nil {
		return nil, err
	}
	if err := removeTempLogCopy(dir); err != nil {
		return nil, err
	}
	path := filepath.Join(dir, FileName)
	keys, err := readStableStoreKeys(path)
	if err != nil {
		return nil, err
	}
	db, err := openPaddedBoltStore(boltOptions(path, o))
	if err != nil {
		return nil, err
	}
	s := &Store{dir: dir, options: o, db: db, stableStoreKeys: keys}
	if err := s.openJournals(dir, o); err != nil {
		return nil, errors.Join(err, s.Abandon())
	}
	return s, nil
}

func boltOptions(path string, o Options) raftboltdb.Options {
	return raftboltdb.Options{
		Path: path,
		BoltOptions: &bbolt.Options{
			// The log is small and commits often: writing the free list on every
			// commit costs more than rebuilding it once at startup.
			NoFreelistSync: true,
			FreelistType:   bbolt.FreelistMapType,
			PageSize:       pageSize,
			// bbolt waits this long for the file lock. Callers lock the state file first, so no
			// other process should hold the lock.
			Timeout:  time.Second,
			OpenFile: o.OpenFile,
		},
		MsgpackUseNewTimeFormat: true,
		NoSync:                  fileops.SkipsSyncs,
	}
}

// CheckPages checks the page structure of raft.db in dir. Open runs the same check. CheckPages
// returns a *storage.DamagedError for a corrupt file, and nil for a missing or empty file.
func CheckPages(dir string) error {
	if path := filepath.Join(dir, FileName); fileops.Size(path) > 0 {
		return storage.CheckPages(path)
	}
	return nil
}

func (s *Store) openJournals(dir string, o Options) error {
	journalEntries, err := s.db.recoverJournals(dir)
	if err != nil && !(o.AcceptDamage && errors.Is(err, ErrDamagedJournal)) {
		return err
	}
	if len(journalEntries) > 0 {
		if err := s.db.StoreLogs(journalEntries); err != nil {
			return err
		}
	}
	last, err := s.db.LastIndex()
	if err != nil {
		return err
	}
	s.nextIndex = last + 1
	s.db.commitIndex.Store(min(s.db.commitIndex.Load(), last))
	if s.activeJournal, err = openJournal(filepath.Join(dir, journalFiles[0]), o); err != nil {
		return err
	}
	if s.spareJournal, err = openJournal(filepath.Join(dir, journalFiles[1]), o); err != nil {
		return err
	}
	// store the commit index again, because resetting the journals erased it
	if committed := s.db.commitIndex.Load(); committed > 0 {
		if err := s.activeJournal.append(nil, committed); err != nil {
			return err
		}
	}
	if err := fileops.SyncDir(dir); err != nil {
		return err
	}
	return s.db.persistHasJournalsFlag() // once this flag is stored, Open treats a missing journal file as data loss
}

// recoverJournals restores the commit index, and returns the entries of the journal files that
// raft.db lacks. An entry is in both places if the process died after copying a journal to raft.db,
// but before resetting the journal.
func (p *paddedBoltStore) recoverJournals(dir string) ([]*raft.Log, error) {
	last, err := p.LastIndex()
	if err != nil {
		return nil, err
	}
	if err := p.readCommitIndex(); err != nil {
		return nil, err
	}
	pending, committed, err := ReadJournals(dir)
	if !p.hasJournals {
		if len(pending) > 0 {
			err = fmt.Errorf("%w: the journal holds entries %d to %d, but %s is missing", ErrDamagedJournal, pending[0].Index, pending[len(pending)-1].Index, FileName)
			return nil, err
		}
		return nil, nil // this log has no journals yet
	}
	p.commitIndex.Store(max(p.commitIndex.Load(), committed))
	return slices.DeleteFunc(pending, func(e *raft.Log) bool { return e.Index <= last }), err
}

// withWriteLock runs change under the write lock, unless an earlier write has failed.
func (s *Store) withWriteLock(change func() error) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	if s.writeErr == nil {
		s.writeErr = fileops.Guard(change)
	}
	return s.writeErr
}

// StoreLog appends a single entry; see StoreLogs.
func (s *Store) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

// StoreLogs appends entries and returns once they are durable.
func (s *Store) StoreLogs(entries []*raft.Log) error {
	if len(entries) == 0 {
		return nil
	}
	return s.appendEntries(entries, shouldJournal(entries))
}

func (s *Store) appendEntries(entries []*raft.Log, journaled bool) error {
	return s.withWriteLock(func() error {
		if err := s.storeEntries(entries, journaled); err != nil {
			return err
		}
		s.cache.add(entries, journaled)
		s.nextIndex = entries[len(entries)-1].Index + 1
		return nil
	})
}

func (s *Store) storeEntries(entries []*raft.Log, journaled bool) error {
	// A background copy of journal entries to raft.db has finished, so check its result.
	if len(s.drainDone) > 0 {
		if err := s.awaitJournalDrain(); err != nil {
			return err
		}
	}
	// a snapshot install left a gap in the log, which a journal must not contain
	if entries[0].Index != s.nextIndex {
		if err := s.storeInBolt(nil); err != nil {
			return err
		}
	}
	if !journaled {
		return s.storeInBolt(entries)
	}
	if !s.activeJournal.hasCapacity(maxFrameSize(entries)) {
		if err := s.rotateJournal(); err != nil {
			return err
		}
	}
	return s.activeJournal.append(entries, s.db.commitIndex.Load())
}

// rotateJournal switches appends to the spare journal, and moves the entries of the full journal to
// raft.db in the background.
func (s *Store) rotateJournal() error {
	if err := s.awaitJournalDrain(); err != nil {
		return err
	}
	full, pending := s.swapJournals()
	done := make(chan error, 1)
	s.drainDone = done
	go func() { // awaitJournalDrain receives this goroutine's result from s.drainDone
		done <- fileops.Guard(func() error { return s.drainJournal(full, pending, pending[len(pending)-1].Index) })
	}()
	return nil
}

func (s *Store) swapJournals() (full *journal, pending []*raft.Log) {
	s.activeJournal, s.spareJournal = s.spareJournal, s.activeJournal
	return s.spareJournal, s.cache.journalOnlyEntries()
}

// awaitJournalDrain waits until the spare journal's entries have been moved to raft.db, and returns
// the error of that move.
func (s *Store) awaitJournalDrain() error {
	if s.drainDone == nil {
		return nil
	}
	err := <-s.drainDone
	s.drainDone = nil
	return err
}

// drainJournal writes the given entries to raft.db and then empties the journal j. The argument
// last is the highest log index in j.
func (s *Store) drainJournal(j *journal, entries []*raft.Log, last uint64) error {
	if len(entries) > 0 {
		if err := s.db.StoreLogs(entries); err != nil {
			return err
		}
	}
	if err := j.reset(journalMagic); err != nil {
		return err
	}
	s.cache.markMovedToBolt(last)
	return nil
}

// storeInBolt appends the given entries directly to raft.db. It first moves all journal entries
// there, to keep the log in order.
func (s *Store) storeInBolt(entries []*raft.Log) error {
	if err := s.awaitJournalDrain(); err != nil {
		return err
	}
	if _, last := s.cache.journalOnlyRange(); last > 0 {
		return s.drainJournal(s.activeJournal, append(s.cache.journalOnlyEntries(), entries...), last)
	}
	if len(entries) > 0 {
		return s.db.StoreLogs(entries)
	}
	return nil
}

// DeleteRange removes the entries lo to hi, a prefix or a suffix.
func (s *Store) DeleteRange(lo, hi uint64) error {
	return s.withWriteLock(func() error {
		s.deleteRangeCount++
		if err := s.awaitJournalDrain(); err != nil {
			return err
		}
		if first, last := s.cache.journalOnlyRange(); last > 0 && hi >= first {
			// The range includes entries that are still in the journal. Empty the journal, and move
			// only its entries outside the range to raft.db.
			//
			// A crash after this step can leave a gap in the log, if the range is a prefix. The gap
			// is harmless, because a snapshot already covers a deleted prefix.
			left := slices.DeleteFunc(s.cache.journalOnlyEntries(), func(e *raft.Log) bool { return e.Index >= lo && e.Index <= hi })
			if err := s.drainJournal(s.activeJournal, left, last); err != nil {
				return err
			}
		}
		if err := s.db.DeleteRange(lo, hi); err != nil {
			return err
		}
		s.cache.deleteRange(lo, hi)
		if hi+1 >= s.nextIndex {
			s.nextIndex = lo
			s.db.commitIndex.Store(min(s.db.commitIndex.Load(), lo-1))
		}
		return nil
	})
}

// WipeJournals moves the entries of both journals to raft.db, and overwrites the journals with zeros. A reset alone
// leaves the bytes of their old entries. Appends wait meanwhile.
func (s *Store) WipeJournals() error {
	return s.withWriteLock(func() error {
		if err := s.storeInBolt(nil); err != nil {
			return err
		}
		if err := errors.Join(s.activeJournal.wipe(), s.spareJournal.wipe()); err != nil {
			return err
		}
		return s.activeJournal.append(nil, s.db.commitIndex.Load()) // the wipe has erased the commit index
	})
}

// GetLog reads an entry.
func (s *Store) GetLog(index uint64, entry *raft.Log) error {
	if s.cache.get(index, entry) {
		return nil
	}
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	return fileops.Guard(func() error { return s.db.GetLog(index, entry) })
}

// FirstIndex returns the first index of the log, 0 for an empty one.
func (s *Store) FirstIndex() (uint64, error) {
	// Check the journal before raft.db. Entries move from the journal to raft.db at any time, so
	// the opposite order could miss them.
	pending, _ := s.cache.journalOnlyRange()
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	first, err := s.db.FirstIndex()
	if err == nil && first == 0 {
		first = pending
	}
	return first, err
}

// LastIndex returns the last index of the log, 0 for an empty one.
func (s *Store) LastIndex() (uint64, error) {
	if _, last := s.cache.journalOnlyRange(); last > 0 {
		return last, nil
	}
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	return s.db.LastIndex()
}

// Committed returns the highest index known to be committed. After a restart it is a
// lower bound, because the index is only persisted along with appends.
func (s *Store) Committed() uint64 { return s.db.commitIndex.Load() }

// AdvanceCommitted raises the commit index to at least index. Calls must not overlap.
func (s *Store) AdvanceCommitted(index uint64) { s.db.commitIndex.Store(max(s.Committed(), index)) }

// Get implements raft.StableStore. A missing key is raftboltdb.ErrKeyNotFound.
func (s *Store) Get(key []byte) ([]byte, error) {
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	return s.db.Get(key)
}

// GetUint64 implements raft.StableStore. A missing key is raftboltdb.ErrKeyNotFound.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	return s.db.GetUint64(key)
}

// Set implements raft.StableStore. It returns once the value is durable.
func (s *Store) Set(key, value []byte) error {
	return s.writeToStableStore(key, func() error { return s.db.Set(key, value) })
}

// SetUint64 implements raft.StableStore. It returns once the value is durable.
func (s *Store) SetUint64(key []byte, value uint64) error {
	return s.writeToStableStore(key, func() error { return s.db.SetUint64(key, value) })
}

func (s *Store) writeToStableStore(key []byte, set func() error) error {
	s.stableStoreMu.Lock()
	defer s.stableStoreMu.Unlock()
	if s.stableStoreErr != nil {
		return s.stableStoreErr
	}
	s.stableStoreKeys[string(key)] = struct{}{}
	return fileops.Guard(set)
}

// Close moves the entries of the journals to raft.db and closes the files. It resets the journals
// to their oldest file format, so that an offline command leaves a log that the release which wrote it can open.
func (s *Store) Close() error {
	return errors.Join(s.withWriteLock(func() error {
		if err := s.storeInBolt(nil); err != nil {
			return err // keep the journals: raft.db lacks their entries
		}
		return errors.Join(s.activeJournal.reset(journalMagic1), s.spareJournal.reset(journalMagic1))
	}), s.Abandon())
}

// Abandon closes the files without moving the entries of the journals to raft.db, as a crash would.
func (s *Store) Abandon() error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	err := s.awaitJournalDrain()
	for _, j := range []*journal{s.activeJournal, s.spareJournal} {
		if j != nil {
			err = errors.Join(err, j.file.Close())
		}
	}
	return errors.Join(err, s.db.Close())
}
