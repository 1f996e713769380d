package sketch

import "bytes"

// appendPayload chooses the payload format for count values, and appends the format byte and the
// payload. It modifies bins.
func appendPayload(b []byte, bins []bin, count uint64, low, span uint32, tmp *scratchBuffers) []byte {
	lengths := estimateRiceSize(bins, low)
	if count <= maxEliasFano {
		if plan := planEliasFano(bins, int(count), low, span); prefersEliasFano(plan.sizeBytes, lengths, len(bins), count) {
			return plan.append(append(b, formatEliasFano), bins, tmp)
		}
	}
	if mayUseFramesPayload(bins, count, span) {
		start := len(b) + 1
		if b = appendFrames(append(b, formatFrames), bins, low, span); prefersFramesPayload(len(b)-start, lengths) {
			return b
		}
		b = b[:start-1]
	}
	return appendRice(append(b, formatRice), bins, count, low, span)
}

// estimateRiceSize returns the total bit length of each bin's count times its distance from the
// previous bin. It approximates the size of the Rice payload when that is compared with a faster
// format. Computing the exact size would take as long as encoding, and would hardly save bytes.
func estimateRiceSize(bins []bin, low uint32) (lengths uint) {
	before := int32(low) - 1
	for k := range bins {
		lengths += bitLength(uint64(uint32(bins[k].index-before)) * min(bins[k].count, 1<<31))
		before = bins[k].index
	}
	return lengths
}

// prefersEliasFano reports whether Elias-Fano of the given size in bytes is chosen. It is, unless
// Rice would be smaller by more than about a ninth. If most values have a bin of their own, the
// long gaps change the ratio between the proxy and the size of Rice.
func prefersEliasFano(size int, lengths uint, bins int, count uint64) bool {
	if 4*uint64(bins) > 3*count {
		return 4*uint(size) <= lengths
	}
	return 48*uint(size) <= 11*lengths
}

// prefersFramesPayload reports whether frames of the given size in bytes are chosen. They are, unless Rice
// would be smaller by more than a sixth. That happens if counts fluctuate, as those of rounded
// values do.
func prefersFramesPayload(size int, lengths uint) bool { return 4*uint(size) <= lengths }

func mayUseFramesPayload(bins []bin, count uint64, span uint32) bool {
	return count >= minFrameValues && uint64(span) < maxCellsPerBin*uint64(len(bins))
}

// hasCanonicalPayload reports whether the decoded format is the one that appendPayload would
// choose, and whether frames have the bytes that it would write.
func (p *decodedSignBins) hasCanonicalPayload(tmp *scratchBuffers) bool {
	count, lengths := p.count-2, estimateRiceSize(p.bins, p.low)
	if p.payloadFormat == formatEliasFano {
		return prefersEliasFano(len(p.payload)-1, lengths, len(p.bins), count)
	}
	if count <= maxEliasFano && prefersEliasFano(planEliasFano(p.bins, int(count), p.low, p.cellSpan).sizeBytes, lengths, len(p.bins), count) {
		return false
	}
	if !mayUseFramesPayload(p.bins, count, p.cellSpan) {
		return p.payloadFormat == formatRice
	}
	tmp.frames = appendFrames(tmp.frames[:0], p.bins, p.low, p.cellSpan)
	if !prefersFramesPayload(len(tmp.frames), lengths) {
		return p.payloadFormat == formatRice
	}
	return p.payloadFormat == formatFrames && bytes.Equal(p.payload[1:], tmp.frames)
}
