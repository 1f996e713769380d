package rows

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"iter"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

// Condition describes the readable values of a damaged file's table.
type Condition uint8

// The conditions. A table without a digest always appears intact.
const (
	Intact     Condition = iota
	Incomplete           // unreadable records explain the wrong digest
	Outdated             // nothing explains it, so any value may be left from a lost disk write
)

type keysAndValues = iter.Seq2[[]byte, []byte]

// ReadableValues returns the keys and values of a damaged file's table that have valid checksums.
func ReadableValues(file *boltfile.Remains, table string) (iter.Seq2[[]byte, []byte], Condition) {
	records, sequence := file.Table(table)
	t := damagedTable{table, Digest(sequence)}
	valid, unreadable, matches := t.measure(records)
	if !matches && unreadable > 0 {
		// Any other damage in the table casts doubt on a correction.
		if n, left, ok := t.measure(t.correct(records)); left == 0 && (ok || !t.digest.exists()) {
			records, valid, matches = t.correct(records), n, ok
		}
	}
	if !matches {
		// A damaged branch page hides intact leaves. Their checksums show to which table they belong.
		scanned := file.Scan(t.isValid)
		if n, _, ok := t.measure(scanned); ok || n > valid {
			records, matches = scanned, ok
		}
	}
	values := func(yield func(key, value []byte) bool) {
		records(func(key, value []byte) bool { return !t.isValid(key, value) || yield(key, value) })
	}
	switch {
	case matches || !t.digest.exists():
		return values, Intact
	case unreadable > 0:
		return values, Incomplete
	}
	return values, Outdated
}

type damagedTable struct {
	name   string
	digest Digest
}

func (t damagedTable) isValid(key, value []byte) bool {
	_, err := VerifyChecksum(t.name, key, value)
	return err == nil
}

func (t damagedTable) measure(records keysAndValues) (valid, unreadable int, matchesDigest bool) {
	d := emptyDigest
	for key, value := range records {
		if t.isValid(key, value) {
			valid, d = valid+1, d+digestTerm(value)
		} else {
			unreadable++
		}
	}
	if t.digest == emptyDigest {
		return valid, unreadable, valid+unreadable == 0
	}
	return valid, unreadable, t.digest > digestOmitted && bits.OnesCount64(uint64(d^t.digest)) <= 1 // the digest may have the flipped bit
}

func (t damagedTable) correct(records keysAndValues) keysAndValues {
	return func(yield func(key, value []byte) bool) {
		records(func(key, value []byte) bool { return yield(correctFlippedBit(t.name, key, value)) })
	}
}

// maxCorrectedBytes limits the records in which a bit is corrected. Random damage looks like one flipped
// bit with a chance of the number of bits divided by 2^32, so at most 1 in 131,072.
const maxCorrectedBytes = 4 << 10

// correctFlippedBit returns a copy of a record in which the one bit is flipped back that explains its
// wrong checksum. If there is no such bit, it returns the record unchanged.
func correctFlippedBit(table string, key, value []byte) (_, _ []byte) {
	size, end := len(key)+len(value), len(value)-checksumSize
	if end < 0 || size > maxCorrectedBytes {
		return key, value
	}
	// A CRC is linear, so the difference between the checksums depends only on the bit's distance from the end.
	difference := binary.LittleEndian.Uint32(value[end:]) ^ checksum(table, key, value[:end])
	for bit, effect := 8*size-1, uint32(1<<31); bit >= 0 && difference != 0; bit-- {
		if effect == difference {
			record := slices.Concat(key, value)
			record[bit/8] ^= 1 << (bit % 8)
			return record[:len(key)], record[len(key):]
		}
		effect = effect>>1 ^ (effect&1)*crc32.Castagnoli
	}
	return key, value
}

// Holes lists the key ranges of a table of blocks in which records may be missing or outdated.
type Holes []keyRange

type keyRange struct{ after, last Key }

// ReadBlocks calls visit for the readable records of a damaged file's table of blocks, in no order.
func ReadBlocks(file *boltfile.Remains, table string, visit func(Record) error) (holes Holes, err error) {
	values, condition := ReadableValues(file, table)
	found := []keyRange{{lastKey, lastKey}}
	for key, value := range values {
		var b block
		eb, err := parseEncodedBlock(table, key, value)
		if err == nil {
			b, err = eb.decodeAndExpand()
		}
		if err != nil {
			continue // the block becomes a hole
		}
		found = append(found, keyRange{eb.previousBlockKey, eb.key})
		for i, r := range b.records {
			if err := visit(Record{keyFromID(eb.key.Start, r.id), b.storedValue(i)}); err != nil {
				return nil, err
			}
		}
	}
	slices.SortFunc(found, func(a, b keyRange) int { return bytes.Compare(a.after.Append(nil), b.after.Append(nil)) })
	previous, overlaps := firstKey, false
	for _, r := range found {
		if previous.less(r.after) {
			holes = append(holes, keyRange{previous, r.after})
		}
		previous, overlaps = r.last, overlaps || r.after.less(previous)
	}
	if overlaps || condition == Outdated || condition == Incomplete && len(holes) == 0 {
		return Holes{{firstKey, lastKey}}, nil
	}
	return holes, nil
}

// SpansOf returns the time in which the holes may have held rows of a metric. Each Key.Start of the
// table stands for the given width.
func (h Holes) SpansOf(metric uint32, width window.Width) (spans spanset.Set) {
	for _, r := range h {
		span := window.Span{From: max(r.after.Start, window.MinTime), To: min(r.last.Start, window.MaxTime)}
		if metric < r.after.Metric {
			span.From += int64(width)
		}
		if metric <= r.last.Metric {
			span.To += int64(width)
		}
		spans = spanset.Add(spans, span)
	}
	return spans
}

// BucketOf returns the start of the bucket of a record in the packed or the recent table. It returns
// false if the row belongs to the other table, which makes this record an obsolete copy.
func (f *Fleet) BucketOf(table string, k Key) (start int64, ok bool) {
	start = k.Start + int64(k.Node)*f.bucketSeconds
	t, _ := f.tableAndKeyOf(k.Metric, start)
	return start, t.name == table
}
