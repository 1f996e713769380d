// Package accpool reuses sketch accumulators, whose dense arrays of bins are costly to allocate.
package accpool

import (
	"sync"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var pool = sync.Pool{New: func() any { return new(sketch.Accumulator) }}

// Get returns an empty accumulator.
func Get(precision int) *sketch.Accumulator {
	a := pool.Get().(*sketch.Accumulator)
	a.Reset(precision)
	return a
}

// Put takes back an accumulator that the caller no longer uses.
func Put(a *sketch.Accumulator) { pool.Put(a) }
