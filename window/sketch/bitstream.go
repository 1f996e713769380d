package sketch

import (
	"encoding/binary"
	"math/bits"
)

// bitWriter appends bits to a byte slice, least significant bit first.
type bitWriter struct {
	output    []byte
	bitBuffer uint64
	bitCount  uint // number of bits in bitBuffer; below 8 between calls
}

// putBits appends the lowest n bits of v, for n ≤ 56. The higher bits of v must be zero.
func (w *bitWriter) putBits(v uint64, n uint) {
	w.bitBuffer |= v << (w.bitCount & 63)
	w.bitCount += n
	whole := w.bitCount >> 3
	w.output = binary.LittleEndian.AppendUint64(w.output, w.bitBuffer)[:len(w.output)+int(whole)]
	w.bitBuffer >>= whole << 3 & 63
	w.bitCount &= 7
}

// flush pads the output with zero bits to a whole byte, and returns it.
func (w *bitWriter) flush() []byte {
	if w.bitCount > 0 {
		w.output = append(w.output, byte(w.bitBuffer))
		w.bitBuffer, w.bitCount = 0, 0
	}
	return w.output
}

// putBits64 appends the lowest n bits of v, for n ≤ 64. The higher bits of v must be zero.
func (w *bitWriter) putBits64(v uint64, n uint) {
	low := min(n, 32)
	w.putBits(v&(1<<low-1), low)
	w.putBits(v>>low, n-low)
}

// riceEscape limits the unary part of a Rice code, so that no code exceeds 85 bits. A run of this
// many 1s marks an escaped number. The number's bit length follows, and then its bits.
const riceEscape = 15

// writeRice appends the Rice code of v: v>>k in unary, a zero bit, and the lowest k bits of v.
func (w *bitWriter) writeRice(v uint64, k uint) {
	if q := uint(min(v>>k, riceEscape)); q < riceEscape && k <= 32 {
		w.putBits(1<<q-1|v&(1<<k-1)<<(q+1), q+1+k)
		return
	}
	w.writeRiceSlow(v, k)
}

// riceLength returns the length in bits of the Rice code of v.
func riceLength(v uint64, k uint) uint {
	if q := uint(min(v>>(k&63), riceEscape)); q < riceEscape {
		return q + 1 + k
	}
	return riceEscape + 6 + uint(bits.Len64(v))
}

func (w *bitWriter) writeRiceSlow(v uint64, k uint) {
	if q := uint(min(v>>k, riceEscape)); q < riceEscape {
		w.putBits(1<<q-1, q+1)
	} else {
		k = uint(bits.Len64(v))
		w.putBits(1<<riceEscape-1, riceEscape)
		w.putBits(uint64(k-1), 6)
	}
	w.putBits64(v&(1<<k-1), k)
}

// bitReader reads the output of a bitWriter. Reading past the end yields zeros and sets failed.
type bitReader struct {
	input     []byte
	pos       int // offset in b of the next byte to load
	bitBuffer uint64
	bitCount  uint // number of bits in bitBuffer
	failed    bool // set after a read past the end, or a non-canonical code
}

// fillBuffer loads bytes until bitBuffer has at least 56 bits, or the input is exhausted.
func (r *bitReader) fillBuffer() {
	if r.pos+8 <= len(r.input) {
		r.bitBuffer |= binary.LittleEndian.Uint64(r.input[r.pos:]) << (r.bitCount & 63)
		r.pos += int(63-r.bitCount) >> 3
		r.bitCount |= 56
		return
	}
	for ; r.bitCount <= 56 && r.pos < len(r.input); r.bitCount += 8 {
		r.bitBuffer |= uint64(r.input[r.pos]) << (r.bitCount & 63)
		r.pos++
	}
}

// trailingOnes returns the number of consecutive one bits at the low end of acc, capped at 31.
func trailingOnes(acc uint64) uint {
	const enough = 1<<64 - 1<<31 // makes the operand non-zero, so that the compiler omits its zero check
	return uint(bits.TrailingZeros64(^acc | enough))
}

// readBits reads n ≤ 32 bits.
func (r *bitReader) readBits(n uint) uint64 {
	if r.bitCount < n {
		r.fillBuffer()
	}
	v := r.bitBuffer & (1<<n - 1)
	r.skipBits(n)
	return v
}

// readBits64 reads n ≤ 64 bits.
func (r *bitReader) readBits64(n uint) uint64 {
	low := r.readBits(min(n, 32))
	return r.readBits(n-min(n, 32))<<32 | low
}

