package sketch

import "bytes"

// appendPayload chooses the payload format for count values, and appends the format byte and the
// payload. It modifies bins.
func appendPayload(b []byte, bins []bin, count uint64, low, span uint32, tmp *scratchBuffers) []byte {
	riceEstimate := estimateRiceSize(bins, low)
	if count <= maxEliasFanoValues {
		if plan := planEliasFano(bins, int(count), low, span); prefersEliasFano(plan.sizeBytes, riceEstimate, len(bins), count) {
			return plan.appendPayload(append(b, formatEliasFano), bins, tmp)
		}
	}
	if mayUseFramesPayload(bins, count, span) {
		start := len(b) + 1
		if b = appendFrames(append(b, formatFrames), bins, low, span); prefersFramesPayload(len(b)-start, riceEstimate) {
			return b
		}
		b = b[:start-1]
	}
	return appendRice(append(b, formatRice), bins, count, low, span)
}

// estimateRiceSize returns a measure that is roughly proportional to the size of the Rice payload,
// for comparing that payload with a faster format. For each bin, it adds the bit length of the
// product of the bin's count and its distance from the previous bin. Computing the exact size would
// take as long as encoding, and would hardly save bytes.
func estimateRiceSize(bins []bin, low uint32) (riceEstimate uint) {
	before := int32(low) - 1
	for k := range bins {
		riceEstimate += bitLength(uint64(uint32(bins[k].index-before)) * min(bins[k].count, 1<<31))
		before = bins[k].index
	}
	return riceEstimate
}

// prefersEliasFano reports whether to choose an Elias-Fano payload of the given size in bytes. That
// is the case unless the Rice payload would be smaller by more than about a ninth. riceEstimate is
// the result of estimateRiceSize. If most values have a bin of their own, the long gaps change the
// ratio between that estimate and the true size.
func prefersEliasFano(size int, riceEstimate uint, bins int, count uint64) bool {
	if 4*uint64(bins) > 3*count {
		return 4*uint(size) <= riceEstimate
	}
	return 48*uint(size) <= 11*riceEstimate
}

// prefersFramesPayload reports whether to choose a frames payload of the given size in bytes. That
// is the case unless the Rice payload would be smaller by more than a sixth, which happens if
// counts fluctuate, as with rounded values.
func prefersFramesPayload(size int, riceEstimate uint) bool { return 4*uint(size) <= riceEstimate }

func mayUseFramesPayload(bins []bin, count uint64, span uint32) bool {
	return count >= minFrameValues && uint64(span) < maxCellsPerBin*uint64(len(bins))
}

// hasCanonicalPayload reports whether the decoded format is the one that appendPayload would
// choose, and whether frames have the bytes that it would write.
func (p *decodedSignBins) hasCanonicalPayload(tmp *scratchBuffers) bool {
	count, riceEstimate := p.valueCount-2, estimateRiceSize(p.bins, p.lowestCell)
	if p.payloadFormat == formatEliasFano {
		return prefersEliasFano(len(p.payload)-1, riceEstimate, len(p.bins), count)
	}
	if count <= maxEliasFanoValues && prefersEliasFano(planEliasFano(p.bins, int(count), p.lowestCell, p.cellSpan).sizeBytes, riceEstimate, len(p.bins), count) {
		return false
	}
	if !mayUseFramesPayload(p.bins, count, p.cellSpan) {
		return p.payloadFormat == formatRice
	}
	tmp.framesPayload = appendFrames(tmp.framesPayload[:0], p.bins, p.lowestCell, p.cellSpan)
	if !prefersFramesPayload(len(tmp.framesPayload), riceEstimate) {
		return p.payloadFormat == formatRice
	}
	return p.payloadFormat == formatFrames && bytes.Equal(p.payload[1:], tmp.framesPayload)
}
