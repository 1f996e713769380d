package rows

import (
	"encoding/binary"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// MaxTotal bounds the number of values ever ingested. Every row and query result is a subset of
// them, so merging needs no overflow check.
const MaxTotal uint64 = 1 << 62

// Counters summarise all values ever ingested for a metric or a series, so that listings need not
// read sketches. They are written in the same transaction as the sketches.
//
//	uvarint count . uvarint buckets . zigzag first . uvarint (last - first)
//
// Expiry does not reduce the counters. A late value for an expired base bucket does not increase
// Buckets, because that bucket may already have been counted.
type Counters struct {
	Count, Buckets uint64 // number of values, and of non-empty base buckets
	First, Last    int64  // start times of the first and the last base bucket
}

// Add records new values in the base bucket that begins at start. It also increments c.Buckets,
// unless the argument stored says that this bucket already has values.
func (c *Counters) Add(count uint64, start int64, stored bool) {
	if c.Count == 0 {
		c.First, c.Last = start, start
	}
	c.First, c.Last = min(c.First, start), max(c.Last, start)
	c.Count += count
	if !stored {
		c.Buckets++
	}
}

// Span returns the time from the start of the first base bucket to the end of the last.
func (c *Counters) Span(base window.Width) window.Span {
	return window.Span{From: c.First, To: c.Last + int64(base)}
}

// Append appends the encoding of c to b.
func (c *Counters) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, c.Count)
	b = binary.AppendUvarint(b, c.Buckets)
	b = binary.AppendVarint(b, c.First)
	return binary.AppendUvarint(b, uint64(c.Last-c.First))
}

func readCounters(r *binread.Reader) Counters {
	c := Counters{
		Count:   r.Number("count", MaxTotal),
		Buckets: r.Number("buckets", MaxTotal),
		First:   r.Varint("first"),
	}
	length := r.Uvarint("last")
	if r.Err == nil && (c.First < window.MinTime || c.First > window.MaxTime || length > uint64(window.MaxTime-c.First)) {
		r.Fail("first and last: out of range")
	}
	c.Last = c.First + int64(length)
	if r.Err == nil && c.Buckets > c.Count {
		r.Fail("%d values cannot fill %d buckets", c.Count, c.Buckets)
	}
	return c
}

// ParseCounters reads the counters of a series.
func ParseCounters(b []byte) (Counters, error) {
	r := binread.Reader{Rest: b}
	c := readCounters(&r)
	if r.Err == nil && c.Count == 0 {
		r.Fail("series has no values")
	}
	return c, r.Done()
}
