package sketch

// In a sketch of integers, the small bins are narrower than 1, and most of them can contain no
// value. To save space, the encoding numbers only the bins that contain an integer. A bin's number
// in the encoding is its encoded index. In a sketch with floats, and at scales below 0, the encoded
// index is the bin index plus a constant.

// binIndexMap converts between bin indexes and the indexes that are written in the encoding, at one
// scale. They differ because the encoding skips bins that can hold no value.
type binIndexMap struct {
	// No bin is skipped from this index on. Each lower bin holds at most one integer, which serves
	// as its encoded index. With floats, or at a scale below 0, this is the lowest possible bin.
	firstWideBinIndex        int32
	firstWideBinEncodedIndex uint32
	binShift                 uint8
}

// integerIndexMaps holds the binIndexMap for sketches of integers at scales 8 to 0, indexed by 8
// minus the scale.
var integerIndexMaps = makeIntegerIndexMaps()

func makeIntegerIndexMaps() (t [maxScale + 1]binIndexMap) {
	for shift := range uint8(len(t)) {
		// Find the first bin that contains two integers. From that bin on, every bin is wider than
		// 1 and so contains an integer. Each lower bin contains at most one integer.
		i := int32(0)
		for binLowerBoundInt(i+1, shift)-binLowerBoundInt(i, shift) < 2 {
			i++
		}
		t[shift] = binIndexMap{i, uint32(binLowerBoundInt(i, shift)) + 1, shift}
	}
	return t
}

func binIndexMapOf(shift uint8, floats bool) binIndexMap {
	switch {
	case floats:
		return binIndexMap{-1075 << maxScale >> shift, 0, shift}
	case shift > maxScale:
		return binIndexMap{-1, 0, shift}
	}
	return integerIndexMaps[shift]
}

// encodeBinIndex returns the index that the encoding uses for bin i.
func (c *binIndexMap) encodeBinIndex(i int32) uint32 {
	if i >= c.firstWideBinIndex {
		return c.firstWideBinEncodedIndex + uint32(i-c.firstWideBinIndex)
	}
	return uint32(binLowerBoundInt(i+1, c.binShift))
}

// decodeBinIndex converts an index used in the encoding to a bin index.
func (c *binIndexMap) decodeBinIndex(encoded uint32) int32 {
	if encoded >= c.firstWideBinEncodedIndex {
		return c.firstWideBinIndex + int32(encoded-c.firstWideBinEncodedIndex)
	}
	return binIndexOf(uint64(encoded)) >> c.binShift
}

// encodeBinIndexes copies the bins from in to out, and converts their indexes to those used in the
// encoding.
func (c *binIndexMap) encodeBinIndexes(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && in[k].index < c.firstWideBinIndex; k++ {
		out[k] = bin{int32(c.encodeBinIndex(in[k].index)), in[k].count}
	}
	// For the remaining bins, the index in the encoding is the bin index plus a constant.
	copyWithOffset(out[k:], in[k:], int32(c.firstWideBinEncodedIndex)-c.firstWideBinIndex)
}

// decodeBinIndexes copies the bins from in to out, and converts the indexes used in the encoding to
// bin indexes.
func (c *binIndexMap) decodeBinIndexes(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && uint32(in[k].index) < c.firstWideBinEncodedIndex; k++ {
		out[k] = bin{c.decodeBinIndex(uint32(in[k].index)), in[k].count}
	}
	copyWithOffset(out[k:], in[k:], c.firstWideBinIndex-int32(c.firstWideBinEncodedIndex))
}

// copyWithOffset copies the bins from in to out, and adds offset to each bin's index.
func copyWithOffset(out, in []bin, offset int32) {
	out = out[:len(in)]
	for k := range in {
		x, y := &in[k], &out[k]
		y.index, y.count = x.index+offset, x.count
	}
}

// encodedBinIndexOf returns the index that the encoding uses for the bin of the non-zero value v.
func (c *binIndexMap) encodedBinIndexOf(v Number) uint32 {
	i, _ := v.binIndex()
	return c.encodeBinIndex(i >> c.binShift)
}