func (r *bitReader) skipBits(n uint) {
	if n > r.bitCount {
		r.failed = true
		r.bitBuffer, r.bitCount = 0, 0
		return
	}
	r.bitBuffer >>= n
	r.bitCount -= n
}

// readRice reads a Rice code with parameter k.
func (r *bitReader) readRice(k uint) uint64 {
	r.fillBuffer()
	q := uint(bits.TrailingZeros64(^r.bitBuffer))
	if used := q + 1 + k; q < riceEscape && used <= r.bitCount {
		v := r.bitBuffer >> (q + 1) & (1<<k - 1)
		r.bitBuffer >>= used
		r.bitCount -= used
		return uint64(q)<<k | v
	}
	return r.readRiceSlow(q, k)
}

// readRiceSlow is the slow path of readRice, for escaped numbers and for codes longer than the
// buffered bits.
func (r *bitReader) readRiceSlow(q, k uint) uint64 {
	if q < riceEscape {
		r.skipBits(q + 1)
		return uint64(q)<<k | r.readBits64(k)
	}
	r.skipBits(riceEscape)
	length := uint(r.readBits(6)) + 1
	v := r.readBits64(length)
	if uint(bits.Len64(v)) != length || v>>k < riceEscape {
		r.failed = true // non-canonical: the number was escaped needlessly, or its stated bit length is wrong
	}
	return v
}

// remainingBytes returns the unread bytes. It returns false if the input was truncated, had
// non-zero padding, or had a non-canonical code.
func (r *bitReader) remainingBytes() ([]byte, bool) {
	whole := r.bitCount / 8
	padding := r.bitBuffer & (1<<(r.bitCount%8) - 1)
	return r.input[r.pos-int(whole):], !r.failed && padding == 0
}

// randomAccessBits reads the output of a bitWriter at any bit position. Bits past the end are zero.
// For short inputs it is faster than a bitReader, which loads the last seven bytes one by one.
type randomAccessBits struct {
	input             []byte
	lastWord          uint64 // the last 8 bytes, or all if there are fewer
	lastWordBitOffset uint   // bit position at which lastWord starts
}

func (s *randomAccessBits) setInput(b []byte) {
	s.input = b
	switch n := len(b); {
	case n >= 8:
		s.lastWord, s.lastWordBitOffset = binary.LittleEndian.Uint64(b[n-8:]), uint(n-8)*8
	case n >= 4:
		s.lastWord, s.lastWordBitOffset = uint64(binary.LittleEndian.Uint32(b))|uint64(binary.LittleEndian.Uint32(b[n-4:]))<<(uint(n-4)*8), 0
	default:
		s.lastWord, s.lastWordBitOffset = loadPartialWord(b), 0
	}
}

func (s *randomAccessBits) sizeBits() uint { return 8 * uint(len(s.input)) }

const peekBits = 57

// peek returns at least peekBits bits, starting at bit position at.
func (s *randomAccessBits) peek(at uint) uint64 {
	if at >= s.lastWordBitOffset {
		return s.lastWord >> (at - s.lastWordBitOffset)
	}
	return binary.LittleEndian.Uint64(s.input[at/8:at/8+8]) >> (at % 8)
}

// peek64 returns 64 bits, starting at bit position at.
func (s *randomAccessBits) peek64(at uint) uint64 { return s.peek(at) | s.peek(at+32)<<32 }

// riceAt decodes the Rice code with parameter k ≤ 40 at bit position at, and returns the position
// after it.
func (s *randomAccessBits) riceAt(at, k uint) (v uint64, next uint) {
	word := s.peek(at)
	if v, n := decodeShortRice(word, k); n-k <= riceEscape {
		return v, at + n
	}
	n := uint(word>>riceEscape&63) + 1
	at += riceEscape + 6
	return s.peek64(at) & (1<<n - 1), at + n
}

// decodeShortRice decodes the Rice code at the start of word. It returns the value, and the code's
// length n in bits. It cannot decode escaped numbers, so v is invalid if n-k > riceEscape.
func decodeShortRice(word uint64, k uint) (v uint64, n uint) {
	q := trailingOnes(word)
	return uint64(q)<<(k&63) | word>>((q+1)&63)&lowMask(k), q + 1 + k
}

// lowMask returns a mask of the lowest n bits, for n < 64.
func lowMask(n uint) uint64 { return 1<<(n&63) - 1 }
