package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// The body of a block begins with the distinct node numbers of its records. There are few, because
// neighbouring metrics mostly come from the same pods. Each record then has the position
//
//	metric * number of nodes + index of its node
//
// A record's header holds its size and its gap, which is the number of unused positions before it.
//
//	body:   uvarint nodes . per node: uvarint gap to the one before . per record: header . values
//	header: u8 gap * 32 + size . uvarint (gap - 7), if gap is 7 . uvarint size, if size is 0
//
// Most records therefore cost one byte beside their value. The body of an empty block is a zero
// byte.
const (
	headerSizeBits = 5
	longGapMarker  = 1<<(8-headerSizeBits) - 1

	// recordOverheadBytes is the approximate size of a record's entry in the body, in bytes.
	recordOverheadBytes = 2

	// Blocks are compressed only if their records average at most maxCompressibleRecordBytes bytes.
	// Larger sketches are entropy-coded already.
	maxCompressibleRecordBytes = 128

	// maxDecompressedBodyBytes limits the size of a block's body after decompression.
	maxDecompressedBodyBytes = 64 << 10

	// A block is stored compressed only if that saves at least 1/minSavingDivisor of its size. For
	// a smaller saving, decompression would cost readers more than they gain.
	minSavingDivisor = 16
)

var emptyBody = []byte{0}

var errMalformedBlock = errors.New("malformed block")

// The codecs are safe for concurrent use. They contain channels, so they must not be initialised
// inside a synctest bubble.
var compressor, decompressor = newZstdCodecs()

func newZstdCodecs() (*zstd.Encoder, *zstd.Decoder) {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false),
		zstd.WithWindowSize(maxDecompressedBodyBytes), zstd.WithSingleSegment(true), zstd.WithAllLitEntropyCompression(true), zstd.WithLowerEncoderMem(true))
	if err != nil {
		panic(err) // cannot happen: the options are constants
	}
	e.EncodeAll([]byte{0}, nil) // forces the encoder's lazy initialisation
	d, err := zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxDecompressedBodyBytes), zstd.WithDecoderConcurrency(0))
	if err != nil {
		panic(err) // cannot happen: the options are constants
	}
	return e, d
}

// recordLocation locates a value in the data of its block.
type recordLocation struct {
	id                uint64
	offset, sizeBytes uint32
}

// bodyEncoder encodes block bodies, reusing its buffers.
type bodyEncoder struct {
	nodes                          []uint32
	uncompressedBuf, compressedBuf []byte
}

// encode returns the body of some records, which is valid until the next call.
func (e *bodyEncoder) encode(records []recordLocation, data []byte, mayCompress bool) (body []byte, compressed bool) {
	b := e.appendRecordHeaders(e.appendNodes(e.uncompressedBuf[:0], records), records)
	for _, r := range records {
		b = append(b, data[r.offset:][:r.sizeBytes]...)
	}
	if e.uncompressedBuf = b; !mayCompress || len(records) < 2 || len(b) > min(maxCompressibleRecordBytes*len(records), maxDecompressedBodyBytes) {
		return b, false
	}
	if e.compressedBuf = compressor.EncodeAll(b, e.compressedBuf[:0]); len(e.compressedBuf) > len(b)-len(b)/minSavingDivisor {
		return b, false
	}
	return e.compressedBuf, true
}

// appendNodes sets e.nodes to the distinct nodes of the records, and appends them.
func (e *bodyEncoder) appendNodes(b []byte, records []recordLocation) []byte {
	e.nodes = e.nodes[:0]
	for _, r := range records {
		if at, ok := slices.BinarySearch(e.nodes, uint32(r.id)); !ok {
			e.nodes = slices.Insert(e.nodes, at, uint32(r.id))
		}
	}
	b = binary.AppendUvarint(b, uint64(len(e.nodes)))
	next := uint32(0)
	for _, node := range e.nodes {
		b, next = binary.AppendUvarint(b, uint64(node-next)), node+1
	}
	return b
}

