package rows

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// blockFrame is an encoded block: a bbolt value with consecutive records of one Key.Start. Its key
// is the greatest Key that it may hold.
//
//	+------------------+---------------------+---------------------+------+-----------------+
//	| uvarint records  | uvarint start, less | uvarint previous id | body | CRC-32C, u32 LE |
//	| * 2 + compressed | the previous start  | plus 1, modulo 2^64 |      |                 |
//	+------------------+---------------------+---------------------+------+-----------------+
//
// "Previous" is the key of the block before it, or firstKey. An id is metric * 2^32 + node.
// The checksum covers the table name, the key and the preceding bytes. A compressed body is one
// zstd frame. block_body.go describes the body.
type blockFrame struct {
	key, previousBlockKey Key
	recordCount           int
	isCompressed          bool
	body                  []byte
}

// targetBlockBytes is about how many bytes of records a block holds before compression. A larger
// value compresses better and needs fewer keys, but costs more to read or change one record, and
// leaves more of a page free.
const targetBlockBytes = 2 << 10

// maxEncodedSize returns an upper bound of the encoding's length.
func (f *blockFrame) maxEncodedSize() int {
	return 3*binary.MaxVarintLen64 + len(f.body) + checksumSize
}

func (f *blockFrame) append(b []byte, table string, key []byte) []byte {
	at := len(b)
	if b = binary.AppendUvarint(b, 2*uint64(f.recordCount)); f.isCompressed {
		b[at] |= 1
	}
	b = binary.AppendUvarint(b, uint64(f.key.Start)-uint64(f.previousBlockKey.Start))
	b = binary.AppendUvarint(b, f.previousBlockKey.metricAndNodeID()+1)
	b = append(b, f.body...)
	return binary.LittleEndian.AppendUint32(b, checksum(table, key, b[at:]))
}

// parseBlockFrame verifies the checksum of a block. The body shares memory with value.
func parseBlockFrame(table string, key, value []byte) (blockFrame, error) {
	k, err := ParseKey(key)
	if err != nil {
		return blockFrame{}, err
	}
	payload, err := VerifyChecksum(table, key, value)
	if err != nil {
		return blockFrame{}, err
	}
	r := binread.Reader{Rest: payload}
	head := r.Number("records", math.MaxInt32)
	f := blockFrame{key: k, recordCount: int(head / 2), isCompressed: head&1 != 0}
	start := int64(uint64(k.Start) - r.Uvarint("previous start"))
	f.previousBlockKey = keyFromID(start, r.Uvarint("previous id")-1)
	if r.Err == nil && !f.previousBlockKey.less(k) {
		return blockFrame{}, ErrOrder
	}
	f.body = r.Rest
	return f, r.Err
}

// contains reports whether a key lies in the block's range.
func (f *blockFrame) contains(k Key) bool {
	return (f.previousBlockKey.less(k) || f.previousBlockKey == firstKey) && !f.key.less(k)
}

// firstID returns the lowest record ID (metric and node) that this block may hold for the given
// Key.Start.
func (f *blockFrame) firstID(start int64) uint64 {
	if f.previousBlockKey.Start == start {
		return f.previousBlockKey.metricAndNodeID() + 1
	}
	return 0
}
