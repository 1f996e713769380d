package rows

import (
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/window"
)

// fillPercentOf returns how full a page of a table is left when it splits.
func fillPercentOf(table string) float64 {
	switch {
	case table == TableMarks, table == TableLayouts, table == TableArchivedHashes:
		// These arrive in random key order. With full pages, each split would leave a nearly empty
		// one, and 100,000 marks would take 1.8 times the space (BenchmarkMarked).
		return 0.5
	case table == TableMetrics:
		// A record grows with each tier that its metric reaches. That would split every full page in two.
		return 0.8
	case table == TableTotals:
		return 0.6 // likewise, and the records are smaller
	case HoldsSketches(table):
		return 1 // rows are appended in key order, and make up most of the file
	}
	return 0.95 // leave space for counters to grow
}

// Writer modifies the tables of one write transaction. Changes to tables of blocks are buffered
// until Flush, but its Reader sees them immediately.
type Writer struct {
	Reader
	// Err is the first error. Nothing is written after it.
	Err error
	// Damaged builds the error to report when a write finds a corrupt block.
	Damaged func(table, key string, err error) error
	// UseDictionaries allows dictionary compression, which releases before cluster format 7 cannot read.
	UseDictionaries bool

	watchedWidth window.Width // see WatchFleet; 0 without a watcher
	watcher      FleetWatcher

	boltBuckets map[string]*bbolt.Bucket
	slab        Slab // holds encoded blocks, which bbolt references until the transaction ends
	encoder     blockBodyEncoder
}

// NewWriter returns a writer for a transaction.
func NewWriter(tx *bbolt.Tx, damaged func(table, key string, err error) error) *Writer {
	w := &Writer{Damaged: damaged}
	w.Reader = Reader{Tx: tx, writer: w}
	return w
}

// Table returns the bbolt bucket with the given name, and creates it if needed. It also sets the
// bucket's FillPercent, which bbolt does not persist.
func (w *Writer) Table(name string) *bbolt.Bucket {
	if t := w.boltBuckets[name]; t != nil || w.Err != nil {
		return t
	}
	t, err := w.Tx.CreateBucketIfNotExists([]byte(name))
	if err != nil {
		w.setFirstError(name, err)
		return nil
	}
	t.FillPercent = fillPercentOf(name)
	if w.boltBuckets == nil {
		w.boltBuckets = make(map[string]*bbolt.Bucket)
	}
	w.boltBuckets[name] = t
	return t
}

// CreateBlocks creates an empty table of blocks, before its first use.
func (w *Writer) CreateBlocks(name string) {
	if w.Err == nil {
		_, err := w.Tx.CreateBucket([]byte(name))
		w.setFirstError(name, err)
	}
	w.Blocks(name).putEncodedBlock(encodedBlock{key: lastKey, previousBlockKey: firstKey, body: emptyBody})
}

// Flush stores the changed blocks of all tables, and returns Err.
func (w *Writer) Flush() error {
	for _, name := range slices.Sorted(maps.Keys(w.tables)) {
		w.tables[name].evictAllBlocks()
	}
	return w.Err
}

func (w *Writer) setFirstError(table string, err error) {
	if w.Err == nil && err != nil {
		w.Err = fmt.Errorf("write %s: %w", table, err)
	}
}

// Put appends a checksum to a payload and stores it.
func (w *Writer) Put(table string, key, payload []byte) {
	w.PutSealed(table, key, AppendChecksum(table, key, payload))
}

// Insert is a faster Put for a key that the table does not have. It copies the payload.
func (w *Writer) Insert(table string, key, payload []byte) {
	t := w.Table(table)
	if w.Err == nil {
		value := w.slab.commit(AppendChecksum(table, key, append(w.slab.reserve(len(payload)+checksumSize), payload...)))
		w.setFirstError(table, replaceValue(t, key, nil, value))
	}
}

// PutSealed stores a value that already has its checksum. bbolt references the value until the
// transaction ends. It must not be modified, and must not point into the file's own mapping, which
// may move when the file grows.
func (w *Writer) PutSealed(table string, key, value []byte) {
	t := w.Table(table)
	if w.Err == nil {
		w.setFirstError(table, setValue(t, key, value))
	}
}

// Value returns a stored value including its checksum, or nil if there is none.
func (w *Writer) Value(table string, key []byte) ([]byte, error) {
	t := w.Table(table)
	if w.Err != nil {
		return nil, w.Err
	}
	return t.Get(key), nil
}

// Get returns the verified payload of a stored value, or nil if there is none.
func (w *Writer) Get(table string, key []byte) ([]byte, error) {
	value, err := w.Value(table, key)
	if value == nil {
		return nil, err
	}
	return VerifyChecksum(table, key, value)
}

// Delete removes a value, if it exists.
func (w *Writer) Delete(table string, key []byte) {
	t := w.Table(table)
	if w.Err == nil {
		w.setFirstError(table, setValue(t, key, nil))
	}
}
