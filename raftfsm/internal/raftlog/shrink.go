package raftlog

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

const (
	// tempLogCopyName is the temporary name of the smaller copy that Shrink and Compact write to
	// replace raft.db. Open removes a copy that a crash left behind.
	tempLogCopyName = FileName + ".compact"

	// shrinkTxBytes is how many bytes of entries Shrink writes in one transaction. A larger value
	// needs more memory and fewer fdatasyncs.
	shrinkTxBytes = 4 << 20
)

// FreeBytes returns how much of raft.db is unused.
func (s *Store) FreeBytes() int64 {
	s.fileMu.RLock()
	defer s.fileMu.RUnlock()
	stats := s.db.Stats()
	return int64(stats.FreePageN+stats.PendingPageN) * pageSize
}

// Shrink replaces raft.db with a copy that has no free pages, while the log is in use. It blocks
// appends only briefly, to copy the newest entries. If entries are deleted meanwhile, Shrink gives
// up and returns false. Calls must not overlap with each other or with Close.
//
// A crash at any moment loses nothing. When the copy is renamed to raft.db, both files hold the
// same entries, term and vote, and the journals are valid for both.
func (s *Store) Shrink(ctx context.Context) (shrunk bool, err error) {
	if fileops.PinsOpenFiles {
		return false, fileops.ErrPinned
	}
	if err := removeTempLogCopy(s.dir); err != nil {
		return false, err
	}
	s.writeMu.Lock()
	deletions := s.deleteRangeCount
	s.writeMu.Unlock()
	spare, err := openPaddedBoltStore(boltOptions(filepath.Join(s.dir, tempLogCopyName), s.options))
	if err != nil {
		return false, errors.Join(err, removeTempLogCopy(s.dir))
	}
	spare.keysPerEntry = s.db.keysPerEntry
	// Once the copy has replaced raft.db, spare refers to the old file. Closing the old file frees
	// its disk blocks, which is slow, so close it only after the locks are released.
	defer func() { err = errors.Join(err, spare.Close(), removeTempLogCopy(s.dir)) }()
	err = fileops.Guard(func() error {
		for range 2 { // the second pass copies the entries appended during the first
			if err := s.db.copyTo(ctx, spare); err != nil {
				return err
			}
		}
		s.writeMu.Lock()
		defer s.writeMu.Unlock()
		if s.writeErr == nil {
			s.writeErr = s.awaitJournalDrain()
		}
		if s.writeErr != nil || s.deleteRangeCount != deletions {
			return s.writeErr
		}
		if err := s.db.copyTo(ctx, spare); err != nil {
			return err
		}
		err := s.swapInShrunkFile(spare)
		shrunk = err == nil
		return err
	})
	return shrunk, err
}

// swapInShrunkFile replaces raft.db with spare, the smaller copy. It first copies the term and the
// vote from the stable store. The caller holds writeMu.
func (s *Store) swapInShrunkFile(spare *paddedBoltStore) error {
	s.stableStoreMu.Lock()
	defer s.stableStoreMu.Unlock()
	for key := range s.stableStoreKeys {
		value, err := s.db.Get([]byte(key))
		if errors.Is(err, raftboltdb.ErrKeyNotFound) {
			continue // the only attempt to write this key failed, so there is no value to copy
		}
		if err == nil {
			err = spare.Set([]byte(key), value)
		}
		if err != nil {
			return err
		}
	}
	if err := os.Rename(filepath.Join(s.dir, tempLogCopyName), filepath.Join(s.dir, FileName)); err != nil {
		return err
	}
	s.fileMu.Lock()
	s.db.BoltStore, spare.BoltStore = spare.BoltStore, s.db.BoltStore
	s.fileMu.Unlock()
	// Fail all later writes if the sync fails. A crash could otherwise undo the rename and lose
	// them.
	s.writeErr = fileops.SyncDir(s.dir)
	s.stableStoreErr = s.writeErr
	return s.writeErr
}

// copyTo appends the entries that the destination does not have yet, from its last index on.
func (p *paddedBoltStore) copyTo(ctx context.Context, into *paddedBoltStore) error {
	first, firstErr := p.FirstIndex()
	last, lastErr := p.LastIndex()
	copied, copiedErr := into.LastIndex()
	if err := errors.Join(firstErr, lastErr, copiedErr); err != nil {
		return err
	}
	for index := max(first, copied+1); index <= last; {
		if err := ctx.Err(); err != nil {
			return err
		}
		var batch []*raft.Log
		for size := 0; size < shrinkTxBytes && index <= last; index++ {
			entry := new(raft.Log)
			switch err := p.GetLog(index, entry); {
			case err == nil:
				batch, size = append(batch, entry), size+len(entry.Data)
			case !errors.Is(err, raft.ErrLogNotFound): // a snapshot may have left a gap
				return err
			}
		}
		into.commitIndex.Store(p.commitIndex.Load())
		if err := into.StoreLogs(batch); err != nil {
			return err
		}
	}
	return nil
}

func removeTempLogCopy(dir string) error {
	if err := os.Remove(filepath.Join(dir, tempLogCopyName)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// stableBucket is the bbolt bucket of raft-boltdb's stable store. raft-boltdb has no method to list
// its keys.
var stableBucket = []byte("conf")

// readStableStoreKeys returns the keys of the stable store in a file that is not open.
func readStableStoreKeys(path string) (map[string]struct{}, error) {
	keys := map[string]struct{}{string(strideKey): {}}
	if info, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() == 0 {
		return keys, nil
	}
	return keys, fileops.Guard(func() error {
		var readOnly fileops.ReadOnlyBolt
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: time.Second, OpenFile: readOnly.OpenFile})
		if err != nil {
			return err
		}
		return errors.Join(db.View(func(tx *bbolt.Tx) error {
			bucket := tx.Bucket(stableBucket)
			if bucket == nil {
				return nil
			}
			return bucket.ForEach(func(key, _ []byte) error {
				keys[string(key)] = struct{}{}
				return nil
			})
		}), readOnly.Close(db))
	})
}
