package sketch

import "math"

// counterPage holds the 64-bit counters of one octave and sign. Their high halves are allocated at
// the first overflow of a low half, which is rare on a node.
type counterPage struct {
	low  [1 << maxScale]uint32
	high *[1 << maxScale]uint32
}

func (p *counterPage) increment(slot uint8) {
	if p.low[slot]++; p.low[slot] == 0 {
		p.addCarry(slot, 1)
	}
}

func (p *counterPage) add(slot uint8, n uint64) {
	sum := uint64(p.low[slot]) + n&math.MaxUint32
	p.low[slot] = uint32(sum)
	if carry := n>>32 + sum>>32; carry > 0 {
		p.addCarry(slot, uint32(carry))
	}
}

func (p *counterPage) addCarry(slot uint8, n uint32) {
	if p.high == nil {
		p.high = new([1 << maxScale]uint32)
	}
	p.high[slot] += n
}

func (p *counterPage) count(slot int) uint64 {
	n := uint64(p.low[slot])
	if p.high != nil {
		n |= uint64(p.high[slot]) << 32
	}
	return n
}

// countUsed returns the number of non-zero counters. p may be nil.
func (p *counterPage) countUsed() (n int) {
	if p == nil {
		return 0
	}
	for slot := range p.low {
		if p.count(slot) > 0 {
			n++
		}
	}
	return n
}

// clear zeroes all counters, and reports whether any was non-zero.
func (p *counterPage) clear() (used bool) {
	used = p.countUsed() > 0
	*p = counterPage{}
	return used
}

// appendTo appends the non-zero counters as bins. first is the bin index of slot 0.
func (p *counterPage) appendTo(bins []bin, first int32) []bin {
	for slot := range p.low {
		if n := p.count(slot); n > 0 {
			bins = append(bins, bin{first + int32(slot), n})
		}
	}
	return bins
}
