package rows

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"iter"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/window"
)

// ReadableValues returns the keys and values of a damaged file's table that have valid checksums.
// isIntact is false if the table has a digest, and the values contradict it.
func ReadableValues(file *boltfile.Remains, table string) (values iter.Seq2[[]byte, []byte], isIntact bool) {
	reachable, sequence := file.Table(table)
	measure := func(values iter.Seq2[[]byte, []byte]) (count int, matchesDigest bool) {
		d := emptyDigest
		for _, value := range values {
			count, d = count+1, d+digestTerm(value)
		}
		return count, sequence > uint64(digestOmitted) && bits.OnesCount64(uint64(d)^sequence) <= 1 // the digest may have the flipped bit
	}
	values = validValues(table, reachable, true)
	count, isIntact := measure(values)
	if !isIntact && (Digest(sequence).exists() || !file.IsWellFormed || count == 0) {
		// A damaged branch page hides intact leaves. Their checksums show to which table they belong.
		scanned := validValues(table, file.AllRecords, false)
		if n, ok := measure(scanned); ok || n > count {
			values, isIntact = scanned, ok
		}
	}
	return values, isIntact || !Digest(sequence).exists()
}

func validValues(table string, records iter.Seq2[[]byte, []byte], correct bool) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for key, value := range records {
			_, err := VerifyChecksum(table, key, value)
			if err != nil && correct {
				key, value = correctFlippedBit(table, key, value)
				_, err = VerifyChecksum(table, key, value)
			}
			if err == nil && !yield(key, value) {
				return
			}
		}
	}
}

// maxCorrectedBytes limits the records in which a bit is corrected. The chance of mistaking random
// damage for one flipped bit is the number of bits divided by 2^32: 1 in 260,000 for a typical block.
const maxCorrectedBytes = 64 << 10

// correctFlippedBit returns a copy of a record in which the one bit is flipped back that explains its
// wrong checksum. If there is no such bit, it returns the record unchanged.
func correctFlippedBit(table string, key, value []byte) (_, _ []byte) {
	size, end := len(key)+len(value), len(value)-checksumSize
	if end < 0 || size > maxCorrectedBytes {
		return key, value
	}
	// A CRC is linear, so the difference between the checksums depends only on the bit's distance from the end.
	difference := binary.LittleEndian.Uint32(value[end:]) ^ checksum(table, key, value[:end])
	for bit, effect := 8*size-1, uint32(1<<31); bit >= 0; bit-- {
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
	values, isIntact := ReadableValues(file, table)
	found := []keyRange{{lastKey, lastKey}}
	for key, value := range values {
		var b block
		eb, err := parseEncodedBlock(table, key, value)
		if err == nil {
			b.records, b.data, err = eb.decode()
		}
		if err != nil {
			continue // the block becomes a hole
		}
		found = append(found, keyRange{eb.previousBlockKey, eb.key})
		for i, r := range b.records {
			if err := visit(Record{keyFromID(eb.key.Start, r.id), b.value(i)}); err != nil {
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
	// Unless unreadable blocks explain a wrong digest, some blocks are outdated, and nothing shows which.
	unreadable := 1 - len(found)
	reachable, _ := file.Table(table)
	for range reachable {
		unreadable++
	}
	if overlaps || !isIntact && (len(holes) == 0 || file.IsWellFormed && unreadable == 0) {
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
