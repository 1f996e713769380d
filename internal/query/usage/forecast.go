package usage

import (
	"cmp"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MinHistory is the age that the data needs for a forecast. With a smaller value, the rate would
	// rest on a few buckets, which late senders may not have filled yet.
	MinHistory = 15 * time.Minute

	// Horizon is how far a forecast looks ahead.
	Horizon = 365 * 24 * time.Hour

	// Day is the period over which rates are measured. A shorter one would mistake the daily peak for
	// growth, and a longer one would notice a change later.
	Day = int64(window.Day)
)

// Table models a table of rows as a queue, which rows enter at a constant rate and leave when they
// expire. Times are in Unix seconds.
type Table struct {
	Now int64
	// Width is the time that the rows with one start cover: a bucket, or a chunk of packed rows.
	Width window.Width
	// Retention is in seconds. 0 means forever.
	Retention int64
	// CompleteUntil is the time from which rows are still being written. They count as inflow.
	CompleteUntil int64

	// Measured is the span whose rows give the rate of the inflows. It may be empty.
	Measured window.Span
	Inflows  []Inflow
}

// Inflow is the writing of rows to a table, which need not be the table that gives their rate.
type Inflow struct {
	To    *Table
	Scale float64 // rate of these rows, relative to that of the measured ones
}

// Cohort is rows that enter and leave a table together.
type Cohort struct {
	Table *Table
	Start int64
	// MaxAge is the limit of a retention rule on the name of the rows, in seconds. 0 means none.
	MaxAge int64
}

// Growth returns the change of the file's size within some seconds from now, for each byte of the cohort.
func (c Cohort) Growth(seconds int64) (growth float64) {
	t := c.Table
	if t.Measured.Contains(c.Start) {
		for _, in := range t.Inflows {
			untilExpiry := max(0, in.To.CompleteUntil+c.retentionIn(in.To)-t.Now)
			growth += in.Scale * float64(min(seconds, untilExpiry)) / float64(t.Measured.Seconds())
		}
	}
	if c.Start >= t.CompleteUntil {
		return growth
	}

	// Rows are dropped in steps of Width. Spreading each step over its time makes a steady state flat.
	expiry := c.Start + c.retentionIn(t)
	from := max(t.Now, expiry)
	to := min(t.Now+seconds, expiry+int64(t.Width))
	return growth - float64(max(0, to-from))/float64(t.Width)
}

func (c Cohort) retentionIn(t *Table) int64 {
	const forever = 2 * (window.MaxTime - window.MinTime)
	return min(cmp.Or(t.Retention, forever), cmp.Or(c.MaxAge, forever))
}

// Forecast predicts the size of a file from a sample of its rows. The zero value predicts no growth.
// After the last call of Add, it is safe for concurrent use.
type Forecast struct {
	bytesByCohort map[Cohort]float64

	// Every scrape asks for the time until the disk is full, so the growth is computed only once.
	computeCurve sync.Once
	curve        []curvePoint
}

type curvePoint struct {
	after time.Duration
	bytes float64
}

// Add adds rows to the sample.
func (f *Forecast) Add(c Cohort, bytes float64) {
	if !c.Table.Measured.Contains(c.Start) && c.Growth(int64(Horizon.Seconds())) == 0 {
		return // rows that stay need no memory
	}

	if f.bytesByCohort == nil {
		f.bytesByCohort = make(map[Cohort]float64)
	}
	f.bytesByCohort[c] += bytes
}

// Growth returns the expected change of the file's used bytes within d, which is at most Horizon.
func (f *Forecast) Growth(d time.Duration) (bytes float64) {
	for c, size := range f.bytesByCohort {
		bytes += size * c.Growth(int64(d.Seconds()))
	}
	return bytes
}

// Prepare does the part of Disk.TimeUntilFull whose time depends on the size of the sample. Calling it is
// optional.
func (f *Forecast) Prepare() {
	f.computeCurve.Do(func() {
		for d := time.Duration(0); d < Horizon; {
			d = min(d+d/8+time.Minute, Horizon).Truncate(time.Second)
			f.curve = append(f.curve, curvePoint{d, f.Growth(d)})
		}
	})
}

// timeToGrow returns how long the file takes to grow by a positive number of bytes, or Never.
func (f *Forecast) timeToGrow(bytes int64) time.Duration {
	f.Prepare()

	// The file may grow and shrink again, which rules out a bisection.
	var before curvePoint
	for _, p := range f.curve {
		if p.bytes >= float64(bytes) {
			part := (float64(bytes) - before.bytes) / (p.bytes - before.bytes)
			return before.after + time.Duration(part*float64(p.after-before.after))
		}
		before = p
	}
	return Never
}
