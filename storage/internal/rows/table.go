package rows

import (
	"cmp"
	"errors"
	"iter"
	"math"

	"go.etcd.io/bbolt"
)

// Table is a sorted map from Key to bytes within one transaction. Records are small and numerous,
// so they are stored in blocks, which are the values of a bbolt bucket.
//
// The blocks cover the key space without gaps. Each stores the key of the previous block under its
// checksum, and an empty block under lastKey ends the table. A lookup therefore finds a block that
// proves the key present or absent. Any other outcome means corruption.
//
// A Table caches one decoded block for each Key.Start that it has used. Access is fast if keys
// ascend within each start, however the starts alternate. Returned values are valid until the
// transaction ends, and must not be modified. A Table is not safe for concurrent use.
type Table struct {
	name   string
	bucket *bbolt.Bucket // nil if the table is missing
	writer *Writer       // nil in a read-only transaction

	cursor       *bbolt.Cursor
	locatedFrame blockFrame // block at the cursor; valid if located is set
	located      bool
	key          []byte

	open     map[int64]*block
	lastUsed *block // most recently used block

	changes uint64 // counts record changes, which invalidate positions within blocks
	created uint64 // counts created blocks, which invalidate cached gaps
}

// maxOpenBlocks bounds Table.open, at about 5 KiB each. It exceeds the 2,880 buckets of node rows that
// a standard tier keeps at most. With fewer, a query or delete that goes through the buckets of one
// metric after another decodes a block for each row.
const maxOpenBlocks = 4096

var errBlockMissing = errors.New("the block that should hold the record is missing")

// block is a decoded block, or a gap: a range of IDs that has no stored block.
type block struct {
	start       int64
	first, last uint64 // inclusive range of IDs that the block may hold
	records     []record
	data        []byte // record values; append-only
	hint        int    // the position after the last record that was looked up

	stored bool // the bucket has a block under the key (start, last)
	dirty  bool // the stored block is out of date

	// For a gap: the starts of the neighbouring blocks, and the value of Table.created when it was
	// found.
	previous, next int64
	created        uint64
}

func (b *block) value(at int) []byte {
	r := b.records[at]
	return b.data[r.at:][:r.size:r.size]
}

// search returns the position of the first record at or after id, and whether it has that ID.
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
	if t.located && t.locatedFrame.key.less(k) { // try the next block before seeking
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

// Records yields, in order, the records at or after from that start before end. On error it yields
// the key that it looked for and stops. The table may be modified during the iteration.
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

// SkipGap returns the earliest start that may have records at or after from. It decodes no block of
// a later start, so the blocks cached there stay cached.
func (t *Table) SkipGap(from Key) int64 {
	if b, err := t.block(from); err == nil && !b.stored {
		return b.next
	}
	return from.Start // after an error, the next read reports it
}

// Check visits all blocks of a table, which must not be modified meanwhile. It calls damaged for
// each block that is unreadable or follows a missing one, and visit for the records of the others.
// It stops at the first error from either.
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
			err = errors.New("the previous block is missing")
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
