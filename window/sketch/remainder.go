package sketch

import "iter"

// MergeRemainder has the effect of MergeCompact for each kept sketch, but reads only their headers.
// It subtracts the bins of the removed sketches from whole, which must be the merge of both kinds.
//
// It returns false, and leaves the accumulator unchanged, if a sketch is malformed, layered, or not
// at the accumulator's precision and scale, or if the headers or the removed bins contradict whole.
func (a *Accumulator) MergeRemainder(whole []byte, removed, kept iter.Seq[[]byte]) bool {
	defer a.decodedInput.releaseInput()

	read := func(s *Sketch, b []byte, needsBins bool) bool {
		v, body, err := encodingBody(b)
		switch {
		case err != nil || v != version || body[0]&(flagPrecisionShift|flagScaled) != a.metadata.precisionShift:
			return false // a coarser merge may have lost the finer bins of the kept values
		case !needsBins:
			*s = Sketch{}
			_, _, err = s.readHeader(body)
			return err == nil
		case a.decodedInput.decode(body, &a.scratch, false) != nil:
			return false
		}
		a.decodedInput.copyTo(s)
		return true
	}

	var all, part Sketch
	if !read(&all, whole, true) {
		return false
	}

	// Extremes and flags cannot be subtracted, and whole has no sum if a removed value is a float.
	rest := New(a.metadata.Precision())
	for b := range kept {
		if !read(&part, b, false) {
			return false
		}
		rest.mergeMetadata(&part)
	}

	ofParts := *rest
	for b := range removed {
		if !read(&part, b, true) || !subtractBins(all.negative, part.negative) || !subtractBins(all.positive, part.positive) {
			return false
		}
		ofParts.mergeMetadata(&part)
	}
	if ofParts.header() != all.header() || ofParts.sum != all.sum {
		return false
	}

	rest.negative, rest.positive = all.negative, all.positive
	a.Merge(rest)
	return true
}

// subtractBins lowers the counts of from by those of bins, and reports whether from had them all.
func subtractBins(from, bins []bin) bool {
	for _, b := range bins {
		at, found := findBin(from, b.index)
		if !found || from[at].count < b.count {
			return false
		}
		from[at].count -= b.count
	}
	return true
}
