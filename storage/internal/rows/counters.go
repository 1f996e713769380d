package rows

import (
	"encoding/binary"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// MaxTotal bounds the number of all values ever counted. Every row and answer is a
// part of that total, so that merging needs no check of its own.
const MaxTotal uint64 = 1 << 62

// Counters say what was ever counted for a metric, or for one node of it, so
// that listings need not read sketches. They are written by the flush that
// writes the sketches.
//
//	uvarint count . uvarint buckets . zigzag first . uvarint (last - first)
//
// first and last are the starts of base buckets. Expiry takes nothing away. A
// value that comes when the fleet's base bucket is not kept any more counts as
// one value and for first and last, but for no bucket: whether it had one is not
// known.
type Counters struct {
	Count, Buckets uint64 // values, and base buckets that have some
	First, Last    int64
}

// Add counts values in the bucket at start; stored says that the bucket has
// values already.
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

// Span returns the time from the first to the last bucket, of the base width.
func (c *Counters) Span(base window.Width) window.Span {
	return window.Span{From: c.First, To: c.Last + int64(base)}
}

// Append appends the encoding.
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
		r.Fail("%d values in %d buckets", c.Count, c.Buckets)
	}
	return c
}

// ParseCounters reads the counters of a series.
func ParseCounters(b []byte) (Counters, error) {
	r := binread.Reader{Rest: b}
	c := readCounters(&r)
	if r.Err == nil && c.Count == 0 {
		r.Fail("no values")
	}
	return c, r.Done()
}
