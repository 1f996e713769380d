package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/klauspost/compress/zstd"

	"github.com/distributed-median-tracker/dmt/internal/binread"
)

// A block is one bbolt value that holds consecutive records of one start. Its key is the
// greatest Key that it may hold.
//
//	+------------------+---------------------+---------------------+------+-----------------+
//	| uvarint records  | uvarint start, less | uvarint previous id | body | CRC-32C, u32 LE |
//	| * 2 + compressed | the previous start  | plus 1, modulo 2^64 |      |                 |
//	+------------------+---------------------+---------------------+------+-----------------+
//
// "Previous" is the key of the block before it, or firstKey. An id is metric * 2^32 + node.
// The checksum covers table, key and all before it. A compressed body is one zstd frame.
//
//	body:  uvarint length of the ids . ids . uvarint sizes . values
//	id:    uvarint (node - node before - 1) * 2, or
//	       uvarint (metric - metric before) * 2 + 1 . zigzag (node - node before)
//
// The first id has the second form, and is relative to metric 0 and node 0.
type frame struct {
	key, previous Key
	records       int
	compressed    bool
	body          []byte
}

const (
	// blockSize is about how many bytes of records a block holds before compression. More
	// compresses better and needs fewer keys, but costs more to read or change one record,
	// and leaves more of a page free.
	blockSize = 2 << 10

	// recordOverhead is about the size of a record's id and length.
	recordOverhead = 2

	// Blocks are compressed only if their records average at most maxCompressedRecord bytes.
	// Larger sketches are entropy-coded already.
	maxCompressedRecord = 128

	// maxCompressedBody bounds the memory that decompression may ask for.
	maxCompressedBody = 64 << 10

	// A compressed body must be shorter by 1/minSaving. With less, readers would pay for
	// decompression and gain little.
	minSaving = 16
)

var errBlock = errors.New("malformed block")

// Both are safe for concurrent use. They hold channels, so they must not be initialised
// inside a synctest bubble.
var compressor, decompressor = newCodecs()

func newCodecs() (*zstd.Encoder, *zstd.Decoder) {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false),
		zstd.WithWindowSize(maxCompressedBody), zstd.WithSingleSegment(true), zstd.WithAllLitEntropyCompression(true), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(err) // the options are constants
	}
	e.EncodeAll([]byte{0}, nil) // initialises it
	d, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxCompressedBody), zstd.WithDecoderConcurrency(0))
	if err != nil {
		panic(err) // likewise
	}
	return e, d
}

// size returns an upper bound of the encoding's length.
func (f *frame) size() int { return 3*binary.MaxVarintLen64 + len(f.body) + sealSize }

func (f *frame) append(b []byte, table string, key []byte) []byte {
	at := len(b)
	if b = binary.AppendUvarint(b, 2*uint64(f.records)); f.compressed {
		b[at] |= 1
	}
	b = binary.AppendUvarint(b, uint64(f.key.Start)-uint64(f.previous.Start))
	b = binary.AppendUvarint(b, f.previous.id()+1)
	b = append(b, f.body...)
	return binary.LittleEndian.AppendUint32(b, checksum(table, key, b[at:]))
}

// parseFrame verifies the checksum of a block. The body shares memory with value.
func parseFrame(table string, key, value []byte) (frame, error) {
	k, err := ParseKey(key)
	if err != nil {
		return frame{}, err
	}
	payload, err := Unseal(table, key, value)
	if err != nil {
		return frame{}, err
	}
	r := binread.Reader{Rest: payload}
	head := r.Number("records", math.MaxInt32)
	f := frame{key: k, records: int(head / 2), compressed: head&1 != 0}
	start := int64(uint64(k.Start) - r.Uvarint("previous start"))
	f.previous = keyOf(start, r.Uvarint("previous id")-1)
	if r.Err == nil && !f.previous.less(k) {
		return frame{}, ErrOrder
	}
	f.body = r.Rest
	return f, r.Err
}

