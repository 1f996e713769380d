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

	cursor           *bbolt.Cursor
	frameAtCursor    blockFrame // block at the cursor; valid if hasFrameAtCursor is set
	hasFrameAtCursor bool
	keyBuf           []byte

	cachedBlocks  map[int64]*block
	lastUsedBlock *block

	recordChangeCount uint64 // counts record changes, which invalidate positions within blocks
	// number of blocks created so far; a change invalidates cached lookups that found no block
	createdBlockCount uint64
}

// maxCachedBlocks limits Table.cachedBlocks, at about 5 KiB per block. A standard tier keeps node
// rows for at most 2,880 buckets, so one block per bucket fits. With a smaller limit, a query or
// delete that reads metric after metric would decode a block for every row.
const maxCachedBlocks = 4096

var errBlockMissing = errors.New("the block that should hold the record is missing")

// block is a decoded block of records. It may instead describe a gap, which is a range of keys that
// has no stored block.
type block struct {
	start           int64
	firstID, lastID uint64 // inclusive range of IDs that the block may hold
	records         []recordLocation
	data            []byte // record values; append-only
	searchHint      int    // the position after the last record that was looked up

	isStored bool // true if bbolt has this block, under the key (start, lastID); false for a gap
	dirty    bool // the stored block is out of date

	// These fields are set only for a gap, which has no stored block. They hold the starts of the
	// neighbouring blocks, and the value of Table.createdBlockCount when the gap was found.
	previousBlockStart, nextBlockStart int64
	createdBlockCountAtLookup          uint64
}

func (b *block) value(at int) []byte {
	r := b.records[at]
	return b.data[r.offset:][:r.sizeBytes:r.sizeBytes]
}

// search returns the position of the first record at or after id, and whether it has that ID.
func (b *block) search(id uint64) (at int, ok bool) {
	low, high := 0, len(b.records)
	if h := b.searchHint; h <= high && (h == 0 || b.records[h-1].id < id) && (h == high || id <= b.records[h].id) {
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
		b.searchHint = low + 1
	}
	return low, ok
}

// findStoredBlock returns the stored block whose range holds a key.
func (t *Table) findStoredBlock(k Key) (blockFrame, error) {
	switch {
	case t.hasFrameAtCursor && t.frameAtCursor.contains(k):
		return t.frameAtCursor, nil
	case t.bucket == nil:
		return blockFrame{}, ErrNoTable
	case t.cursor == nil:
		t.cursor = t.bucket.Cursor()
	}
	var key, value []byte
	if t.hasFrameAtCursor && t.frameAtCursor.key.less(k) { // try the next block before seeking
		key, value = t.cursor.Next()
	}
	if next, err := ParseKey(key); err != nil || next.less(k) {
		t.keyBuf = k.Append(t.keyBuf[:0])
		key, value = t.cursor.Seek(t.keyBuf)
	}
	if t.hasFrameAtCursor = false; key == nil {
		return blockFrame{}, errBlockMissing
	}
	f, err := parseBlockFrame(t.name, key, value)
	if err == nil && !f.contains(k) {
		err = errBlockMissing
	}
	t.frameAtCursor, t.hasFrameAtCursor = f, err == nil
	return f, err
}

// blockFor returns the block that a key belongs to.
func (t *Table) blockFor(k Key) (*block, error) {
	b := t.lastUsedBlock
	if b == nil || b.start != k.Start {
		b = t.cachedBlocks[k.Start]
	}
	if id := k.metricAndNodeID(); b != nil && b.firstID <= id && id <= b.lastID && (b.isStored || b.createdBlockCountAtLookup == t.createdBlockCount) {
		t.lastUsedBlock = b
		return b, nil
	}
	switch {
	case b != nil:
		t.evictBlock(b)
	case len(t.cachedBlocks) >= maxCachedBlocks:
		t.evictAllBlocks()
	}
	f, err := t.findStoredBlock(k)
	if err != nil {
		return nil, err
	}
	b = &block{start: k.Start, firstID: f.firstID(k.Start), lastID: math.MaxUint64}
	if b.isStored = f.key.Start == k.Start; b.isStored {
		b.lastID = f.key.metricAndNodeID()
		if b.records, b.data, err = f.decode(); err != nil {
			return nil, err
		}
	} else {
		b.previousBlockStart, b.nextBlockStart, b.createdBlockCountAtLookup = f.previousBlockKey.Start, f.key.Start, t.createdBlockCount
	}
	if t.cachedBlocks == nil {
		t.cachedBlocks = make(map[int64]*block)
	}
	t.cachedBlocks[k.Start], t.lastUsedBlock = b, b
	return b, nil
}

// Get returns the value of a key, nil if there is none.
func (t *Table) Get(k Key) ([]byte, error) {
	b, err := t.blockFor(k)
	if err != nil {
		return nil, err
	}
	if at, ok := b.search(k.metricAndNodeID()); ok {
		return b.value(at), nil
	}
	return nil, nil
}

// GetRequired returns the value of a key, or ErrMissing if there is none.
func (t *Table) GetRequired(k Key) ([]byte, error) {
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
			b, err := t.blockFor(k)
			if err != nil {
				yield(Record{Key: k}, err)
				return
			}
			switch at, _ := b.search(k.metricAndNodeID()); {
			case at < len(b.records):
				b.searchHint, k = at+1, keyFromID(k.Start, b.records[at].id)
				if !yield(Record{k, b.value(at)}, nil) {
					return
				}
				k = k.next()
			case b.isStored:
				k = keyFromID(k.Start, b.lastID).next()
			default:
				k = Key{Start: b.nextBlockStart}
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

// SkipGap skips a range of keys without blocks. It returns the lowest Key.Start that may have
// records at or after from. It decodes no later block, so it does not displace the blocks cached
// for later starts.
func (t *Table) SkipGap(from Key) int64 {
	if b, err := t.blockFor(from); err == nil && !b.isStored {
		return b.nextBlockStart
	}
	return from.Start // ignore an error here: the next read reports it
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
		f, err := parseBlockFrame(t.name, key, value)
		if err == nil {
			b.records, b.data, err = f.decode()
		}
		follows := !known || f.previousBlockKey == previous
		if previous, known = f.key, err == nil; err == nil && !follows {
			err = errors.New("the previous block is missing")
		}
		if err != nil {
			return damaged(key, err)
		}
		for i, r := range b.records {
			if err := visit(Record{keyFromID(f.key.Start, r.id), b.value(i)}); err != nil {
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
