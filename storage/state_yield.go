package storage

import (
	"runtime"
	"time"
)

// These constants give the number of steps between two yields of a long job, each about 100 µs of
// work. Larger values make requests wait longer; smaller ones add scheduling overhead.
const (
	deltasPerYield     = 64 // number of deltas merged, or rows written, between two yields
	rollupRowsPerYield = 8
)

// yielder lets short requests run ahead of a long job, such as a flush. Otherwise, on
// a machine with few cores, they would wait out the job's time slice of 10 ms.
//
// A yield costs the job a whole round of the scheduler, which takes many time slices when
// other goroutines are busy. A job that yielded every 100 µs would then get almost no
// processor time. So each wait is followed by an equally long period without yields.
//
// The zero value is ready for use by one goroutine.
type yielder struct {
	nextYieldAt time.Time
	gosched     func() // replaces runtime.Gosched in tests
}

// maybeYield may give up the processor after every n steps. step counts from 0.
func (y *yielder) maybeYield(step, n int) {
	if step%n != n-1 {
		return
	}
	began := time.Now()
	if began.Before(y.nextYieldAt) {
		return
	}
	if y.gosched != nil {
		y.gosched()
	} else {
		runtime.Gosched()
	}
	resumed := time.Now()
	y.nextYieldAt = resumed.Add(resumed.Sub(began))
}

// contextCheckInterval is how many rows are read between two checks for cancellation.
const contextCheckInterval = 256