// holds reports whether a key belongs to the range of the block.
func (f *frame) holds(k Key) bool {
	return (f.previous.less(k) || f.previous == firstKey) && !f.key.less(k)
}

// firstID returns the least id of a start that lies behind the previous block.
func (f *frame) firstID(start int64) uint64 {
	if f.previous.Start == start {
		return f.previous.id() + 1
	}
	return 0
}

// record locates a value in the data of its block.
type record struct {
	id       uint64
	at, size uint32
}

// bodyEncoder holds the memory that encoding uses again.
type bodyEncoder struct{ ids, plain, packed []byte }

// encode returns the body of some records, which is valid until the next call.
func (e *bodyEncoder) encode(records []record, data []byte, mayCompress bool) (body []byte, compressed bool) {
	e.ids = e.ids[:0]
	var before Key
	for i, r := range records {
		k := keyOf(0, r.id)
		if i > 0 && k.Metric == before.Metric {
			e.ids = binary.AppendUvarint(e.ids, uint64(k.Node-before.Node-1)<<1)
		} else {
			e.ids = binary.AppendUvarint(e.ids, uint64(k.Metric-before.Metric)<<1|1)
			e.ids = binary.AppendVarint(e.ids, int64(k.Node)-int64(before.Node))
		}
		before = k
	}
	b := AppendBytes(e.plain[:0], e.ids)
	for _, r := range records {
		b = binary.AppendUvarint(b, uint64(r.size))
	}
	for _, r := range records {
		b = append(b, data[r.at:][:r.size]...)
	}
	if e.plain = b; !mayCompress || len(records) < 2 || len(b) > min(maxCompressedRecord*len(records), maxCompressedBody) {
		return b, false
	}
	if e.packed = compressor.EncodeAll(b, e.packed[:0]); len(e.packed) > len(b)-len(b)/minSaving {
		return b, false
	}
	return e.packed, true
}

// decode returns the records of a block and their data, which share memory with the body
// unless that is compressed.
func (f *frame) decode() (records []record, data []byte, err error) {
	body := f.body
	if f.compressed {
		if body, err = decompressor.DecodeAll(body, nil); err != nil {
			return nil, nil, fmt.Errorf("%w: %w", errBlock, err)
		}
	}
	r := binread.Reader{Rest: body}
	n, ids := f.records, r.Bytes("ids", len(body))
	if r.Err != nil || n > len(ids) {
		return nil, nil, errBlock
	}
	records = make([]record, n)
	if !decodeIDs(records, ids) || n > 0 && (records[0].id < f.firstID(f.key.Start) || records[n-1].id > f.key.id()) {
		return nil, nil, errBlock
	}
	data, total := r.Rest, uint64(0)
	for i := range records {
		var size uint64
		if size, data = uvarint(data); size > uint64(len(data)) {
			return nil, nil, errBlock
		}
		records[i].at, records[i].size = uint32(total), uint32(size)
		total += size
	}
	if total != uint64(len(data)) {
		return nil, nil, errBlock
	}
	return records, data[:total:total], nil
}

// decodeIDs sets the ids of the records, and reports whether they are well-formed and ascend.
func decodeIDs(records []record, b []byte) bool {
	var metric, node uint64
	for i := range records {
		var code, step uint64
		if code, b = uvarint(b); code&1 == 0 {
			node += code>>1 + 1
		} else {
			step, b = uvarint(b)
			metric += code >> 1
			node += step>>1 ^ -(step & 1)
		}
		id := metric<<32 | node
		if metric|node > math.MaxUint32 || i > 0 && id <= records[i-1].id {
			return false
		}
		records[i].id = id
	}
	return len(b) == 0
}

// uvarint reads a number, and returns the rest. Where there is none, it returns the greatest
// number, which no field allows. It is a few times faster than binread.
func uvarint(b []byte) (uint64, []byte) {
	if len(b) > 0 && b[0] < 0x80 {
		return uint64(b[0]), b[1:]
	}
	v, n := binary.Uvarint(b)
	if n <= 0 {
		return math.MaxUint64, nil
	}
	return v, b[n:]
}
