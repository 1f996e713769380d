package sketch

// An encoding numbers bins as cells, to skip bins that must be empty. In a sketch of integers, the
// small bins are narrower than 1 and most contain no integer. Only those that do get a cell number.
// In any other sketch, and at scales below 0, a cell number is the bin index plus a constant.

// binIndexMap converts between bin indexes and cell numbers at one scale. Bin firstIndex+k is cell
// firstCell+k for k ≥ 0. Below firstIndex, each integer is its own cell.
type binIndexMap struct {
	firstIndex int32
	firstCell  uint32
	shift      uint8
}

// integerCells holds the binIndexMap for sketches of integers at scales 8 to 0, indexed by shift.
var integerCells = makeIntegerIndexMaps()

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
	return integerCells[shift]
}

// cellOfIndex returns the cell number of the bin with index i.
func (c *binIndexMap) cellOfIndex(i int32) uint32 {
	if i >= c.firstIndex {
		return c.firstCell + uint32(i-c.firstIndex)
	}
	return uint32(binLowerBoundInt(i+1, c.shift))
}

// bin returns the bin index of a cell.
func (c *binIndexMap) bin(cell uint32) int32 {
	if cell >= c.firstCell {
		return c.firstIndex + int32(cell-c.firstCell)
	}
	return binIndexOf(uint64(cell)) >> c.shift
}

// indexesToCells copies in to out, converting bin indexes to cell numbers.
func (c *binIndexMap) indexesToCells(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && in[k].index < c.firstIndex; k++ {
		out[k] = bin{int32(c.cellOfIndex(in[k].index)), in[k].count}
	}
	// From here on, a cell number and its bin index differ by a constant.
	copyWithOffset(out[k:], in[k:], int32(c.firstCell)-c.firstIndex)
}

// cellsToIndexes copies in to out, converting cell numbers to bin indexes.
func (c *binIndexMap) cellsToIndexes(out, in []bin) {
	out = out[:len(in)]
	k := 0
	for ; k < len(in) && uint32(in[k].index) < c.firstCell; k++ {
		out[k] = bin{c.bin(uint32(in[k].index)), in[k].count}
	}
	copyWithOffset(out[k:], in[k:], c.firstIndex-int32(c.firstCell))
}

// copyWithOffset copies in to out, and adds offset to each index.
func copyWithOffset(out, in []bin, offset int32) {
	out = out[:len(in)]
	for k := range in {
		x, y := &in[k], &out[k]
		y.index, y.count = x.index+offset, x.count
	}
}

// cellOfValue returns the cell that contains the non-zero number v.
func (c *binIndexMap) cellOfValue(v Number) uint32 {
	i, _ := v.index()
	return c.cellOfIndex(i >> c.shift)
}
