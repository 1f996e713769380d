package storage

import (
	"cmp"
	"errors"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// errMarkReplaced means that a concurrent flush overwrote a mark during a read.
var errMarkReplaced = errors.New("a flush changed the mark while it was being read")

// markReader reads marks as of one applied index, first from the heads and then from the file.
type markReader struct {
	list []Mark // one for each key

	// The marks that readHeads has left to readFile, and the state that it has seen.
	stored         []marks.Read
	maybeArchived  []*Mark
	index          uint64
	archiveVersion uint64
}

// readHeads finds the hashes of the resident marks, and the values that are not flushed yet. DB.mu is held.
func (r *markReader) readHeads(ms *memoryState, keys []MarkKey) {
	r.index = ms.appliedState.index
	r.archiveVersion = ms.catalogue.archiveVersion

	for i, key := range keys {
		hash, markVersion := ms.marks.Find(key, ms.markExpiryClockMs())
		m := &r.list[i]
		m.Key, m.Before = key, hash
		if hash == 0 {
			if r.archiveVersion > 0 && layout.IsKey(key) && !ms.hasUnflushedMark(key) {
				r.maybeArchived = append(r.maybeArchived, m)
			}
			continue
		}

		if m.Value = ms.currentHead.changedMarks.Value(key); m.Value == nil && ms.frozenHead != nil {
			m.Value = ms.frozenHead.changedMarks.Value(key)
		}
		if m.Value == nil {
			r.stored = append(r.stored, marks.Read{Key: key, Version: markVersion, Into: &m.Value})
		}
	}
}

// readFile reads the remaining values. It returns errMarkReplaced if the file may have later ones.
func (r *markReader) readFile(tx *bbolt.Tx) error {
	var err error
	if len(r.stored) > 0 {
		err = marks.ReadValues(tx, r.stored, damagedRecord)
	}
	if err == nil && len(r.maybeArchived) == 0 {
		return nil
	}

	s, stateErr := readState(tx)
	if stateErr != nil || s.index > r.index || s.archive.version != r.archiveVersion {
		return cmp.Or(stateErr, errMarkReplaced)
	}
	return cmp.Or(err, readArchivedLayouts(tx, r.maybeArchived))
}

func readArchivedLayouts(tx *bbolt.Tx, list []*Mark) error {
	a := newArchive(&rows.Reader{Tx: tx})
	for _, mark := range list {
		m, err := findArchivedLayout(a, mark.Key)
		if err != nil {
			return err
		}

		if m != nil {
			mark.Value = m.archived.Layout.Value
			mark.Before = marks.Hash(mark.Value)
		}
	}
	return nil
}

// listStreamKeys implements DB.MarkKeys.
func (sm *stateMachine) listStreamKeys() []MarkKey {
	keys := make([]MarkKey, 0, sm.marks.StreamCount())
	for _, m := range sm.marks.Unexpired(sm.markExpiryClockMs()) {
		if IsStreamKey(m.Key) {
			keys = append(keys, m.Key)
		}
	}
	return keys
}
