package rows

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
)

// A node set lists the numbers of the nodes merged into a fleet row. Its encoding is
// canonical: the smaller of two forms, or the list if they have the same size.
//
//	0      1
//	+------+---------------------------------------------------+
//	| 0    | list: uvarint least, then for each next number    |
//	|      | uvarint (number - number before - 1)              |
//	+------+---------------------------------------------------+
//	| 1    | bitmap: uvarint least, then bytes: bit i, counted |
//	|      | from the lowest of the first, is least + i        |
//	+------+---------------------------------------------------+
//
// The first bit of a bitmap is set and its last byte is not 0.
const (
	encodingList   = 0
	encodingBitmap = 1
)

// ErrNodeSet means that a node set is malformed or contains an unknown node number.
var ErrNodeSet = errors.New("bad node set")

// AppendNodeSet appends the encoding of a set, which must be non-empty and strictly ascending.
func AppendNodeSet(b []byte, set []uint32) []byte {
	least, greatest := set[0], set[len(set)-1]
	list, bitmap := uvarintSize(least), uvarintSize(least)+int(greatest-least)/8+1
	for i := 1; i < len(set) && list <= bitmap; i++ {
		list += uvarintSize(set[i] - set[i-1] - 1)
	}
	if list <= bitmap {
		b = binary.AppendUvarint(append(b, encodingList), uint64(least))
		for i := 1; i < len(set); i++ {
			b = binary.AppendUvarint(b, uint64(set[i]-set[i-1]-1))
		}
		return b
	}
	b = binary.AppendUvarint(append(b, encodingBitmap), uint64(least))
	at := len(b)
	b = append(b, make([]byte, int(greatest-least)/8+1)...)
	for _, n := range set {
		b[at+int(n-least)/8] |= 1 << ((n - least) % 8)
	}
	return b
}

func uvarintSize(n uint32) int { return (bits.Len32(n|1) + 6) / 7 }

// AppendNumbers decodes the node set b, and appends its node numbers to dst in ascending order. It
// fails unless every number is below limit. Unlike CheckNodeSet, it accepts non-canonical
// encodings.
func AppendNumbers(dst []uint32, b []byte, limit uint32) ([]uint32, error) {
	if len(b) < 2 {
		return dst, fmt.Errorf("%w: truncated", ErrNodeSet)
	}
	r := binread.Reader{Rest: b[1:]}
	n := r.Number("least", math.MaxUint32)
	switch {
	case r.Err != nil:
		return dst, fmt.Errorf("%w: %w", ErrNodeSet, r.Err)
	case n >= uint64(limit):
		return dst, fmt.Errorf("%w: node number %d is not below %d", ErrNodeSet, n, limit)
	}
	switch b[0] {
	case encodingList:
		dst = append(dst, uint32(n))
		for len(r.Rest) > 0 {
			if n += r.Number("gap", math.MaxUint32) + 1; n >= uint64(limit) {
				r.Fail("node number %d is not below %d", n, limit)
			}
			if r.Err != nil {
				return dst, fmt.Errorf("%w: %w", ErrNodeSet, r.Err)
			}
			dst = append(dst, uint32(n))
		}
		return dst, nil
	case encodingBitmap:
		return appendBitmapNumbers(dst, r.Rest, n, limit)
	}
	return dst, fmt.Errorf("%w: unknown encoding %d", ErrNodeSet, b[0])
}

// IsBitmap reports whether an encoded set is a bitmap, for which HasNumber takes constant time.
func IsBitmap(b []byte) bool { return len(b) > 0 && b[0] == encodingBitmap }

// HasNumber reports whether an encoded set contains n, without decoding the whole set.
func HasNumber(b []byte, n uint32) (bool, error) {
	if len(b) < 2 || b[0] > encodingBitmap {
		return false, fmt.Errorf("%w: truncated or in an unknown encoding", ErrNodeSet)
	}
	r := binread.Reader{Rest: b[1:]}
	at := r.Number("least", math.MaxUint32)
	if b[0] == encodingBitmap {
		i := int64(n) - int64(at)
		return i >= 0 && i/8 < int64(len(r.Rest)) && r.Rest[i/8]>>(i%8)&1 == 1, r.Err
	}
	for at < uint64(n) && len(r.Rest) > 0 {
		at += r.Number("gap", math.MaxUint32) + 1
	}
	return at == uint64(n), r.Err
}

