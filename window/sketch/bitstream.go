package sketch

import (
	"encoding/binary"
	"math/bits"
)

// bitWriter appends bits to a byte slice, least significant bit first.
type bitWriter struct {
	b   []byte
	acc uint64
	n   uint // number of bits in acc; below 8 between calls
}

// put appends the lowest n bits of v, for n ≤ 56. The higher bits of v must be zero.
func (w *bitWriter) put(v uint64, n uint) {
	w.acc |= v << (w.n & 63)
	w.n += n
	whole := w.n >> 3
	w.b = binary.LittleEndian.AppendUint64(w.b, w.acc)[:len(w.b)+int(whole)]
	w.acc >>= whole << 3 & 63
	w.n &= 7
}

// flush pads the output with zero bits to a whole byte, and returns it.
func (w *bitWriter) flush() []byte {
	if w.n > 0 {
		w.b = append(w.b, byte(w.acc))
		w.acc, w.n = 0, 0
	}
	return w.b
}

// putBits64 is like put for n ≤ 64.
func (w *bitWriter) putBits64(v uint64, n uint) {
	low := min(n, 32)
	w.put(v&(1<<low-1), low)
	w.put(v>>low, n-low)
}

// riceEscape is the unary prefix that introduces an escaped number: its bit length, and then the
// number itself. It limits every code to 85 bits.
const riceEscape = 15

// writeRice appends the Rice code of v: v>>k in unary, a zero bit, and the lowest k bits of v.
func (w *bitWriter) writeRice(v uint64, k uint) {
	if q := uint(v >> k); q < riceEscape && k <= 32 {
		w.put(1<<q-1|v&(1<<k-1)<<(q+1), q+1+k)
		return
	}
	w.writeRiceSlow(v, k)
}

// riceLength returns the length in bits of the Rice code of v.
func riceLength(v uint64, k uint) uint {
	if q := uint(v >> (k & 63)); q < riceEscape {
		return q + 1 + k
	}
	return riceEscape + 6 + uint(bits.Len64(v))
}

func (w *bitWriter) writeRiceSlow(v uint64, k uint) {
	if q := uint(v >> k); q < riceEscape {
		w.put(1<<q-1, q+1)
	} else {
		k = uint(bits.Len64(v))
		w.put(1<<riceEscape-1, riceEscape)
		w.put(uint64(k-1), 6)
	}
	w.putBits64(v&(1<<k-1), k)
}

// bitReader reads the output of a bitWriter. Reading past the end yields zeros and sets bad.
type bitReader struct {
	b   []byte
	pos int // offset in b of the next byte to load
	acc uint64
	n   uint // number of bits in acc
	bad bool // set after a read past the end, or a non-canonical code
}

// fill loads bytes until acc has at least 56 bits, or the input is exhausted.
func (r *bitReader) fill() {
	if r.pos+8 <= len(r.b) {
		r.acc |= binary.LittleEndian.Uint64(r.b[r.pos:]) << (r.n & 63)
		r.pos += int(63-r.n) >> 3
		r.n |= 56
		return
	}
	for ; r.n <= 56 && r.pos < len(r.b); r.n += 8 {
		r.acc |= uint64(r.b[r.pos]) << (r.n & 63)
		r.pos++
	}
}

// refill is like fill for hot loops that keep acc and n in local variables. At least eight bytes
// must remain.
func (r *bitReader) refill(acc uint64, n uint) (uint64, uint) {
	acc |= binary.LittleEndian.Uint64(r.b[r.pos:]) << (n & 63)
	r.pos += int(63-n) >> 3
	return acc, n | 56
}

// trailingOnes returns the number of consecutive one bits at the low end of acc, capped at 31.
func trailingOnes(acc uint64) uint {
	const enough = 1<<64 - 1<<31 // makes the operand non-zero, so that the compiler omits its zero check
	return uint(bits.TrailingZeros64(^acc | enough))
}

// readBits reads n ≤ 32 bits.
func (r *bitReader) readBits(n uint) uint64 {
	if r.n < n {
		r.fill()
	}
	v := r.acc & (1<<n - 1)
	r.skipBits(n)
	return v
}

