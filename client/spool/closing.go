package spool

import (
	"errors"
	"fmt"
	"iter"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// closingStore is the record.Store where fileops.PinsOpenFiles holds. It closes the spool file to replace or
// truncate it. That releases the lock of the file, so the store locks a second one.
type closingStore struct {
	spoolFile
	lock spoolFile // only locked, never written
}

// Load implements record.Store.
func (s *closingStore) Load(add func(record.Record)) (corruption []error, err error) {
	if err := s.lock.openAndLock(); err != nil {
		return nil, err
	}
	return s.spoolFile.Load(add)
}

// Rewrite implements record.Store.
func (s *closingStore) Rewrite(all iter.Seq[record.Record]) (changed bool, err error) {
	_ = s.spoolFile.Close() // the old file gets no more commits, and may be corrupt
	if changed, err = s.spoolFile.Rewrite(all); err != nil {
		return changed, err
	}

	s.db, err = bolt.Open(s.path(FileName), 0o600, &bolt.Options{Timeout: lockTimeout, FreelistType: bolt.FreelistMapType})
	if err != nil {
		return true, wrapError(fmt.Errorf("open %s: %w", s.path(FileName), err))
	}
	return true, nil
}

// Clear implements record.Store.
func (s *closingStore) Clear() (changed bool, err error) {
	_ = s.spoolFile.Close() // its content is about to be discarded
	if err := s.openAndLock(); err != nil {
		return false, err
	}
	return s.spoolFile.Clear()
}

// Close implements record.Store.
func (s *closingStore) Close() error { return errors.Join(s.spoolFile.Close(), s.lock.Close()) }
