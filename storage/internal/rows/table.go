package rows

import (
	"cmp"
	"errors"
	"iter"
	"math"

	"go.etcd.io/bbolt"
)

// Table is a sorted map from Key to bytes within one transaction. Records are small and numerous,
// so they are grouped into blocks, and each block is one bbolt value.
//
// The blocks form a chain, so that a missing block is detected as corruption. Each block stores the
// key of the previous block, and covers all keys between that key and its own. An empty block under
// lastKey ends the chain. So every lookup must find a block that covers its key.
//
// A Table caches one decoded block for each Key.Start. Access is fast if the keys of each start are
// visited in ascending order. Returned values are valid until the transaction ends, and must not be
// modified. A Table is not safe for concurrent use.
type Table struct {
	name   string
	bucket *bbolt.Bucket // nil if the table is missing
	writer *Writer       // nil in a read-only transaction

	cursor           *bbolt.Cursor
	blockAtCursor    encodedBlock // the block at the bbolt cursor; valid if hasBlockAtCursor is set
	hasBlockAtCursor bool
	keyBuf           []byte

	cachedBlocks  map[int64]*block
	lastUsedBlock *block

	recordChangeCount uint64 // counts record changes, which invalidate positions within blocks
	// Counts the blocks created so far. A cached "no block here" result is valid only while this
	// count is unchanged.
	createdBlockCount uint64
}

// maxCachedBlocks limits the decoded blocks that a Table caches, at about 5 KiB each. Queries and
// deletes need one cached block per bucket, or they would decode a block for every row. A standard
// tier has at most 2,880 buckets of node rows.
const maxCachedBlocks = 4096

var errBlockMissing = errors.New("the block that should hold the record is missing")

// block is a decoded block of records. It may instead describe a gap, which is a range of keys that
// has no stored block.
type block struct {
	start           int64
	firstID, lastID uint64 // inclusive range of the record IDs that the block may hold
	records         []recordLocation
	data            []byte // record values; append-only
	searchHint      int    // the position after the last record that was looked up

	isStored bool // false if this is only a placeholder for a key range that has no block in bbolt
	dirty    bool // the stored block is out of date

	// The remaining fields are set only if isStored is false.
	nextBlockStart            int64  // Key.Start of the stored block after the empty key range
	createdBlockCountAtLookup uint64 // Table.createdBlockCount when the range was found empty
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
func (t *Table) findStoredBlock(k Key) (encodedBlock, error) {
	switch {
	case t.hasBlockAtCursor && t.blockAtCursor.contains(k):
		return t.blockAtCursor, nil
	case t.bucket == nil:
		return encodedBlock{}, ErrNoTable
	case t.cursor == nil:
		t.cursor = t.bucket.Cursor()
	}
	var key, value []byte
	if t.hasBlockAtCursor && t.blockAtCursor.key.less(k) { // in a sequential scan, Next is cheaper than Seek
		key, value = t.cursor.Next()
	}
	if next, err := ParseKey(key); err != nil || next.less(k) {
		t.keyBuf = k.Append(t.keyBuf[:0])
		key, value = t.cursor.Seek(t.keyBuf)
	}
	if t.hasBlockAtCursor = false; key == nil {
		return encodedBlock{}, errBlockMissing
	}
	eb, err := parseEncodedBlock(t.name, key, value)
	if err == nil && !eb.contains(k) {
		err = errBlockMissing
	}
	t.blockAtCursor, t.hasBlockAtCursor = eb, err == nil
	return eb, err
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
	eb, err := t.findStoredBlock(k)
	if err != nil {
		return nil, err
	}
	b = &block{start: k.Start, firstID: eb.firstID(k.Start), lastID: math.MaxUint64}
	if b.isStored = eb.key.Start == k.Start; b.isStored {
		b.lastID = eb.key.metricAndNodeID()
		if b.records, b.data, err = eb.decode(); err != nil {
			return nil, err
		}
	} else {
		b.nextBlockStart, b.createdBlockCountAtLookup = eb.key.Start, t.createdBlockCount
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

// Records yields, in order, the records whose key is at least from and whose Start is below end.
// After an error it stops; the Record yielded with the error holds the key being read. The table
// may be modified during the iteration.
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

// SkipGap returns the lowest Key.Start, from the given key onwards, that may have records. It lets
// a scan skip empty key ranges. It decodes no later block, so the cached blocks of later starts
// stay in place.
func (t *Table) SkipGap(from Key) int64 {
	if b, err := t.blockFor(from); err == nil && !b.isStored {
		return b.nextBlockStart
	}
	return from.Start // ignore an error here: the next read reports it
}

// Check visits all blocks of a table, which must not be modified meanwhile. It calls damaged for
// each block that is unreadable or follows a missing one, and visit for the records of the others.
// It stops at the first error from either. A nil key stands for the whole table, as with a wrong Digest.
func (t *Table) Check(visit func(Record) error, damaged func(key []byte, err error) error) error {
	if t.bucket == nil {
		return damaged(nil, ErrNoTable)
	}
	previous, known := firstKey, true
	digest, isIntact := emptyDigest, true
	err := t.bucket.ForEach(func(key, value []byte) error {
		var b block
		eb, err := parseEncodedBlock(t.name, key, value)
		if err == nil {
			b.records, b.data, err = eb.decode()
		}
		follows := !known || eb.previousBlockKey == previous
		if previous, known = eb.key, err == nil; err == nil && !follows {
			err = errors.New("the previous block is missing")
		}
		if digest += digestTerm(value); err != nil {
			isIntact = false
			return damaged(key, err)
		}
		for i, r := range b.records {
			if err := visit(Record{keyFromID(eb.key.Start, r.id), b.value(i)}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && known && previous != lastKey {
		return damaged(nil, errors.New("the last block is missing"))
	}
	if err == nil && isIntact && digest.compare(t.bucket) != nil {
		return damaged(nil, errDigest)
	}
	return err
}
