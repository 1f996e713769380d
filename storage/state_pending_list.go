package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The pending list holds acknowledged samples that no checkpoint reflects yet, so that the next leader can continue
// with them. A base describes all of them, and may take several records. The records after it describe changes.
// Package pending defines their content.

// PendingRecord is a record of the pending list.
type PendingRecord struct {
	// BeginsBase and EndsBase mark the first and last record of a base. A base replaces the list when it ends.
	BeginsBase, EndsBase bool
	Data                 []byte
}

const (
	flagBeginsBase = 1 << iota
	flagEndsBase
)

// Append writes
//
//	u8 flags: 1 begins a base, 2 ends a base . data, to the end
func (r PendingRecord) Append(b []byte) []byte {
	flags := byte(0)
	if r.BeginsBase {
		flags |= flagBeginsBase
	}
	if r.EndsBase {
		flags |= flagEndsBase
	}
	return append(append(b, flags), r.Data...)
}

// ParsePendingRecord is the inverse of PendingRecord.Append. The result aliases b.
func ParsePendingRecord(b []byte) (PendingRecord, error) {
	if len(b) == 0 || b[0] > flagBeginsBase|flagEndsBase {
		return PendingRecord{}, errors.New("pending record has invalid flags")
	}
	return PendingRecord{BeginsBase: b[0]&flagBeginsBase != 0, EndsBase: b[0]&flagEndsBase != 0, Data: b[1:]}, nil
}

// pendingRow is a record and the index of its log entry, which is its key in the table, as a big-endian uint64.
type pendingRow struct {
	index uint64
	PendingRecord
}

func (r pendingRow) key() []byte { return binary.BigEndian.AppendUint64(nil, r.index) }

// pendingList is in log order. Copies of the state share its elements, so these are never overwritten.
type pendingList []pendingRow

// finishedLen returns the length of the list without a base that has not ended.
func (l pendingList) finishedLen() int {
	for i, row := range slices.Backward(l) {
		if row.EndsBase {
			break
		}
		if row.BeginsBase {
			return i
		}
	}
	return len(l)
}

// with returns the list after a further record.
func (l pendingList) with(row pendingRow) pendingList {
	if row.BeginsBase {
		l = slices.Clip(l[:l.finishedLen()]) // an earlier leader may not have finished its base
	}
	if !row.EndsBase {
		return append(l, row)
	}

	if row.BeginsBase && len(row.Data) == 0 {
		return nil
	}
	return slices.Concat(l[l.finishedLen():], pendingList{row})
}

// applyPendingRecord applies an entry of KindPending. A record refers to the earlier ones of its writer, so it
// must not follow those of another term.
func (sm *stateMachine) applyPendingRecord(e *Entry) commandResult {
	if e.WriterTerm != e.Term {
		return commandResult{status: Moved}
	}

	row := pendingRow{e.Index, e.Pending}
	row.Data = bytes.Clone(row.Data)

	s := &sm.appliedState
	s.pendingList = s.pendingList.with(row)
	s.pendingRowCount = uint32(len(s.pendingList))
	sm.currentHead.needsFlush = true
	return commandResult{status: Applied}
}

// write makes the table equal to the list. Most records are replaced before a flush, and never reach the file.
func (l pendingList) write(w *rows.Writer) {
	table := w.Tx.Bucket([]byte(rows.TablePending))
	if len(l) == 0 {
		if table != nil && w.Err == nil {
			w.Err = w.Tx.DeleteBucket([]byte(rows.TablePending))
		}
		return
	}

	// A key that is stored never changes its value, and new keys are the highest.
	unwritten := l
	var obsolete [][]byte
	for key := range rows.All(table) {
		if len(unwritten) > 0 && bytes.Equal(key, unwritten[0].key()) {
			unwritten = unwritten[1:]
		} else {
			obsolete = append(obsolete, bytes.Clone(key))
		}
	}

	for _, key := range slices.Backward(obsolete) { // bbolt deletes faster from the end of a page
		w.Delete(rows.TablePending, key)
	}
	for _, row := range unwritten {
		w.Put(rows.TablePending, row.key(), row.Append(nil))
	}
}

// readPendingList reads the table, and checks that it has the given number of rows.
func readPendingList(tx *bbolt.Tx, rowCount uint32) (list pendingList, _ error) {
	for key, value := range rows.All(tx.Bucket([]byte(rows.TablePending))) {
		row, err := parsePendingRow(key, value)
		if err == nil && len(list) > 0 && row.index <= list[len(list)-1].index {
			err = rows.ErrOrder
		}
		if err != nil {
			return nil, newDamagedError(rows.TablePending, "key "+rows.KeyText(key), err)
		}
		list = append(list, row)
	}
	return list, checkRowCount(rows.TablePending, uint64(len(list)), uint64(rowCount))
}

func parsePendingRow(key, value []byte) (pendingRow, error) {
	payload, err := rows.VerifyChecksum(rows.TablePending, key, value)
	if err != nil {
		return pendingRow{}, err
	}
	if len(key) != 8 {
		return pendingRow{}, fmt.Errorf("key has an invalid length of %d bytes", len(key))
	}

	record, err := ParsePendingRecord(bytes.Clone(payload))
	return pendingRow{binary.BigEndian.Uint64(key), record}, err
}
