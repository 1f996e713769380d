package rows

import (
	"cmp"
	"errors"
	"iter"
	"math"

	"go.etcd.io/bbolt"
)

// Table is a sorted map from Key to bytes within one transaction. Records are small and
// many, so they are stored in blocks, which are the values of a bbolt bucket.
//
// The blocks tile the key space. Each names the key of the one before it under its checksum,
// and an empty block under lastKey ends the table. A lookup therefore finds a block that
// vouches for the key, whether or not it has a record of it. Any other outcome is damage.
//
// A Table keeps one decoded block for each start that it has used. Access is fast if keys
// ascend within each start, however the starts alternate. Values that it returns are valid
// until the transaction ends, and must not be changed. It is not safe for concurrent use.
type Table struct {
	name   string
	bucket *bbolt.Bucket // nil if the table is missing
	writer *Writer       // nil if it is only read

	cursor       *bbolt.Cursor
	locatedFrame blockFrame // at the cursor, if located
	located      bool
	key          []byte

	open     map[int64]*block
	lastUsed *block // the one that was used last

	changes uint64 // of records; positions in blocks are valid while it stays the same
	created uint64 // blocks; an unstored block is valid while it stays the same
}

// maxOpenBlocks bounds Table.open, at about 5 KiB each. It exceeds the 2,880 buckets of node rows that
// a standard tier keeps at most. With fewer, a query or delete that goes through the buckets of one
// metric after another decodes a block for each row.
const maxOpenBlocks = 4096

var errBlockMissing = errors.New("the block that should hold it is missing")

// block is a decoded block, or a range of ids for which the table has none.
type block struct {
	start       int64
	first, last uint64 // the ids that it may hold
	records     []record
	data        []byte // only appended to
	hint        int    // the position after the last record that was looked up

	stored bool // the bucket has a block under the key (start, last)
	dirty  bool // and that is out of date

	// Of a block that is not stored: the starts of its neighbours, and Table.created.
	previous, next int64
	created        uint64
}

func (b *block) value(at int) []byte {
	r := b.records[at]
	return b.data[r.at:][:r.size:r.size]
}

// search returns the position of the first record at or behind an id, and whether it has that id.
func (b *block) search(id uint64) (at int, ok bool) {
	low, high := 0, len(b.records)
	if h := b.hint; h <= high && (h == 0 || b.records[h-1].id < id) && (h == high || id <= b.records[h].id) {
		low, high = h, h
	}
	for low < high {
		if middle := int(uint(low+high) >> 1); b.records[middle].id < id {
			low = middle + 1
		} else {
			high = middle
		}
	}
	if ok = low < len(b.records) && b.records[low].id == id; ok {
		b.hint = low + 1
	}
	return low, ok
}

// locate returns the stored block whose range holds a key.
func (t *Table) locate(k Key) (blockFrame, error) {
	switch {
	case t.located && t.locatedFrame.contains(k):
		return t.locatedFrame, nil
	case t.bucket == nil:
		return blockFrame{}, ErrNoTable
	case t.cursor == nil:
		t.cursor = t.bucket.Cursor()
	}
	var key, value []byte
	if t.located && t.locatedFrame.key.less(k) { // often it is the next one
		key, value = t.cursor.Next()
	}
	if next, err := ParseKey(key); err != nil || next.less(k) {
		t.key = k.Append(t.key[:0])
		key, value = t.cursor.Seek(t.key)
	}
	if t.located = false; key == nil {
		return blockFrame{}, errBlockMissing
	}
	f, err := parseFrame(t.name, key, value)
	if err == nil && !f.contains(k) {
		err = errBlockMissing
	}
	t.locatedFrame, t.located = f, err == nil
	return f, err
}

// block returns the block that a key belongs to.
func (t *Table) block(k Key) (*block, error) {
	b := t.lastUsed
	if b == nil || b.start != k.Start {
		b = t.open[k.Start]
	}
	if id := k.id(); b != nil && b.first <= id && id <= b.last && (b.stored || b.created == t.created) {
		t.lastUsed = b
		return b, nil
	}
	switch {
	case b != nil:
		t.closeBlock(b)
	case len(t.open) >= maxOpenBlocks:
		t.flush()
	}
	f, err := t.locate(k)
	if err != nil {
		return nil, err
	}
	b = &block{start: k.Start, first: f.firstID(k.Start), last: math.MaxUint64}
	if b.stored = f.key.Start == k.Start; b.stored {
		b.last = f.key.id()
		if b.records, b.data, err = f.decode(); err != nil {
			return nil, err
		}
	} else {
		b.previous, b.next, b.created = f.previous.Start, f.key.Start, t.created
	}
	if t.open == nil {
		t.open = make(map[int64]*block)
	}
	t.open[k.Start], t.lastUsed = b, b
	return b, nil
}

// Get returns the value of a key, nil if there is none.
func (t *Table) Get(k Key) ([]byte, error) {
	b, err := t.block(k)
	if err != nil {
		return nil, err
	}
	if at, ok := b.search(k.id()); ok {
		return b.value(at), nil
	}
	return nil, nil
}

// Need is Get for a record that must exist.
func (t *Table) Need(k Key) ([]byte, error) {
	value, err := t.Get(k)
	if value == nil {
		return nil, cmp.Or(err, ErrMissing)
	}
	return value, nil
}

// Record is a key with its value.
type Record struct {
	Key
	Value []byte
}

// Records yields the records from a key on whose start is before end, in order. It stops after
// an error, with which it yields the key that it looked for. The table may be changed meanwhile.
func (t *Table) Records(from Key, end int64) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for k := from; k.Start < end; {
			b, err := t.block(k)
			if err != nil {
				yield(Record{Key: k}, err)
				return
			}
			switch at, _ := b.search(k.id()); {
			case at < len(b.records):
				b.hint, k = at+1, keyOf(k.Start, b.records[at].id)
				if !yield(Record{k, b.value(at)}, nil) {
					return
				}
				k = k.next()
			case b.stored:
				k = keyOf(k.Start, b.last).next()
			default:
				k = Key{Start: b.next}
			}
		}
	}
}

// First returns the first record that Records yields. Its value is nil if there is none.
func (t *Table) First(from Key, end int64) (Record, error) {
	for r, err := range t.Records(from, end) {
		return r, err
	}
	return Record{}, nil
}

// SkipGap returns the least start that may have records from a key on. It decodes no block of a
// later start, so the one that is open there stays open.
func (t *Table) SkipGap(from Key) int64 {
	if b, err := t.block(from); err == nil && !b.stored {
		return b.next
	}
	return from.Start // reading it reports an error
}

// Check visits all blocks of a table that nobody changes. It calls damaged for each block that
// cannot be read or follows a missing one, and visit for the records of the others. It stops at
// the first error of either.
func (t *Table) Check(visit func(Record) error, damaged func(key []byte, err error) error) error {
	if t.bucket == nil {
		return damaged(nil, ErrNoTable)
	}
	previous, known := firstKey, true
	err := t.bucket.ForEach(func(key, value []byte) error {
		var b block
		f, err := parseFrame(t.name, key, value)
		if err == nil {
			b.records, b.data, err = f.decode()
		}
		follows := !known || f.previous == previous
		if previous, known = f.key, err == nil; err == nil && !follows {
			err = errors.New("the block before it is missing")
		}
		if err != nil {
			return damaged(key, err)
		}
		for i, r := range b.records {
			if err := visit(Record{keyOf(f.key.Start, r.id), b.value(i)}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && known && previous != lastKey {
		return damaged(nil, errors.New("the last block is missing"))
	}
	return err
}