// readBits64 reads n ≤ 64 bits.
func (r *bitReader) readBits64(n uint) uint64 {
	low := r.readBits(min(n, 32))
	return r.readBits(n-min(n, 32))<<32 | low
}

func (r *bitReader) skipBits(n uint) {
	if n > r.n {
		r.bad = true
		r.acc, r.n = 0, 0
		return
	}
	r.acc >>= n
	r.n -= n
}

// readRice reads a Rice code with parameter k.
func (r *bitReader) readRice(k uint) uint64 {
	r.fill()
	q := uint(bits.TrailingZeros64(^r.acc))
	if used := q + 1 + k; q < riceEscape && used <= r.n {
		v := r.acc >> (q + 1) & (1<<k - 1)
		r.acc >>= used
		r.n -= used
		return uint64(q)<<k | v
	}
	return r.readRiceSlow(q, k)
}

// readRiceSlow is the slow path of rice, for escapes and for codes longer than the bits in acc.
func (r *bitReader) readRiceSlow(q, k uint) uint64 {
	if q < riceEscape {
		r.skipBits(q + 1)
		return uint64(q)<<k | r.readBits64(k)
	}
	r.skipBits(riceEscape)
	length := uint(r.readBits(6)) + 1
	v := r.readBits64(length)
	if uint(bits.Len64(v)) != length || v>>k < riceEscape {
		r.bad = true // non-canonical: the number needs no escape, or has another length
	}
	return v
}

// remainingBytes returns the unread bytes. It returns false if the input was truncated, had non-zero padding,
// or had a non-canonical code.
func (r *bitReader) remainingBytes() ([]byte, bool) {
	whole := r.n / 8
	padding := r.acc & (1<<(r.n%8) - 1)
	return r.b[r.pos-int(whole):], !r.bad && padding == 0
}

// bitString gives random access to the output of a bitWriter. Bits past the end are zero. For short
// inputs it is faster than a bitReader, which loads the last seven bytes one by one.
type bitString struct {
	b                 []byte
	lastWord          uint64 // the last 8 bytes, or all if there are fewer
	lastWordBitOffset uint   // bit position at which tail starts
}

func (s *bitString) set(b []byte) {
	s.b = b
	switch n := len(b); {
	case n >= 8:
		s.lastWord, s.lastWordBitOffset = binary.LittleEndian.Uint64(b[n-8:]), uint(n-8)*8
	case n >= 4:
		s.lastWord, s.lastWordBitOffset = uint64(binary.LittleEndian.Uint32(b))|uint64(binary.LittleEndian.Uint32(b[n-4:]))<<(uint(n-4)*8), 0
	default:
		s.lastWord, s.lastWordBitOffset = loadPartialWord(b), 0
	}
}

func (s *bitString) size() uint { return 8 * uint(len(s.b)) }

// peek returns at least 57 bits, starting at bit position at.
func (s *bitString) peek(at uint) uint64 {
	if at >= s.lastWordBitOffset {
		return s.lastWord >> (at - s.lastWordBitOffset)
	}
	return binary.LittleEndian.Uint64(s.b[at/8:]) >> (at % 8)
}

// peek64 returns 64 bits, starting at bit position at.
func (s *bitString) peek64(at uint) uint64 { return s.peek(at) | s.peek(at+32)<<32 }

// riceAt decodes the Rice code with parameter k ≤ 40 at bit position at, and returns the position
// after it.
func (s *bitString) riceAt(at, k uint) (v uint64, next uint) {
	word := s.peek(at)
	if v, n := decodeShortRice(word, k); n-k <= riceEscape {
		return v, at + n
	}
	n := uint(word>>riceEscape&63) + 1
	at += riceEscape + 6
	return s.peek64(at) & (1<<n - 1), at + n
}

// decodeShortRice returns the Rice code at the start of a word and its length n. If n-k exceeds
// riceEscape, it is an escape and v is not valid.
func decodeShortRice(word uint64, k uint) (v uint64, n uint) {
	q := trailingOnes(word)
	return uint64(q)<<(k&63) | word>>((q+1)&63)&lowMask(k), q + 1 + k
}

// lowMask returns a mask of the lowest n bits, for n < 64.
func lowMask(n uint) uint64 { return 1<<(n&63) - 1 }
