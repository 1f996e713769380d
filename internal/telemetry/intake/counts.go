package intake

import "math"

const (
	// maxFloatCount bounds a count that is sent as a float, so that it fits an int64.
	maxFloatCount = 1 << 62

	// countRoundingError is the largest relative error of a count that is still taken as a whole
	// number: a few units in the last place. vmagent reads 1.007313e+06 as 1007312.9999999999.
	countRoundingError = 0x1p-50
)

// RoundCount converts a count that was sent as a float. It returns false if v is negative, too
// large, or further from a whole number than a rounding error explains.
func RoundCount(v float64) (uint64, bool) {
	if n := int64(v); float64(n) == v && uint64(n) <= maxFloatCount {
		return uint64(n), true
	}
	n := math.Round(v)
	if !(v >= 0 && v <= maxFloatCount) || math.Abs(v-n) > n*countRoundingError {
		return 0, false
	}
	return uint64(n), true
}

// CountTolerance returns by how much the buckets of a histogram may differ from its stated count.
// Libraries that read the two without a lock miss the values recorded in between, and the buckets
// are then trusted. A larger difference means that the histogram is malformed.
func CountTolerance(count uint64) uint64 { return max(4, count/16) }

// CountCheck compares the buckets of a histogram with its stated count.
type CountCheck struct {
	Stated    uint64
	inBuckets uint64
}

// AddBucket adds the count of a bucket. It returns false if the buckets then exceed the stated
// count by more than CountTolerance.
func (c *CountCheck) AddBucket(n uint64) bool {
	c.inBuckets += n
	overflows := c.inBuckets < n
	return !overflows && c.inBuckets-min(c.inBuckets, c.Stated) <= CountTolerance(c.Stated)
}

// Missing returns the number of stated values that are in no bucket.
func (c *CountCheck) Missing() uint64 { return c.Stated - min(c.inBuckets, c.Stated) }

// IsComplete reports whether the buckets reach the stated count, within CountTolerance.
func (c *CountCheck) IsComplete() bool { return c.Missing() <= CountTolerance(c.Stated) }

// IsExact reports whether the buckets add up to the stated count.
func (c *CountCheck) IsExact() bool { return c.inBuckets == c.Stated }
