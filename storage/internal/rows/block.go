package rows

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
)

// encodedBlock is a block of a Table as bbolt stores it. A block holds consecutive records that
// share one Key.Start. Its key is the greatest Key that it may hold.
//
//	+------------------+---------------------+---------------------+------+-----------------+
//	| uvarint records  | uvarint start, less | uvarint previous id | body | CRC-32C, u32 LE |
//	| * 2 + compressed | the previous start  | plus 1, modulo 2^64 |      |                 |
//	+------------------+---------------------+---------------------+------+-----------------+
//
// The previous start and id form the key of the preceding block, or firstKey for the first block.
// An id is metric * 2^32 + node. The checksum covers the table name, the key and the preceding
// bytes. The body holds the records, as block_body.go describes. If compressed, it is one zstd
// frame, or begins with a dictionary.
type encodedBlock struct {
	key, previousBlockKey Key
	recordCount           int
	isCompressed          bool
	body                  []byte
}

// targetBlockBytes is the approximate size of a block of records before zstd. Larger blocks
// compress better and need fewer keys. But they make access to a single record slower, and leave
// more of each page unused.
const targetBlockBytes = 2 << 10

// blockPolicy says how a table forms, compresses and retains its blocks.
type blockPolicy struct {
	targetBytes int
	// A block is compressed only if its records average at most this size.
	maxCompressibleRecordBytes int
	maxRetainedBlocks          int
}

func blockPolicyOf(table string) blockPolicy {
	switch {
	case HoldsSketches(table):
		return blockPolicy{targetBlockBytes, maxCompressibleRecordBytes, maxCachedBlocks}
	case table == TableArchivedMetrics:
		// Neighbouring names differ in a few bytes, which pays off only in a block of some dozens.
		return blockPolicy{4 * targetBlockBytes, maxDecompressedBodyBytes, maxCachedBlocks / 64}
	case table == TableArchivedHashes:
		// Each lookup decodes another block.
		return blockPolicy{targetBlockBytes / 4, 0, maxCachedBlocks / 64}
	}
	// Series counters and the archive's indexes are looked up one by one, and are a small part of the file.
	return blockPolicy{targetBlockBytes, 0, maxCachedBlocks}
}

// maxEncodedSize returns an upper bound of the encoding's length.
func (eb *encodedBlock) maxEncodedSize() int {
	return 3*binary.MaxVarintLen64 + len(eb.body) + checksumSize
}

func (eb *encodedBlock) append(b []byte, table string, key []byte) []byte {
	at := len(b)
	b = binary.AppendUvarint(b, 2*uint64(eb.recordCount))
	if eb.isCompressed {
		b[at] |= 1
	}
	b = binary.AppendUvarint(b, uint64(eb.key.Start)-uint64(eb.previousBlockKey.Start))
	b = binary.AppendUvarint(b, eb.previousBlockKey.metricAndNodeID()+1)
	b = append(b, eb.body...)
	return binary.LittleEndian.AppendUint32(b, checksum(table, key, b[at:]))
}

// parseEncodedBlock verifies the checksum of a stored block and parses its header. The result
// shares memory with value.
func parseEncodedBlock(table string, key, value []byte) (encodedBlock, error) {
	k, err := ParseKey(key)
	if err != nil {
		return encodedBlock{}, err
	}
	payload, err := VerifyChecksum(table, key, value)
	if err != nil {
		return encodedBlock{}, err
	}
	r := binread.Reader{Rest: payload}
	head := r.Number("records", math.MaxInt32)
	eb := encodedBlock{key: k, recordCount: int(head / 2), isCompressed: head&1 != 0}
	start := int64(uint64(k.Start) - r.Uvarint("previous start"))
	eb.previousBlockKey = keyFromID(start, r.Uvarint("previous id")-1)
	if r.Err == nil && !eb.previousBlockKey.less(k) {
		return encodedBlock{}, ErrOrder
	}
	eb.body = r.Rest
	return eb, r.Err
}

// contains reports whether a key lies in the block's range.
func (eb *encodedBlock) contains(k Key) bool {
	return (eb.previousBlockKey.less(k) || eb.previousBlockKey == firstKey) && !eb.key.less(k)
}

// firstID returns the lowest record ID that the block may hold among the keys with this start. A
// record ID combines the metric and node numbers.
func (eb *encodedBlock) firstID(start int64) uint64 {
	if eb.previousBlockKey.Start == start {
		return eb.previousBlockKey.metricAndNodeID() + 1
	}
	return 0
}
