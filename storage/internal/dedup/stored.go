package dedup

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The file stores the deduplication table in numbered rows of up to producersPerRow producers,
// encoded by Table.Append. A row may be empty. The record under producerRowsKey holds the
// number of rows as a uvarint.
//
// A new producer goes into the first row that is not full. Producers that started together
// therefore share rows and pages. The rows of replaced pods are not rewritten until their producers
// expire.

// producersPerRow gives rows of about 1.5 KiB. A larger value rewrites more unchanged producers; a
// smaller one needs more bbolt calls per flush.
const producersPerRow = 16

var producerRowsKey = []byte("rows")

// Stored is the deduplication table as of the last flush, with the assignment of producers
// to rows. Storing the table that Apply uses would lose data: after a crash, the replay would skip
// the unflushed batches as duplicates.
type Stored struct {
	table           *Table
	rows            [][]ProducerID
	rowByProducer   map[ProducerID]uint32
	firstNonFullRow int             // all rows before this one are full
	dirtyRows       map[uint32]bool // numbers of the rows that the next write must store
	storedRowCount  int             // value of the file's row count record, or -1 if that record is not written yet
}

// NewStored takes over a table that is not in the file yet.
func NewStored(table *Table) *Stored {
	t := &Stored{table: table, rowByProducer: make(map[ProducerID]uint32), dirtyRows: make(map[uint32]bool), storedRowCount: -1}
	// Sorting by last activity keeps active producers together, so that flushes rewrite fewer rows.
	for _, id := range slices.SortedFunc(maps.Keys(table.producers), func(a, b ProducerID) int {
		return cmp.Or(cmp.Compare(table.producers[a].lastBatchClockMs, table.producers[b].lastBatchClockMs), bytes.Compare(a[:], b[:]))
	}) {
		t.markDirty(id)
	}
	return t
}

// CloneTable returns a copy of the table.
func (t *Stored) CloneTable() *Table { return t.table.Clone() }

// RowCount returns the number of rows, without the record that holds this number.
func (t *Stored) RowCount() int { return len(t.rows) }

// Replay repeats changes of the live table, and removes the producers that have expired at clockMs.
func (t *Stored) Replay(changes []Change, clockMs int64) {
	for _, c := range changes {
		if c.seq == 0 {
			t.table.dropExpired(c.expiryClockMs, t.removeFromRow)
			continue
		}
		t.table.record(c)
		t.markDirty(c.producerID)
	}
	t.table.dropExpired(clockMs, t.removeFromRow)
}

// markDirty marks the row of a producer for writing, first assigning a row if needed.
func (t *Stored) markDirty(id ProducerID) {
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

func (t *Stored) removeFromRow(id ProducerID) {
	row := t.rowByProducer[id]
	t.rows[row] = slices.DeleteFunc(t.rows[row], func(o ProducerID) bool { return o == id })
	t.firstNonFullRow, t.dirtyRows[row] = min(t.firstNonFullRow, int(row)), true
	delete(t.rowByProducer, id)
}

// Write stores the rows that have changed.
func (t *Stored) Write(w *rows.Writer) {
	var scratch []byte
	for _, row := range slices.Sorted(maps.Keys(t.dirtyRows)) {
		scratch = t.table.appendByID(scratch[:0], t.rows[row])
		w.Put(rows.TableProducers, rows.NumberKey(nil, row), append(make([]byte, 0, len(scratch)+4), scratch...))
	}
	clear(t.dirtyRows)
	if t.storedRowCount != len(t.rows) {
		t.storedRowCount = len(t.rows)
		w.Put(rows.TableProducers, producerRowsKey, binary.AppendUvarint(nil, uint64(t.storedRowCount)))
	}
}

// Load reads the table from the file. read returns the payload of a record that must exist, and
// damaged builds the error for a record that cannot be decoded.
func Load(read func(key []byte) ([]byte, error), damaged func(key string, err error) error) (*Stored, error) {
	b, err := read(producerRowsKey)
	if err != nil {
		return nil, err
	}
	r, t := binread.Reader{Rest: b}, NewStored(NewTable())
	t.storedRowCount = int(r.Number("rows", math.MaxInt32))
	if r.Done() != nil {
		return nil, damaged(string(producerRowsKey), r.Err)
	}
	for row := range uint32(t.storedRowCount) {
		b, err := read(rows.NumberKey(nil, row))
		if err != nil {
			return nil, err
		}
		if err := t.addRow(b); err != nil {
			return nil, damaged(fmt.Sprintf("row %d", row), err)
		}
	}
	return t, nil
}

// ReadRemains returns the producers in the readable values of a damaged file, and whether no row is
// missing. It returns no producers if the rows contradict each other.
func ReadRemains(values iter.Seq2[[]byte, []byte]) (_ *Table, isComplete bool) {
	t := NewStored(NewTable())
	var rowCount []byte
	for key, value := range values {
		payload, err := rows.VerifyChecksum(rows.TableProducers, key, value)
		if bytes.Equal(key, producerRowsKey) {
			rowCount = payload
		} else if err != nil || t.addRow(payload) != nil {
			return NewTable(), false
		}
	}
	return t.table, bytes.Equal(rowCount, binary.AppendUvarint(nil, uint64(len(t.rows))))
}

func (t *Stored) addRow(encoded []byte) error {
	some, err := Parse(encoded)
	if err != nil {
		return err
	}
	ids := make([]ProducerID, 0, len(some.producers))
	for id, p := range some.producers {
		if t.table.HasProducer(id) {
			return errors.New("a producer is stored in two rows")
		}
		t.table.put(id, p)
		t.rowByProducer[id], ids = uint32(len(t.rows)), append(ids, id)
	}
	t.rows = append(t.rows, ids)
	return nil
}