func appendBitmapNumbers(dst []uint32, b []byte, least uint64, limit uint32) ([]uint32, error) {
	if len(b) == 0 || b[0]&1 == 0 || b[len(b)-1] == 0 {
		return dst, fmt.Errorf("%w: bitmap starts or ends with zeros", ErrNodeSet)
	}
	if greatest := least + uint64(len(b)*8-bits.LeadingZeros8(b[len(b)-1])) - 1; greatest >= uint64(limit) {
		return dst, fmt.Errorf("%w: node number %d is not below %d", ErrNodeSet, greatest, limit)
	}
	for i, x := range b {
		for ; x != 0; x &= x - 1 {
			dst = append(dst, uint32(least)+uint32(i*8+bits.TrailingZeros8(x)))
		}
	}
	return dst, nil
}

// CheckNodeSet decodes a set and rejects an encoding that is not canonical.
func CheckNodeSet(b []byte, limit uint32) ([]uint32, error) {
	set, err := AppendNumbers(nil, b, limit)
	if err != nil {
		return nil, err
	}
	if again := AppendNodeSet(nil, set); string(again) != string(b) {
		return nil, fmt.Errorf("%w: encoding is not canonical", ErrNodeSet)
	}
	return set, nil
}

// NodeSet is a set of node numbers in memory. The zero value is empty.
//
// It is a sparse bitmap, whose pages are allocated on first use. Node numbers are never reused, so
// a set may hold only a few large numbers. Such a set is still cheap.
type NodeSet struct {
	pages []*nodePage // indexed by number / nodesPerPage; nil if never used
	Count int         // size of the set
}

// nodePage is the bitmap of nodesPerPage numbers.
type nodePage struct {
	nonZeroWordMask uint64     // bit i is set if words[i] is not 0
	words           [64]uint64 // number n is bit n%64 of words[n/64%64]
}

const nodesPerPage = 64 * 64

// SizeBytes returns the memory of the set.
func (s *NodeSet) SizeBytes() int {
	size := 8 * cap(s.pages)
	for _, p := range s.pages {
		if p != nil {
			size += 8 * (1 + len(p.words))
		}
	}
	return size
}

// Reset empties the set and keeps its memory.
func (s *NodeSet) Reset() {
	for _, p := range s.pages {
		if p != nil && p.nonZeroWordMask != 0 {
			*p = nodePage{}
		}
	}
	s.Count = 0
}

// Word returns the membership of the numbers 64*i to 64*i+63 as a bit mask.
func (s *NodeSet) Word(i uint32) uint64 {
	if int(i/64) >= len(s.pages) || s.pages[i/64] == nil {
		return 0
	}
	return s.pages[i/64].words[i%64]
}

// Words yields each Word that is not 0 with its index, ascending.
func (s *NodeSet) Words() iter.Seq2[uint32, uint64] {
	return func(yield func(uint32, uint64) bool) {
		for n, p := range s.pages {
			if p == nil {
				continue
			}
			for i := range SetBits(p.nonZeroWordMask) {
				if !yield(uint32(n*64+i), p.words[i]) {
					return
				}
			}
		}
	}
}

// AddWord adds the number 64*i+k to the set for each bit k that is set in x.
func (s *NodeSet) AddWord(i uint32, x uint64) {
	if x == 0 {
		return
	}
	if more := int(i/64) + 1 - len(s.pages); more > 0 {
		s.pages = append(s.pages, make([]*nodePage, more)...)
	}
	p := s.pages[i/64]
	if p == nil {
		p = new(nodePage)
		s.pages[i/64] = p
	}
	s.Count += bits.OnesCount64(x &^ p.words[i%64])
	p.words[i%64] |= x
	p.nonZeroWordMask |= 1 << (i % 64)
}

// Add adds a number, and reports whether it is new.
func (s *NodeSet) Add(n uint32) bool {
	if s.Has(n) {
		return false
	}
	s.AddWord(n/64, 1<<(n%64))
	return true
}

// Remove removes a number, if the set has it.
func (s *NodeSet) Remove(n uint32) {
	if !s.Has(n) {
		return
	}
	p, i := s.pages[n/nodesPerPage], n/64%64
	if p.words[i] &^= 1 << (n % 64); p.words[i] == 0 {
		p.nonZeroWordMask &^= 1 << i
	}
	s.Count--
}

