package sketch

// The encoding identifies a bin by a cell number instead of its index, to skip bins that must be
// empty. In a sketch of integers, the small bins are narrower than 1 and most contain no integer.
// Only bins that contain an integer get a cell number. In any other sketch, and at scales below 0,
// the cell number is the bin index plus a constant.

// binIndexMap converts between bin indexes and cell numbers at one scale. Cell numbers are the
// encoding's numbering of bins, which skips bins that can hold no value. Bin firstLinearIndex+k is
// cell firstLinearCell+k for k ≥ 0. Below firstLinearIndex, a bin holds at most one integer, and
// that integer is its cell number.
type binIndexMap struct {
	firstLinearIndex int32
	firstLinearCell  uint32
	binShift         uint8
}

// integerIndexMaps holds the binIndexMap for sketches of integers at scales 8 to 0, indexed by 8
// minus the scale.
var integerIndexMaps = makeIntegerIndexMaps()

func makeIntegerIndexMaps() (t [maxScale + 1]binIndexMap) {
	for shift := range uint8(len(t)) {
		// Find the first bin that contains two integers. It and all higher bins are wider than 1,
		// so each contains at least one integer. Lower bins contain at most one.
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

// cellOfIndex returns the number that the encoding uses for the bin with index i.
func (c *binIndexMap) cellOfIndex(i int32) uint32 {
	if i >= c.firstLinearIndex {
		return c.firstLinearCell + uint32(i-c.firstLinearIndex)
	}
	return uint32(binLowerBoundInt(i+1, c.binShift))
}

// indexOfCell returns the index of the bin that the encoding numbers as cell.
func (c *binIndexMap) indexOfCell(cell uint32) int32 {
	if cell >= c.firstLinearCell {
		return c.firstLinearIndex + int32(cell-c.firstLinearCell)
	}
	return binIndexOf(uint64(cell)) >> c.binShift
}

// indexesToCells copies in to out, converting bin indexes to the cell numbers of the encoding.
func (c *binIndexMap) indexesToCells(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && in[k].index < c.firstLinearIndex; k++ {
		out[k] = bin{int32(c.cellOfIndex(in[k].index)), in[k].count}
	}
	// For the remaining bins, the cell number is the bin index plus a constant.
	copyWithOffset(out[k:], in[k:], int32(c.firstLinearCell)-c.firstLinearIndex)
}

// cellsToIndexes copies in to out, converting the cell numbers of the encoding to bin indexes.
func (c *binIndexMap) cellsToIndexes(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && uint32(in[k].index) < c.firstLinearCell; k++ {
		out[k] = bin{c.indexOfCell(uint32(in[k].index)), in[k].count}
	}
	copyWithOffset(out[k:], in[k:], c.firstLinearIndex-int32(c.firstLinearCell))
}

// copyWithOffset copies in to out, and adds offset to each index.
func copyWithOffset(out, in []bin, offset int32) {
	out = out[:len(in)]
	for k := range in {
		x, y := &in[k], &out[k]
		y.index, y.count = x.index+offset, x.count
	}
}

// cellOfValue returns the number that the encoding uses for the bin of the non-zero value v.
func (c *binIndexMap) cellOfValue(v Number) uint32 {
	i, _ := v.binIndex()
	return c.cellOfIndex(i >> c.binShift)
}
