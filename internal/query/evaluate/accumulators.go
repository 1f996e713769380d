package evaluate

import (
	"sync"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// accumulators reuses sketch accumulators, whose dense arrays of bins are costly to allocate.
var accumulators = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

// GetAccumulator returns an empty accumulator.
func GetAccumulator(precision int) *sketch.Accumulator {
	a := accumulators.Get().(*sketch.Accumulator)
	a.Reset(precision)
	return a
}

// PutAccumulator takes back an accumulator that the caller no longer uses.
func PutAccumulator(a *sketch.Accumulator) { accumulators.Put(a) }