// Has reports whether a number is in the set.
func (s *NodeSet) Has(n uint32) bool { return s.Word(n/64)>>(n%64)&1 == 1 }

// Floor returns the greatest number of the set that is at most n, or -1 if there is none.
func (s *NodeSet) Floor(n int64) int64 {
	for n = min(n, int64(len(s.pages))*nodesPerPage-1); n >= 0; n = n&^(nodesPerPage-1) - 1 {
		p, i := s.pages[n/nodesPerPage], uint64(n)/64%64
		if p == nil {
			continue
		}
		if x := p.words[i] << (63 - n&63); x != 0 {
			return n - int64(bits.LeadingZeros64(x))
		}
		if below := p.nonZeroWordMask & (1<<i - 1); below != 0 {
			j := bits.Len64(below) - 1
			return n&^(nodesPerPage-1) + int64(j*64+bits.Len64(p.words[j])-1)
		}
	}
	return -1
}

// Ceil returns the least number of the set that is at least n, or -1 if there is none.
func (s *NodeSet) Ceil(n int64) int64 {
	for ; n/nodesPerPage < int64(len(s.pages)); n = n&^(nodesPerPage-1) + nodesPerPage {
		p := s.pages[n/nodesPerPage]
		i := uint64(n) / 64 % 64
		if p == nil {
			continue
		}

		if x := p.words[i] >> (n & 63); x != 0 {
			return n + int64(bits.TrailingZeros64(x))
		}
		if above := p.nonZeroWordMask &^ (2<<i - 1); above != 0 {
			j := bits.TrailingZeros64(above)
			return n&^(nodesPerPage-1) + int64(j*64+bits.TrailingZeros64(p.words[j]))
		}
	}
	return -1
}

// Union adds an encoded set whose numbers are below limit.
func (s *NodeSet) Union(b []byte, limit uint32) error {
	switch {
	case IsBitmap(b):
		return s.unionBitmap(b, limit)
	case len(b) < 2 || b[0] != encodingList:
		return fmt.Errorf("%w: truncated or in an unknown encoding", ErrNodeSet)
	}
	for next, rest := uint64(0), b[1:]; len(rest) > 0; next++ {
		var gap uint64
		gap, rest = decodeUvarint(rest)
		if next += gap; max(gap, next) >= uint64(limit) {
			return fmt.Errorf("%w: a node number in the list is out of range", ErrNodeSet)
		}
		s.Add(uint32(next))
	}
	return nil
}

// unionBitmap adds an encoded bitmap 64 numbers at a time, because a query over a day unites
// thousands of sets.
func (s *NodeSet) unionBitmap(b []byte, limit uint32) error {
	r := binread.Reader{Rest: b[1:]}
	least := r.Number("least", math.MaxUint32)
	body := r.Rest
	if len(body) == 0 || least+uint64(len(body)*8-bits.LeadingZeros8(body[len(body)-1])) > uint64(limit) {
		return fmt.Errorf("%w: a node number in the bitmap is out of range", ErrNodeSet)
	}
	at, shift := uint32(least/64), least%64
	var carry uint64
	for len(body) > 0 {
		var x uint64
		if len(body) >= 8 {
			x, body = binary.LittleEndian.Uint64(body), body[8:]
		} else {
			for i, c := range body {
				x |= uint64(c) << (8 * i)
			}
			body = nil
		}
		s.AddWord(at, x<<shift|carry)
		at, carry = at+1, x>>(64-shift)
	}
	s.AddWord(at, carry)
	return nil
}

// All yields the numbers, ascending. The loop body may remove the current one.
func (s *NodeSet) All(yield func(uint32) bool) {
	for i, word := range s.Words() {
		for bit := range SetBits(word) {
			if !yield(64*i + uint32(bit)) {
				return
			}
		}
	}
}

// AppendTo appends the numbers, ascending.
func (s *NodeSet) AppendTo(dst []uint32) []uint32 {
	dst = slices.Grow(dst, s.Count)
	for i, w := range s.Words() {
		for ; w != 0; w &= w - 1 {
			dst = append(dst, i*64+uint32(bits.TrailingZeros64(w)))
		}
	}
	return dst
}
