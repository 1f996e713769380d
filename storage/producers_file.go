package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The file stores the deduplication table in numbered rows of up to producersPerRow producers,
// encoded by producers.append. A row may be empty. The record under producerRowsKey holds the
// number of rows as a uvarint.
//
// A new producer goes into the first row that is not full. Producers that started together
// therefore share rows and pages. The rows of replaced pods are not rewritten until their producers
// expire.

// producersPerRow gives rows of about 1.5 KiB. A larger value rewrites more unchanged producers; a
// smaller one needs more bbolt calls per flush.
const producersPerRow = 16

var producerRowsKey = []byte("rows")

// storedProducers is the deduplication table as of the last flush, with the assignment of producers
// to rows.
type storedProducers struct {
	producers
	rows            [][]ProducerID
	rowByProducer   map[ProducerID]uint32
	firstNonFullRow int             // all rows before this one are full
	dirtyRows       map[uint32]bool // numbers of the rows that the next write must store
	storedRowCount  int             // value of the file's row count record, or -1 if that record is not written yet
}

func newStoredProducers() *storedProducers {
	return &storedProducers{producers: producers{}, rowByProducer: make(map[ProducerID]uint32), dirtyRows: make(map[uint32]bool), storedRowCount: -1}
}

// markDirty marks the row of a producer for writing, first assigning a row if needed.
func (t *storedProducers) markDirty(id ProducerID) {
	row, ok := t.rowByProducer[id]
	if !ok {
		for t.firstNonFullRow < len(t.rows) && len(t.rows[t.firstNonFullRow]) >= producersPerRow {
			t.firstNonFullRow++
		}
		if t.firstNonFullRow == len(t.rows) {
			t.rows = append(t.rows, make([]ProducerID, 0, producersPerRow))
		}
		row = uint32(t.firstNonFullRow)
		t.rows[row], t.rowByProducer[id] = append(t.rows[row], id), row
	}
	t.dirtyRows[row] = true
}

// dropExpiredFromRows removes the producers that have expired at a log clock.
func (t *storedProducers) dropExpiredFromRows(clockMs int64) {
	for id, p := range t.producers {
		if !p.isExpired(clockMs) {
			continue
		}
		row := t.rowByProducer[id]
		t.rows[row] = slices.DeleteFunc(t.rows[row], func(o ProducerID) bool { return o == id })
		t.firstNonFullRow, t.dirtyRows[row] = min(t.firstNonFullRow, int(row)), true
		delete(t.rowByProducer, id)
		delete(t.producers, id)
	}
}

// write stores the rows that have changed.
func (t *storedProducers) write(w *rows.Writer) {
	var scratch []byte
	for _, row := range slices.Sorted(maps.Keys(t.dirtyRows)) {
		scratch = t.appendByID(scratch[:0], t.rows[row])
		w.Put(rows.TableProducers, rows.NumberKey(nil, row), append(make([]byte, 0, len(scratch)+4), scratch...))
	}
	clear(t.dirtyRows)
	if t.storedRowCount != len(t.rows) {
		t.storedRowCount = len(t.rows)
		w.Put(rows.TableProducers, producerRowsKey, binary.AppendUvarint(nil, uint64(t.storedRowCount)))
	}
}

// writeProducers applies the frozen head's batches to the stored deduplication table, and writes
// the changed rows.
func (f *flusher) writeProducers() {
	if f.isMaintenance {
		return
	}
	t := f.db.fileCache.producers
	for _, s := range f.frozenHead.appliedBatches {
		if s.isExpiryMarker {
			t.dropExpiredFromRows(s.expiryClockMs)
			continue
		}
		t.recordApplied(s)
		t.markDirty(s.producerID)
	}
	t.dropExpiredFromRows(f.frozenHead.stateAtFreeze.expiryClockMs)
	t.write(f.writer)
}

func readProducers(tx *bbolt.Tx) (*storedProducers, error) {
	b, err := readChecksummedValue(tx, rows.TableProducers, producerRowsKey)
	if err != nil {
		return nil, err
	}
	r, t := binread.Reader{Rest: b}, newStoredProducers()
	if t.storedRowCount = int(r.Number("rows", math.MaxInt32)); r.Done() != nil {
		return nil, newDamagedError(rows.TableProducers, string(producerRowsKey), r.Err)
	}
	for row := range uint32(t.storedRowCount) {
		b, err := readChecksummedValue(tx, rows.TableProducers, rows.NumberKey(nil, row))
		if err != nil {
			return nil, err
		}
		if err := t.addRow(b); err != nil {
			return nil, newDamagedError(rows.TableProducers, fmt.Sprintf("row %d", row), err)
		}
	}
	return t, nil
}

func (t *storedProducers) addRow(encoded []byte) error {
	some, err := parseProducers(encoded)
	if err != nil {
		return err
	}
	ids := make([]ProducerID, 0, len(some))
	for id, p := range some {
		if t.producers[id] != nil {
			return errors.New("a producer is stored in two rows")
		}
		t.producers[id], t.rowByProducer[id], ids = p, uint32(len(t.rows)), append(ids, id)
	}
	t.rows = append(t.rows, ids)
	return nil
}

// clone returns a table that shares no memory with t.
func (t producers) clone() producers {
	c := make(producers, len(t))
	for id, p := range t {
		twin := *p
		twin.outOfOrderBatches = slices.Clone(p.outOfOrderBatches)
		c[id] = &twin
	}
	return c
}
