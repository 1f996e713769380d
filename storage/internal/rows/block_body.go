package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/klauspost/compress/zstd"
)

// The body of a block encodes its records as follows:
//
//	body:   uvarint nodes . per node: uvarint gap to the one before . per record: header . values
//	header: u8 gap * 32 + size . uvarint (gap - 7), if gap is 7 . uvarint size, if size is 0
//
// The body first lists the distinct node numbers of the records. The list is short, because
// neighbouring metrics mostly come from the same pods. The list gives each record a position:
//
//	metric * length of the list + index of the record's node in the list
//
// A record's header holds the size of its value, and the gap since the previous record's position.
// Most headers take one byte. The body of an empty block is a zero byte.
const (
	headerSizeBits = 5
	longGapMarker  = 1<<(8-headerSizeBits) - 1

	// recordOverheadBytes estimates the space that a record needs in a block, in addition to its
	// value.
	recordOverheadBytes = 2

	// Blocks of sketches are compressed only if their records average at most maxCompressibleRecordBytes bytes.
	// Larger sketches are entropy-coded already.
	maxCompressibleRecordBytes = 128

	// maxDecompressedBodyBytes limits the size of a block's body after decompression.
	maxDecompressedBodyBytes = 64 << 10

	// A block is stored compressed only if compression saves at least 1/minSavingDivisor of its
	// size. A smaller saving is not worth the time to decompress.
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

// blockBodyEncoder encodes the records of a block. It reuses its buffers from block to block.
type blockBodyEncoder struct {
	nodes                          []uint32
	uncompressedBuf, compressedBuf []byte
	dictionary                     dictionaryEncoder
}

// encodeWithDictionary is like encode for sketch rows. It returns false if a dictionary cannot make them smaller.
func (e *blockBodyEncoder) encodeWithDictionary(records []recordLocation, data []byte, hasSets bool) (body []byte, ok bool) {
	d := &e.dictionary
	if !d.compress(records, data, hasSets) {
		return nil, false
	}
	b, plainBytes := d.append(e.compressedBuf[:0]), 0
	for _, r := range records {
		plainBytes += int(r.sizeBytes)
	}
	e.compressedBuf = append(e.appendRecordHeaders(e.appendNodeList(b, records), d.records), d.data...)
	return e.compressedBuf, len(b)+len(d.data) < plainBytes
}

// encode serialises records as the body of a block, taking their values from data. It compresses
// the body if the records average at most maxRecordBytes. The result is valid until the next call.
func (e *blockBodyEncoder) encode(records []recordLocation, data []byte, maxRecordBytes int) (body []byte, compressed bool) {
	b := e.appendRecordHeaders(e.appendNodeList(e.uncompressedBuf[:0], records), records)
	for _, r := range records {
		b = append(b, data[r.offset:][:r.sizeBytes]...)
	}
	e.uncompressedBuf = b
	if len(records) < 2 || len(b) > min(maxRecordBytes*len(records), maxDecompressedBodyBytes) {
		return b, false
	}
	if e.compressedBuf = compressor.EncodeAll(b, e.compressedBuf[:0]); len(e.compressedBuf) > len(b)-len(b)/minSavingDivisor {
		return b, false
	}
	return e.compressedBuf, true
}

// appendNodeList appends the distinct node numbers of the records to b, and also stores them in
// e.nodes.
func (e *blockBodyEncoder) appendNodeList(b []byte, records []recordLocation) []byte {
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

func (e *blockBodyEncoder) appendRecordHeaders(b []byte, records []recordLocation) []byte {
	next := uint64(0)
	for _, r := range records {
		index, _ := slices.BinarySearch(e.nodes, uint32(r.id))
		position := r.id>>32*uint64(len(e.nodes)) + uint64(index)
		gap, at := position-next, len(b)
		b = append(b, byte(min(gap, longGapMarker))<<headerSizeBits)
		if gap >= longGapMarker {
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

// decodeInto sets the records, data and dictionary of b. They alias the body, unless it is a zstd frame.
func (eb *encodedBlock) decodeInto(b *block) (err error) {
	body := eb.body
	if eb.isCompressed && len(body) > 0 && body[0] == dictionaryTag {
		if b.dictionary, body = parseDictionary(body); b.dictionary == nil {
			return errMalformedBlock
		}
	} else if eb.isCompressed {
		if body, err = decompressor.DecodeAll(body, nil); err != nil {
			return fmt.Errorf("%w: %w", errMalformedBlock, err)
		}
	}
	var buf [64]uint32
	nodes, body, ok := decodeNodeList(buf[:0], body)
	if !ok || eb.recordCount > len(body) || len(nodes) > eb.recordCount || len(nodes) == 0 && eb.recordCount > 0 {
		return errMalformedBlock
	}
	records := make([]recordLocation, eb.recordCount)
	data, ok := decodeRecordHeaders(records, nodes, body)
	if n := len(records); !ok || n > 0 && (records[0].id < eb.firstID(eb.key.Start) || records[n-1].id > eb.key.metricAndNodeID()) {
		return errMalformedBlock
	}
	b.records, b.data = records, slices.Clip(data)
	return nil
}

func decodeNodeList(dst []uint32, b []byte) (nodes []uint32, rest []byte, ok bool) {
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

// decodeRecordHeaders fills in records from the encoded headers at the start of b. It returns the
// rest of b, which holds the values.
func decodeRecordHeaders(records []recordLocation, nodes []uint32, b []byte) (data []byte, ok bool) {
	var metric, index, total uint64
	width := uint64(len(nodes))
	for i := range records {
		if len(b) == 0 {
			return nil, false
		}
		gap, size := uint64(b[0]>>headerSizeBits), uint64(b[0]&(1<<headerSizeBits-1))
		b = b[1:]
		if gap == longGapMarker {
			if gap, b = decodeUvarint(b); gap > math.MaxInt64 {
				return nil, false
			}
			gap += longGapMarker
		}
		if size == 0 {
			size, b = decodeUvarint(b)
		}
		index += gap
		if width == 1 { // saves a division for each recent fleet row
			metric, index = metric+index, 0
		} else if index >= width {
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