func (e *bodyEncoder) appendRecordHeaders(b []byte, records []recordLocation) []byte {
	next := uint64(0)
	for _, r := range records {
		index, _ := slices.BinarySearch(e.nodes, uint32(r.id))
		position := r.id>>32*uint64(len(e.nodes)) + uint64(index)
		gap, at := position-next, len(b)
		if b = append(b, byte(min(gap, longGapMarker))<<headerSizeBits); gap >= longGapMarker {
			b = binary.AppendUvarint(b, gap-longGapMarker)
		}
		if r.sizeBytes < 1<<headerSizeBits {
			b[at] |= byte(r.sizeBytes)
		} else {
			b = binary.AppendUvarint(b, uint64(r.sizeBytes))
		}
		next = position + 1
	}
	return b
}

// decode returns the records of a block and their data. The data aliases the body, unless the body
// is compressed.
func (f *blockFrame) decode() (records []recordLocation, data []byte, err error) {
	body := f.body
	if f.isCompressed {
		if body, err = decompressor.DecodeAll(body, nil); err != nil {
			return nil, nil, fmt.Errorf("%w: %w", errMalformedBlock, err)
		}
	}
	var buf [64]uint32
	nodes, body, ok := decodeNodes(buf[:0], body)
	if !ok || f.recordCount > len(body) || len(nodes) > f.recordCount || len(nodes) == 0 && f.recordCount > 0 {
		return nil, nil, errMalformedBlock
	}
	records = make([]recordLocation, f.recordCount)
	data, ok = decodeRecordHeaders(records, nodes, body)
	if n := len(records); !ok || n > 0 && (records[0].id < f.firstID(f.key.Start) || records[n-1].id > f.key.metricAndNodeID()) {
		return nil, nil, errMalformedBlock
	}
	return records, slices.Clip(data), nil
}

func decodeNodes(dst []uint32, b []byte) (nodes []uint32, rest []byte, ok bool) {
	n, b := decodeUvarint(b)
	if n > uint64(len(b)) {
		return nil, nil, false
	}
	for next := uint64(0); n > 0; n, next = n-1, next+1 {
		var gap uint64
		gap, b = decodeUvarint(b)
		if next += gap; gap|next > math.MaxUint32 {
			return nil, nil, false
		}
		dst = append(dst, uint32(next))
	}
	return dst, b, true
}

// decodeRecordHeaders sets the ID, offset and size of each record, and returns the bytes that hold
// the records' values.
func decodeRecordHeaders(records []recordLocation, nodes []uint32, b []byte) (data []byte, ok bool) {
	var metric, index, total uint64
	width := uint64(len(nodes))
	for i := range records {
		if len(b) == 0 {
			return nil, false
		}
		gap, size := uint64(b[0]>>headerSizeBits), uint64(b[0]&(1<<headerSizeBits-1))
		if b = b[1:]; gap == longGapMarker {
			if gap, b = decodeUvarint(b); gap > math.MaxInt64 {
				return nil, false
			}
			gap += longGapMarker
		}
		if size == 0 {
			size, b = decodeUvarint(b)
		}
		if index += gap; index >= width {
			metric, index = metric+index/width, index%width
		}
		if metric > math.MaxUint32 || size == 0 || size > uint64(len(b)) {
			return nil, false
		}
		records[i] = recordLocation{metric<<32 | uint64(nodes[index]), uint32(total), uint32(size)}
		index, total = index+1, total+size
	}
	return b, total == uint64(len(b))
}

// decodeUvarint decodes a number and returns the remaining bytes. On malformed input it returns
// MaxUint64, which no field allows. It is a few times faster than binread.
func decodeUvarint(b []byte) (uint64, []byte) {
	if len(b) > 0 && b[0] < 0x80 {
		return uint64(b[0]), b[1:]
	}
	v, n := binary.Uvarint(b)
	if n <= 0 {
		return math.MaxUint64, nil
	}
	return v, b[n:]
}
