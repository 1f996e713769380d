package rows

import (
	"bytes"
	"maps"
	"slices"
	"strings"
)

// Writes change cached blocks, and reach bbolt when a block is evicted from the cache. Each stored
// block names its predecessor. These links are always valid, because a new block is stored empty
// before it gets its first record.
//
// Only the tables of a Writer may use the methods in this file. The methods report errors in
// Writer.Err.

// maxCachedBlockBytes limits the growth of a cached block. At this size, the block is split and
// stored. A smaller limit costs CPU, because the next write must decode a stored block again.
const maxCachedBlockBytes = 32 * targetBlockBytes

// Put sets the value of a key to a copy of value, which must not be empty.
func (t *Table) Put(k Key, value []byte) {
	b := t.blockForWrite(k)
	if b == nil || t.noteReadError(k, b.expand()) || !b.isStored && !t.createBlock(b) {
		return
	}
	if len(value) > cap(b.data)-len(b.data) && len(b.data)+len(value) <= cap(t.spareData) {
		b.data, b.isShared, t.spareData = append(t.spareData, b.data...), false, nil
	} else if len(value) > cap(b.data)-len(b.data) {
		// Leave room for the value that crosses the limit.
		b.data = slices.Grow(b.data, 2*len(value)+min(max(3*len(b.data), 128), max(0, maxCachedBlockBytes-len(b.data))))
	}
	r := recordLocation{k.metricAndNodeID(), uint32(len(b.data)), uint32(len(value))}
	b.data = append(b.data, value...)
	at, ok := b.search(r.id)
	if ok {
		b.records[at] = r
	} else {
		b.records = slices.Insert(b.records, at, r)
	}
	b.searchHint, b.dirty = at+1, true
	t.recordChangeCount++
	if len(b.data) >= maxCachedBlockBytes {
		t.evictBlock(b)
		if !b.isShared {
			t.spareData = b.data[:0]
		}
	}
}

// Delete removes a record, if it exists.
func (t *Table) Delete(k Key) {
	b := t.blockForWrite(k)
	if b == nil {
		return
	}
	if at, ok := b.search(k.metricAndNodeID()); ok && !t.noteReadError(k, b.expand()) {
		b.records = slices.Delete(b.records, at, at+1)
		t.noteDeletion(b, at)
	}
}

func (t *Table) noteDeletion(b *block, searchHint int) {
	b.searchHint = searchHint
	b.dirty = true
	b.hasShrunk = true
	t.recordChangeCount++
}

func (t *Table) blockForWrite(k Key) *block {
	if t.writer.Err != nil {
		return nil
	}
	b, err := t.blockFor(k)
	t.noteReadError(k, err)
	return b
}

// noteReadError stores a read error in Writer.Err, and reports whether err is non-nil.
func (t *Table) noteReadError(k Key, err error) bool {
	if err != nil && t.writer.Err == nil {
		t.writer.Err = t.writer.Damaged(t.name, "key "+KeyText(k.Append(nil)), err)
	}
	return err != nil
}

// createBlock stores a new, empty block, and reports whether it succeeded.
func (t *Table) createBlock(b *block) bool {
	key := keyFromID(b.start, b.lastID)
	next, err := t.findStoredBlock(key)
	if t.noteReadError(key, err) {
		return false
	}
	t.putEncodedBlock(encodedBlock{key: key, previousBlockKey: next.previousBlockKey, body: emptyBody})
	next.previousBlockKey = key
	t.putEncodedBlock(next)
	b.isStored = true
	t.createdBlockCount++
	return t.writer.Err == nil
}

func (t *Table) putEncodedBlock(eb encodedBlock) {
	w := t.writer
	t.hasBlockAtCursor = false
	if w.Err != nil {
		return
	}
	t.keyBuf = eb.key.Append(t.keyBuf[:0])
	w.setFirstError(t.name, setValue(t.bucket, t.keyBuf, w.slab.commit(eb.append(w.slab.reserve(eb.maxEncodedSize()), t.name, t.keyBuf))))
}

// evictBlock evicts a cached block, storing it first if it has changed.
func (t *Table) evictBlock(b *block) {
	delete(t.cachedBlocks, b.start)
	t.lastUsedBlock = nil
	if !b.dirty {
		return
	}
	b.dirty = false
	t.retainedBlockCount -= len(t.retainedBlocks[b.start])
	delete(t.retainedBlocks, b.start)
	key := keyFromID(b.start, b.lastID)
	stored, err := t.findStoredBlock(key)
	switch {
	case t.noteReadError(key, err):
	case len(b.records) == 0:
		t.removeBlock(stored)
	case b.hasShrunk && HoldsSketches(t.name):
		t.refillPageOf(key)
		fallthrough
	default:
		t.storeBlock(b, stored.previousBlockKey)
	}
}

// refillPercent makes bbolt merge neighbouring pages until they have half this many times the size of one.
// When it splits them again, it treats the value as 1. A smaller value leaves more pages partly empty.
const refillPercent = 16

// refillPageOf makes the commit merge the page of a block with its neighbours. The caller must store the
// block again. bbolt merges only pages that have lost a key, so blocks that merely shrink would free none.
func (t *Table) refillPageOf(key Key) {
	t.hasBlockAtCursor = false
	t.bucket.FillPercent = refillPercent
	t.writer.setFirstError(t.name, setValue(t.bucket, key.Append(nil), nil))
}

