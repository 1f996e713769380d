package sketch

import (
	"encoding/binary"
	"math"
	"math/bits"
)

// Split is a compact sketch of explicit buckets, divided into its encoded fields. A container that stores
// edges apart from counts can pass it to Vectors without assembling the sketch. layers_encoding.go
// describes the fields.
type Split struct {
	PrecisionShift, RangeFlags uint8
	SumPosition                uint64 // in zigzag form
	Sum, Extremes              []byte

	// Counts[i] may be 0, and belongs to the bucket between edges i and i+1. Further edges are ignored.
	Edges  []byte
	Counts []uint64
}

// parse splits a compact sketch, and reuses s.Edges and s.Counts. It returns false unless the sketch has
// only explicit buckets, whose edges are not rounded.
func (s *Split) parse(compact []byte) bool {
	if len(compact) < 2 || compact[0] != tagGeneral|layeredVersion || compact[1]&^flagPrecisionShift != flagRanges {
		return false
	}
	in := byteReader{unread: compact[2:]}
	*s = Split{PrecisionShift: compact[1] & flagPrecisionShift, Edges: s.Edges[:0], Counts: s.Counts[:0]}
	if n := in.readUvarint(); n > 0 {
		s.SumPosition, s.Sum = in.readUvarint(), in.readBytes(n)
	}
	baseSize := in.readByte()
	readEdge := func() []byte {
		_, size := edgeCode(in.unread)
		return in.readBytes(uint64(size))
	}
	s.RangeFlags = in.readByte()
	s.Extremes = in.unread
	for range bits.OnesCount8(s.RangeFlags & (rangesMinWritten | rangesMaxWritten)) {
		readEdge()
	}
	for len(in.unread) > 0 {
		head := in.readUvarint()
		if head&1 == 0 {
			s.Edges = append(s.Edges, readEdge()...)
			if len(s.Counts) > 0 {
				s.Counts = append(s.Counts, 0)
			}
		} else if len(s.Counts) == 0 {
			return false
		}
		s.Edges, s.Counts = append(s.Edges, readEdge()...), append(s.Counts, head>>1)
	}
	return in.firstError == "" && baseSize == 0 && s.RangeFlags < rangesRounded
}

// edgeCode returns a number that identifies the encoded edge at the start of b, and its size. If there is
// no such number, the size exceeds len(b).
func edgeCode(b []byte) (code uint64, size int) {
	if len(b) >= 8 {
		code = binary.LittleEndian.Uint64(b)
	} else {
		for i, x := range b {
			code |= uint64(x) << (8 * i)
		}
	}
	// A decimal has at most 7 bytes, so its code differs from the bits of all but the tiniest floats.
	if size = bits.TrailingZeros64(^code&0x8080808080808080)>>3 + 1; code%(1<<edgeKindBits) != edgeFloat && size < 8 {
		return code & (1<<(8*size&63) - 1), size
	}
	if len(b) > 8 && b[0] == edgeFloat && b[8] != 0 {
		return binary.LittleEndian.Uint64(b[1:]), 9
	}
	return 0, math.MaxInt32
}

// shortSum decodes the sum. It returns false unless the sum fits the first three limbs. The last one is for carries.
func (s *Split) shortSum() (sum shortSum, ok bool) {
	n := len(s.Sum)
	first := (int64(s.SumPosition>>1) ^ -int64(s.SumPosition&1)) + sumUnitsByteIndex - 8*shortSumFirstLimb
	if n == 0 || first < 0 || first > int64(8*(len(sum)-1)-n) || s.Sum[n-1] >= 0x80 {
		return sum, n == 0
	}
	var digits [8 * len(sum)]byte
	copy(digits[first:], s.Sum)
	for i := range sum {
		sum[i] = binary.LittleEndian.Uint64(digits[8*i:])
	}
	return sum, true
}
