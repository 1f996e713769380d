package sketch

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"math/bits"
	"slices"
)

// This file and reference_decode_test.go hold a reference implementation of encoding version 1,
// which works bit by bit and value by value. Its decoder accepts any readable bytes, and
// re-encoding decides whether they are canonical. The tests compare the optimised code with this
// reference.

// referenceCheck reports whether b is a valid, canonical encoding.
func referenceCheck(b []byte) bool {
	s, ok := referenceDecode(b)
	return ok && referenceIsConsistent(s) && bytes.Equal(referenceEncode(s), b)
}

func referenceEncode(s *Sketch) []byte {
	b := s.appendHeader([]byte{version}, totalCount(s.negative))
	b = referenceAppendBins(s, b, true, s.negative)
	b = referenceAppendBins(s, b, false, s.positive)
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func referenceAppendBins(s *Sketch, b []byte, negative bool, source []bin) []byte {
	count := totalCount(source)
	if count <= 1 {
		return b
	}
	c := binIndexMapOf(s.binShift, s.hasFloats)
	var bins []bin
	for _, x := range source {
		bins = append(bins, bin{int32(c.encodeBinIndex(x.index)), x.count})
	}
	last := len(bins) - 1
	low, high := uint32(bins[0].index), uint32(bins[last].index)
	if _, _, known := s.extremesOfSign(negative); !known {
		b = binary.AppendUvarint(b, uint64(high-low))
	}
	if count == 2 || low == high {
		return b
	}
	bins[0].count--
	bins[last].count--
	bins = slices.DeleteFunc(bins, func(x bin) bool { return x.count == 0 })

	riceEstimate, before := 0, int64(low)-1
	for _, x := range bins {
		riceEstimate += bits.Len64(uint64(int64(x.index)-before) * min(x.count, 1<<31))
		before = int64(x.index)
	}
	if count-2 <= maxEliasFanoValues {
		var values []uint32
		for _, x := range bins {
			for range x.count {
				values = append(values, uint32(x.index))
			}
		}
		most := 11 * riceEstimate
		if float64(len(bins)) > 0.75*float64(count-2) {
			most = 12 * riceEstimate
		}
		if eliasFano := referenceEliasFano(values, low, high-low); 6*8*len(eliasFano) <= most {
			return append(append(b, formatEliasFano), eliasFano...)
		}
	}
	if count-2 >= 4096 && int(high-low) < 4*len(bins) {
		var frames referenceBits
		frames.writeFrames(bins, low, high)
		if 8*len(frames.bytes()) <= 2*riceEstimate {
			return append(append(b, formatFrames), frames.bytes()...)
		}
	}
	var rice referenceBits
	rice.writeRice(bins, count-2, low, high-low)
	return append(append(b, formatRice), rice.bytes()...)
}

// referenceBits is a bit stream that stores each bit in a byte of its own.
type referenceBits struct {
	bits    []byte
	readPos int  // index of the next bit to read
	overran bool // set after a read past the end

	needlessEscapeAt int // if positive, the Rice code with this number, counted from 1, is written with a needless escape
	widenedFrameAt   int // if positive, the frame with this number, counted from 1, is written one bit wider than needed
}

func (p *referenceBits) putBits(v uint64, n uint) {
	for k := range n {
		p.bits = append(p.bits, byte(v>>k&1))
	}
}

func (p *referenceBits) putRice(v uint64, k uint) {
	q := v >> k
	p.needlessEscapeAt--
	if q >= riceEscape || p.needlessEscapeAt == 0 && v > 0 {
		p.putBits(1<<riceEscape-1, riceEscape)
		p.putBits(uint64(bits.Len64(v)-1), 6)
		p.putBits(v, uint(bits.Len64(v)))
		return
	}
	p.putBits(1<<q-1, uint(q)+1)
	p.putBits(v, k)
}

func (p *referenceBits) bytes() []byte {
	b := make([]byte, (len(p.bits)+7)/8)
	for k, bit := range p.bits {
		b[k/8] |= bit << (k % 8)
	}
	return b
}

func referenceBitsOf(b []byte) referenceBits {
	var p referenceBits
	for _, x := range b {
		p.putBits(uint64(x), 8)
	}
	return p
}

func (p *referenceBits) readBits(n uint) (v uint64) {
	for k := range n {
		if p.readPos >= len(p.bits) {
			p.overran = true
			return 0
		}
		v |= uint64(p.bits[p.readPos]) << k
		p.readPos++
	}
	return v
}

func (p *referenceBits) readRice(k uint) uint64 {
	q := uint64(0)
	for q < riceEscape && p.readBits(1) == 1 {
		q++
	}
	if q == riceEscape {
		return p.readBits(uint(p.readBits(6)) + 1)
	}
	return q<<k | p.readBits(k)
}

func (p *referenceBits) writeRice(bins []bin, count uint64, low, span uint32) {
	m := newRiceModel(count, span)
	at := int32(low)
	for len(bins) > 0 {
		x := bins[0]
		if m.meanCount >= denseModeThreshold {
			n := uint64(0)
			if x.index == at {
				n, bins = x.count, bins[1:]
			}
			deviation := encodeDeviationFromMean(n, m.meanCount)
			p.putRice(deviation, m.meanDeviation.riceParameter())
			m.meanCount, m.meanDeviation = m.meanCount.next(n), m.meanDeviation.next(deviation)
			at++
			continue
		}
		bins = bins[1:]
		gap := uint64(x.index - at)
		p.putRice(gap, m.meanGap.riceParameter())
		p.putRice(x.count-1, m.meanCountMinusOne.riceParameter())
		m.meanGap, m.meanCountMinusOne = m.meanGap.next(gap), m.meanCountMinusOne.next(x.count-1)
		m.meanCount = m.meanCount.next(x.count >> bits.Len64(gap))
		at = x.index + 1
	}
}

func (p *referenceBits) readBins(count uint64, low, span uint32) (bins []bin, ok bool) {
	m := newRiceModel(count, span)
	at := uint64(low)
	for count > 0 {
		var n uint64
		if m.meanCount >= denseModeThreshold {
			deviation := p.readRice(m.meanDeviation.riceParameter())
			n = decodeDeviationFromMean(deviation, m.meanCount)
			m.meanCount, m.meanDeviation = m.meanCount.next(n), m.meanDeviation.next(deviation)
		} else {
			gap := p.readRice(m.meanGap.riceParameter())
			n = p.readRice(m.meanCountMinusOne.riceParameter()) + 1
			if gap > uint64(span) || n == 0 {
				return nil, false
			}
			m.meanGap, m.meanCountMinusOne = m.meanGap.next(gap), m.meanCountMinusOne.next(n-1)
			m.meanCount = m.meanCount.next(n >> bits.Len64(gap))
			at += gap
		}
		if at > uint64(low)+uint64(span) || n > count || p.overran {
			return nil, false
		}
		if n > 0 {
			bins = append(bins, bin{int32(at), n})
		}
		count -= n
		at++
	}
	return bins, true
}

func (p *referenceBits) writeFrames(bins []bin, low, high uint32) {
	counts := make([]uint64, (high-low)/8*8+8)
	for _, x := range bins {
		counts[uint32(x.index)-low] = x.count
	}
	width, least := 0, int64(0)
	for frame := range slices.Chunk(counts, 8) {
		w, l := bits.Len64(slices.Max(frame)-slices.Min(frame)), int64(slices.Min(frame))
		if p.widenedFrameAt--; p.widenedFrameAt == 0 {
			w++
		}
		p.putRice(referenceZigzag(int64(w-width)), 0)
		p.putRice(referenceZigzag(l-least), uint(max(0, w-2)))
		for _, n := range frame {
			p.putBits(n-uint64(l), uint(w))
		}
		width, least = w, l
	}
}

// referenceZigzag maps 0, -1, 1, -2 … to 0, 1, 2, 3 …
func referenceZigzag(d int64) uint64 {
	if d < 0 {
		return uint64(-d)*2 - 1
	}
	return uint64(d) * 2
}

func (p *referenceBits) readFrames(count uint64, low, span uint32) (bins []bin, ok bool) {
	decodeZigzag := func(v uint64) int64 {
		if v%2 == 1 {
			return -int64(v/2) - 1
		}
		return int64(v / 2)
	}
	width, least := int64(0), int64(0)
	for at := uint64(0); at <= uint64(span); at += 8 {
		width += decodeZigzag(p.readRice(0))
		if width < 0 || width > 63 {
			return nil, false
		}
		least += decodeZigzag(p.readRice(uint(max(0, width-2))))
		for k := range uint64(8) {
			n := uint64(least) + p.readBits(uint(width))
			if p.overran || least < 0 || n > count || at+k > uint64(span) && n > 0 {
				return nil, false
			}
			count -= n
			if n > 0 {
				bins = append(bins, bin{int32(uint64(low) + at + k), n})
			}
		}
	}
	return bins, count == 0
}

// referenceLowBits increases the number of low bits for as long as that shortens the Elias-Fano
// payload.
func referenceLowBits(n int, span uint32) (l uint, low, high int) {
	size := func(l uint) int { return (n*int(l)+7)/8 + (n+int(span>>l)+7)/8 }
	for size(l+1) < size(l) {
		l++
	}
	return l, (n*int(l) + 7) / 8, (n + int(span>>l) + 7) / 8
}

func referenceEliasFano(x []uint32, low, span uint32) []byte {
	var gaps, lower, upper referenceBits
	t, high, start := tailValueCount(len(x)), low+span, initialMeanTailGap(span)
	gap := start
	for _, v := range x[:t] {
		gaps.putRice(uint64(v-low), gap.riceParameter())
		gap = gap.next(uint64(v - low))
		low = v
	}
	gap = start
	for k := range t {
		v := x[len(x)-1-k]
		gaps.putRice(uint64(high-v), gap.riceParameter())
		gap = gap.next(uint64(high - v))
		high = v
	}
	x = x[t : len(x)-t]
	l, _, bitmap := referenceLowBits(len(x), high-low)
	upper.bits = make([]byte, bitmap*8)
	for k, v := range x {
		lower.putBits(uint64(v-low), l)
		upper.bits[int((v-low)>>l)+k] = 1
	}
	return slices.Concat(gaps.bytes(), lower.bytes(), upper.bytes())
}

func (p *referenceBits) skipToByteBoundary() { p.readPos = (p.readPos + 7) / 8 * 8 }

func (p *referenceBits) readEliasFano(n int, low, span uint32) (bins []bin, ok bool) {
	t, high, start := tailValueCount(n), uint64(low)+uint64(span), initialMeanTailGap(span)
	first := uint64(low)
	x := make([]uint64, n)
	gap := start
	for k := range t {
		v := p.readRice(gap.riceParameter())
		gap = gap.next(v)
		first += v
		if v > uint64(span) {
			return nil, false
		}
		x[k] = first
	}
	gap = start
	for k := range t {
		v := p.readRice(gap.riceParameter())
		gap = gap.next(v)
		if v > high-first {
			return nil, false
		}
		high -= v
		x[n-1-k] = high
	}
	p.skipToByteBoundary()
	if first > high || p.overran {
		return nil, false
	}
	middle := x[t : n-t]
	l, lower, bitmap := referenceLowBits(len(middle), uint32(high-first))
	lows, set := *p, *p
	set.readPos += lower * 8
	p.readPos = set.readPos + bitmap*8
	for k, bit := 0, 0; k < len(middle); bit++ {
		if bit >= bitmap*8 || set.overran {
			return nil, false
		}
		if set.readBits(1) == 1 {
			middle[k] = first + uint64(bit-k)<<l + lows.readBits(l)
			k++
		}
	}
	if !slices.IsSorted(x) || x[n-1] > uint64(low)+uint64(span) {
		return nil, false
	}
	for _, v := range x {
		bins = addBin(bins, bin{int32(v), 1})
	}
	return bins, true
}
