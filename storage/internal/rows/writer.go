package rows

import (
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"
)

// fillPercentOf returns how full a page of a table is left when it splits.
func fillPercentOf(table string) float64 {
	switch {
	case table == TableMarks:
		// They come in no order. With full pages each split leaves a small one, and
		// 100,000 marks take 1.8 times the space (BenchmarkMarked).
		return 0.5
	case InBlocks(table) && table != TableSeries:
		return 1 // they are appended in order, and are most of the file
	}
	return 0.95 // the rest is room for counters to grow
}

// Writer changes the tables of one write transaction. Changes of tables of blocks reach the
// transaction by Flush; its Reader sees them at once.
type Writer struct {
	Reader
	// Err is the first error. Nothing is written after it.
	Err error
	// Damaged makes the error for a damaged block that was to be changed.
	Damaged func(table, key string, err error) error

	buckets map[string]*bbolt.Bucket
	slab    Slab // of the blocks, which bbolt keeps until the transaction ends
	encoder bodyEncoder
}

// NewWriter returns a writer for a transaction.
func NewWriter(tx *bbolt.Tx, damaged func(table, key string, err error) error) *Writer {
	w := &Writer{Damaged: damaged}
	w.Reader = Reader{Tx: tx, writer: w}
	return w
}

// Table returns a table of sealed values, a new one where needed. bbolt does not store the fill
// percentage, so every handle gets it.
func (w *Writer) Table(name string) *bbolt.Bucket {
	if t := w.buckets[name]; t != nil || w.Err != nil {
		return t
	}
	t, err := w.Tx.CreateBucketIfNotExists([]byte(name))
	if err != nil {
		w.fail(name, err)
		return nil
	}
	t.FillPercent = fillPercentOf(name)
	if w.buckets == nil {
		w.buckets = make(map[string]*bbolt.Bucket)
	}
	w.buckets[name] = t
	return t
}

// CreateBlocks creates an empty table of blocks, before its first use.
func (w *Writer) CreateBlocks(name string) {
	if w.Err == nil {
		_, err := w.Tx.CreateBucket([]byte(name))
		w.fail(name, err)
	}
	w.Blocks(name).putFrame(blockFrame{key: lastKey, previous: firstKey, body: emptyBody})
}

// Flush stores the open blocks of all tables, and returns Err.
func (w *Writer) Flush() error {
	for _, name := range slices.Sorted(maps.Keys(w.tables)) {
		w.tables[name].flush()
	}
	return w.Err
}

func (w *Writer) fail(table string, err error) {
	if w.Err == nil && err != nil {
		w.Err = fmt.Errorf("write %s: %w", table, err)
	}
}

// Put seals and stores a payload.
func (w *Writer) Put(table string, key, payload []byte) {
	w.PutSealed(table, key, Seal(table, key, payload))
}

// PutSealed stores a value that carries its checksum. bbolt keeps the value, not
// a copy, until the transaction ends: it must stay as it is, and must not point
// into the file's own mapping, which a growing file may move.
func (w *Writer) PutSealed(table string, key, value []byte) {
	if t := w.Table(table); w.Err == nil {
		w.fail(table, t.Put(key, value))
	}
}

// Value returns a sealed value with its checksum, nil when there is none.
func (w *Writer) Value(table string, key []byte) ([]byte, error) {
	t := w.Table(table)
	if w.Err != nil {
		return nil, w.Err
	}
	return t.Get(key), nil
}

// Get returns the payload of a sealed value, nil when there is none.
func (w *Writer) Get(table string, key []byte) ([]byte, error) {
	value, err := w.Value(table, key)
	if value == nil {
		return nil, err
	}
	return Unseal(table, key, value)
}

// Delete removes a sealed value, if it is there.
func (w *Writer) Delete(table string, key []byte) {
	if t := w.Table(table); w.Err == nil {
		w.fail(table, t.Delete(key))
	}
}
