package rows

import (
	"cmp"
	"errors"
	"iter"
	"math"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Table is a sorted map from Key to bytes within one transaction. Records are small and numerous,
// so they are grouped into blocks, and each block is one bbolt value.
//
// The blocks form a chain, so that a missing block is detected as corruption. Each block stores the
// key of the previous block, and covers all keys between that key and its own. An empty block under
// lastKey ends the chain. So every lookup must find a block that covers its key.
//
// A Table caches one decoded block for each Key.Start, so writes are fast if the keys of each start are
// visited in ascending order. It also retains earlier blocks, so reads are fast in any order. Returned
// values are valid until the transaction ends, and must not be modified. A Table is not safe for
// concurrent use.
type Table struct {
	name   string
	policy blockPolicy
	bucket *bbolt.Bucket // nil if the table is missing
	writer *Writer       // nil in a read-only transaction

	cursor           *bbolt.Cursor
	blockAtCursor    encodedBlock // the block at the bbolt cursor; valid if hasBlockAtCursor is set
	hasBlockAtCursor bool
	keyBuf           []byte

	cachedBlocks  map[int64]*block
	lastUsedBlock *block

	retainedBlocks     map[int64][]*block // by start, in key order; storing a block drops those of its start
	retainedBlockCount int

	largestBlockBytes int // the most that decodeInto has allocated for one block

	spareData    []byte // memory of the last block that was filled, for the next one
	splitBuf     sketch.Split
	expandBuf    []byte
	expandedRows Slab // small, because each cursor of a query may keep another allocation alive

	recordChangeCount uint64 // counts record changes, which invalidate positions within blocks
	// Counts the blocks created so far. A cached "no block here" result is valid only while this
	// count is unchanged.
	createdBlockCount uint64
}

// maxCachedBlocks limits the decoded blocks that a Table caches, and those that it retains. Each takes
// about 5 KiB when it is full. Queries and deletes need one cached block per bucket, or they would decode a block for
// every row. A standard tier has at most 2,880 buckets of node rows.
const maxCachedBlocks = 4096

// These are the memory of a cached block without its records, and that of a record without its value.
const (
	blockOverheadBytes  = 250
	recordLocationBytes = 16
)

// minRecordsToRetain excludes blocks of large sketches from Table.retainedBlocks. They are numerous, and
// cheap to decode again.
const minRecordsToRetain = 16

var errBlockMissing = errors.New("the block that should hold the record is missing")

// block is a decoded block of records. It may instead describe a gap, which is a range of keys that
// has no stored block.
type block struct {
	start           int64
	firstID, lastID uint64 // inclusive range of the record IDs that the block may hold
	records         []recordLocation
	data            []byte      // record values; append-only
	dictionary      *dictionary // if not nil, the values in data are compressed
	searchHint      int         // where the next search begins

	isStored bool // false if this is only a placeholder for a key range that has no block in bbolt
	dirty    bool // the stored block is out of date
	isShared bool // a caller may hold a value that points into data

	hasShrunk bool // a record was deleted

	// The remaining fields are set only if isStored is false.
	nextBlockStart            int64  // Key.Start of the stored block after the empty key range
	createdBlockCountAtLookup uint64 // Table.createdBlockCount when the range was found empty
}

func (b *block) storedValue(at int) []byte {
	r := b.records[at]
	return b.data[r.offset:][:r.sizeBytes:r.sizeBytes]
}

func (b *block) covers(id uint64) bool { return b.firstID <= id && id <= b.lastID }

// value returns the value of a block's record.
func (t *Table) value(b *block, at int) ([]byte, error) {
	if b.dictionary == nil {
		b.isShared = true
		return b.storedValue(at), nil
	}
	r := b.records[at]
	if t.expandBuf = b.dictionary.appendRow(t.expandBuf[:0], &t.splitBuf, b.data[r.offset:], int(r.sizeBytes)); len(t.expandBuf) == 0 {
		return nil, errMalformedBlock
	}
	return t.expandedRows.Copy(t.expandBuf), nil
}

// expand undoes the dictionary compression of all values.
func (b *block) expand() error {
	if b.dictionary == nil {
		return nil
	}
	var scratch sketch.Split
	records, data := make([]recordLocation, len(b.records)), make([]byte, 0, (dictionaryRatio+1)*len(b.data))
	for i, r := range b.records {
		at := len(data)
		if data = b.dictionary.appendRow(data, &scratch, b.data[r.offset:], int(r.sizeBytes)); len(data) <= at {
			return errMalformedBlock
		}
		records[i] = recordLocation{r.id, uint32(at), uint32(len(data) - at)}
	}
	b.records, b.data, b.dictionary = records, data, nil
	return nil
}

func (eb *encodedBlock) decodeAndExpand() (b block, err error) {
	if err = eb.decodeInto(&b); err == nil {
		err = b.expand()
	}
	return b, err
}

// search returns the position of the first record at or after id, and whether it has that ID.
func (b *block) search(id uint64) (at int, ok bool) {
	low, high := 0, len(b.records)
	if h := b.searchHint; h <= high && (h == 0 || b.records[h-1].id < id) {
		low = h
		if h == high || id <= b.records[h].id {
			high = h
		} else if h+1 == high || id <= b.records[h+1].id {
			low, high = h+1, h+1
		}
	}
	for low < high {
		if middle := int(uint(low+high) >> 1); b.records[middle].id < id {
			low = middle + 1
		} else {
			high = middle
		}
	}
	b.searchHint = low
	return low, low < len(b.records) && b.records[low].id == id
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
	t.hasBlockAtCursor = false
	if key == nil {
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
	if b != nil && b.covers(k.metricAndNodeID()) && (b.isStored || b.createdBlockCountAtLookup == t.createdBlockCount) {
		t.lastUsedBlock = b
		return b, nil
	}
	switch {
	case b != nil && b.dirty:
		t.evictBlock(b)
	case len(t.cachedBlocks) >= maxCachedBlocks && b == nil:
		t.evictAllBlocks()
	}
	b, err := t.loadBlock(k)
	if err != nil {
		return nil, err
	}
	if t.cachedBlocks == nil {
		t.cachedBlocks = make(map[int64]*block)
	}
	t.cachedBlocks[k.Start], t.lastUsedBlock = b, b
	return b, nil
}

// loadBlock returns the block of a key from the retained blocks, or else from bbolt.
func (t *Table) loadBlock(k Key) (*block, error) {
	retained, id := t.retainedBlocks[k.Start], k.metricAndNodeID()
	at, _ := slices.BinarySearchFunc(retained, id, func(b *block, id uint64) int { return cmp.Compare(b.lastID, id) })
	if at < len(retained) && retained[at].covers(id) {
		return retained[at], nil
	}
	eb, err := t.findStoredBlock(k)
	if err != nil {
		return nil, err
	}
	b := &block{start: k.Start, firstID: eb.firstID(k.Start), lastID: math.MaxUint64}
	if b.isStored = eb.key.Start == k.Start; !b.isStored {
		b.nextBlockStart, b.createdBlockCountAtLookup = eb.key.Start, t.createdBlockCount
		return b, nil
	}
	b.lastID = eb.key.metricAndNodeID()
	if err := eb.decodeInto(b); err != nil {
		return nil, err
	}

	// The values point into the mapped file, unless they had to be decompressed.
	sizeBytes := len(b.records) * recordLocationBytes
	if eb.isCompressed && b.dictionary == nil {
		sizeBytes += len(b.data)
	}
	t.largestBlockBytes = max(t.largestBlockBytes, sizeBytes)

	isOnlyBlockOfStart := b.covers(0) && b.covers(math.MaxUint64)
	if len(b.records) >= minRecordsToRetain && !isOnlyBlockOfStart {
		if t.retainedBlocks == nil || t.retainedBlockCount >= t.policy.maxRetainedBlocks {
			t.retainedBlocks, t.retainedBlockCount, retained, at = make(map[int64][]*block), 0, nil, 0
		}
		t.retainedBlocks[k.Start] = slices.Insert(retained, at, b)
		t.retainedBlockCount++
	}
	return b, nil
}

// Get returns the value of a key, nil if there is none.
func (t *Table) Get(k Key) ([]byte, error) {
	b, err := t.blockFor(k)
	if err != nil {
		return nil, err
	}
	if at, ok := b.search(k.metricAndNodeID()); ok {
		return t.value(b, at)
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
		for k := from; ; k = k.next() {
			b, at, err := t.seek(&k, end)
			var value []byte
			if b != nil {
				value, err = t.value(b, at)
			}
			if value == nil && err == nil || !yield(Record{k, value}, err) || err != nil {
				return
			}
		}
	}
}

// seek advances k to the first record from there on whose Start is below end, and returns its block and
// position. The block is nil if there is none. After an error, k is the key that could not be read.
func (t *Table) seek(k *Key, end int64) (*block, int, error) {
	for k.Start < end {
		b, err := t.blockFor(*k)
		if err != nil {
			return nil, 0, err
		}
		switch at, _ := b.search(k.metricAndNodeID()); {
		case at < len(b.records):
			*k = keyFromID(k.Start, b.records[at].id)
			return b, at, nil
		case b.isStored:
			*k = keyFromID(k.Start, b.lastID).next()
		default:
			*k = Key{Start: b.nextBlockStart}
		}
	}
	return nil, 0, nil
}

// First returns the first record that Records yields. Its value is nil if there is none.
func (t *Table) First(from Key, end int64) (Record, error) {
	for r, err := range t.Records(from, end) {
		return r, err
	}
	return Record{}, nil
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
			b, err = eb.decodeAndExpand()
		}
		follows := !known || eb.previousBlockKey == previous
		previous = eb.key
		known = err == nil
		if err == nil && !follows {
			err = errPreviousBlockMissing
		}
		digest += digestTerm(value)
		if err != nil {
			isIntact = false
			return damaged(key, err)
		}
		for i, r := range b.records {
			if err := visit(Record{keyFromID(eb.key.Start, r.id), b.storedValue(i)}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && known && previous != lastKey {
		return damaged(nil, errLastBlockMissing)
	}
	if err == nil && isIntact && digest.compare(t.bucket) != nil {
		return damaged(nil, errDigest)
	}
	return err
}
