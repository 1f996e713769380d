package spool

import (
	"errors"
	"fmt"
	"iter"

	bolt "go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
)

// closingStore is the record.Store where fileops.PinsOpenFiles holds. It closes the spool file to replace, rename or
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

// Sync implements record.Store.
func (s *closingStore) Sync() error {
	if err := s.openAndLock(); err != nil { // Rewrite has closed the file
		return err
	}
	return s.spoolFile.Sync()
}

// Mark implements record.Store.
func (s *closingStore) Mark(m *record.Mark) error {
	_ = s.spoolFile.Close() // a marked file gets no commits
	return s.spoolFile.Mark(m)
}

// Clear implements record.Store.
func (s *closingStore) Clear() error {
	_ = s.spoolFile.Close() // its content is about to be discarded
	if err := s.openAndLock(); err != nil {
		return err
	}
	if err := errors.Join(s.truncate(), s.spoolFile.Close()); err != nil {
		return err
	}
	return s.restoreName()
}

// Close implements record.Store.
func (s *closingStore) Close() error { return errors.Join(s.spoolFile.Close(), s.lock.Close()) }
