package sketch

import "bytes"

// appendPayload chooses a format for the bins, and appends the format byte and the encoded bins. It
// modifies bins.
func appendPayload(b []byte, bins []bin, numValues uint64, firstIndex, indexSpan uint32, tmp *scratchBuffers) []byte {
	riceEstimate := estimateRiceSize(bins, firstIndex)
	if numValues <= maxEliasFanoValues {
		if plan := planEliasFano(bins, int(numValues), firstIndex, indexSpan); prefersEliasFano(plan.sizeBytes, riceEstimate, len(bins), numValues) {
			return plan.appendPayload(append(b, formatEliasFano), bins, tmp)
		}
	}
	if isDenseEnoughForFrames(bins, numValues, indexSpan) {
		start := len(b) + 1
		if b = appendFrames(append(b, formatFrames), bins, firstIndex, indexSpan); prefersFramesOverRiceCoding(len(b)-start, riceEstimate) {
			return b
		}
		b = b[:start-1]
	}
	return appendRice(append(b, formatRice), bins, numValues, firstIndex, indexSpan)
}

// estimateRiceSize returns a number that is roughly proportional to the size of the bins in Rice
// coding. The encoder uses it to choose a format. Computing the exact size would take as long as
// encoding, and would hardly improve the choice.
func estimateRiceSize(bins []bin, low uint32) (riceEstimate uint) {
	before := int32(low) - 1
	for k := range bins {
		riceEstimate += bitLength(uint64(uint32(bins[k].index-before)) * min(bins[k].count, 1<<31))
		before = bins[k].index
	}
	return riceEstimate
}

// prefersEliasFano reports whether to use Elias-Fano instead of Rice coding. Elias-Fano is faster,
// so it wins unless Rice coding is smaller by more than about a ninth. sizeBytes is the Elias-Fano
// size, and riceEstimate the result of estimateRiceSize.
func prefersEliasFano(sizeBytes int, riceEstimate uint, numBins int, numValues uint64) bool {
	if 4*uint64(numBins) > 3*numValues { // most values have their own bin, so the estimate scales differently
		return 4*uint(sizeBytes) <= riceEstimate
	}
	return 48*uint(sizeBytes) <= 11*riceEstimate
}

// prefersFramesOverRiceCoding reports whether to encode the bin counts in fixed-width frames, which
// take size bytes. Frames are faster, so they win unless Rice coding is smaller by more than a
// sixth. That happens if the counts fluctuate, as with rounded values.
func prefersFramesOverRiceCoding(size int, riceEstimate uint) bool {
	return 4*uint(size) <= riceEstimate
}

func isDenseEnoughForFrames(bins []bin, count uint64, span uint32) bool {
	return count >= minFrameValues && uint64(span) < maxTotalBinsPerNonEmptyBin*uint64(len(bins))
}

// hasCanonicalPayload reports whether the bins were encoded in the format that appendPayload would
// choose. For the frames format, it also checks that encoding them again gives the same bytes.
func (p *decodedSignBins) hasCanonicalPayload(tmp *scratchBuffers) bool {
	count, riceEstimate := p.valueCount-2, estimateRiceSize(p.bins, p.lowestEncodedIndex)
	if p.payloadFormat == formatEliasFano {
		return prefersEliasFano(len(p.payload)-1, riceEstimate, len(p.bins), count)
	}
	if count <= maxEliasFanoValues && prefersEliasFano(planEliasFano(p.bins, int(count), p.lowestEncodedIndex, p.encodedIndexSpan).sizeBytes, riceEstimate, len(p.bins), count) {
		return false
	}
	if !isDenseEnoughForFrames(p.bins, count, p.encodedIndexSpan) {
		return p.payloadFormat == formatRice
	}
	tmp.framesPayload = appendFrames(tmp.framesPayload[:0], p.bins, p.lowestEncodedIndex, p.encodedIndexSpan)
	if !prefersFramesOverRiceCoding(len(tmp.framesPayload), riceEstimate) {
		return p.payloadFormat == formatRice
	}
	return p.payloadFormat == formatFrames && bytes.Equal(p.payload[1:], tmp.framesPayload)
}