// removeBlock deletes a stored block, and lets the next block take over its key range. If the next
// block is corrupt, removeBlock only empties the given block.
func (t *Table) removeBlock(eb encodedBlock) {
	next, err := t.findStoredBlock(eb.key.next())
	if err != nil {
		t.putEncodedBlock(encodedBlock{key: eb.key, previousBlockKey: eb.previousBlockKey, body: emptyBody})
		return
	}
	next.previousBlockKey = eb.previousBlockKey
	t.putEncodedBlock(next)
	t.writer.setFirstError(t.name, setValue(t.bucket, eb.key.Append(nil), nil))
}

// storeBlock writes a block, split into blocks of similar size if it has grown.
func (t *Table) storeBlock(b *block, previous Key) {
	useDictionary, hasSets := t.writer.UseDictionaries && HoldsSketches(t.name), strings.HasPrefix(t.name, PrefixFleet)
	estimate := func(r recordLocation) (storedBytes, savedBytes int) {
		if useDictionary {
			if _, sketch := splitRow(b.data[r.offset:][:r.sizeBytes], hasSets); isExplicit(sketch) {
				savedBytes = len(sketch) - len(sketch)/dictionaryRatio
			}
		}
		return int(r.sizeBytes) + recordOverheadBytes - savedBytes, savedBytes
	}
	rest, size := b.records, 0
	for _, r := range rest {
		storedBytes, _ := estimate(r)
		size += storedBytes
	}
	for len(rest) > 0 {
		n, taken, saved := 0, 0, 0
		for share := size / max(1, (size+t.policy.targetBytes/2)/t.policy.targetBytes); taken < share; n++ {
			storedBytes, savedBytes := estimate(rest[n])
			taken, saved = taken+storedBytes, saved+savedBytes
		}
		eb := encodedBlock{key: keyFromID(b.start, rest[n-1].id), previousBlockKey: previous, recordCount: n}
		if n == len(rest) {
			eb.key = keyFromID(b.start, b.lastID)
		}
		if saved > taken/4 { // zstd saves about as much on other sketches
			eb.body, eb.isCompressed = t.writer.encoder.encodeWithDictionary(rest[:n], b.data, hasSets)
		}
		if !eb.isCompressed {
			eb.body, eb.isCompressed = t.writer.encoder.encode(rest[:n], b.data, t.policy.maxCompressibleRecordBytes)
		}
		t.putEncodedBlock(eb)
		previous, rest, size = eb.key, rest[n:], size-taken
	}
}

// evictAllBlocks empties the block cache, first storing the blocks that have changed.
func (t *Table) evictAllBlocks() {
	if t.writer == nil {
		clear(t.cachedBlocks)
		t.lastUsedBlock = nil
		return
	}
	for _, start := range slices.Sorted(maps.Keys(t.cachedBlocks)) {
		t.evictBlock(t.cachedBlocks[start])
	}
}

// Drop deletes the records whose Key.Start lies in [from, to). It deletes whole blocks, and stops
// once the count of deleted records reaches limit. It returns that count, and whether the range is
// now empty. A corrupt block is deleted too, and counts as one record.
func (t *Table) Drop(from, to int64, limit int) (records int, done bool) {
	if t.bucket == nil {
		t.noteReadError(Key{Start: from}, ErrNoTable)
	}
	if t.writer.Err != nil {
		return 0, true
	}
	t.evictAllBlocks()
	var keys [][]byte
	cursor := t.bucket.Cursor()
	done = true
	for key, value := cursor.Seek(Key{Start: from}.Append(nil)); key != nil; key, value = cursor.Next() {
		if k, err := ParseKey(key); err != nil || k.Start >= to {
			break
		}
		if done = records < limit; !done {
			break
		}
		eb, _ := parseEncodedBlock(t.name, key, value)
		keys, records = append(keys, slices.Clone(key)), records+max(1, eb.recordCount)
	}
	if len(keys) > 0 {
		t.deleteBlocks(keys, t.previousBlockKey(keys[0], from), to)
	}
	return records, done
}

// previousBlockKey returns the key of the block that precedes the time from. The argument first is
// the key of the first block at or after that time.
func (t *Table) previousBlockKey(first []byte, from int64) Key {
	if from == firstKey.Start {
		return firstKey
	}
	if eb, err := parseEncodedBlock(t.name, first, t.bucket.Get(first)); err == nil && eb.previousBlockKey.Start < from {
		return eb.previousBlockKey
	}
	// The block's link to its predecessor is corrupt, so search for the predecessor. Scan from the
	// front, because Cursor.Prev would stop at a page that this transaction has emptied.
	previous, cursor := firstKey, t.bucket.Cursor()
	for key, _ := cursor.First(); key != nil && !bytes.Equal(key, first); key, _ = cursor.Next() {
		if k, err := ParseKey(key); err == nil && k.Start < from {
			previous = k
		}
	}
	return previous
}

// deleteBlocks deletes the consecutive blocks with the given keys, which all start before the time
// to. It then links the following block to previous, the key of the block before them.
func (t *Table) deleteBlocks(keys [][]byte, previous Key, to int64) {
	t.hasBlockAtCursor, t.retainedBlocks, t.retainedBlockCount = false, nil, 0
	t.recordChangeCount++
	for _, key := range keys {
		t.writer.setFirstError(t.name, setValue(t.bucket, key, nil))
	}
	key, value := t.bucket.Cursor().Seek(keys[0])
	// Do not relink a block that is corrupt, or whose predecessor is missing but was not due for
	// deletion. Relinking would hide the corruption.
	if next, err := parseEncodedBlock(t.name, key, value); err == nil && next.previousBlockKey.Start < to {
		next.previousBlockKey = previous
		t.putEncodedBlock(next)
	}
}
