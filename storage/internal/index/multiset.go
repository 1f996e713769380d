package index

import "slices"

// timePageBits sets the time that one page of a TimeMultiset covers: 2^14 seconds, or 4.5 hours. An
// operation is cheapest if there are about as many pages as entries per page. This size achieves
// that for two years of 10 s buckets.
const timePageBits = 14

// TimeMultiset is a multiset of times in seconds. It has two levels, so that a backfill with
// many distinct times stays cheap in any order. The zero value is empty.
type TimeMultiset struct {
	pages []timeMultisetPage // sorted by number; empty pages are removed
}

type timeMultisetPage struct {
	pageNumber int64 // time >> timePageBits
	numTimes   int
	times      []timeWithCount // sorted by time; zero counts are removed
}

type timeWithCount struct {
	time  int64
	count int
}

// Add changes the count of t by n. The count must not become negative.
func (c *TimeMultiset) Add(t int64, n int) {
	// Search from the end, because the times of live data are the latest ones.
	i := len(c.pages)
	for i > 0 && c.pages[i-1].pageNumber >= t>>timePageBits {
		i--
	}
	if i == len(c.pages) || c.pages[i].pageNumber != t>>timePageBits {
		c.pages = slices.Insert(c.pages, i, timeMultisetPage{pageNumber: t >> timePageBits})
	}
	p := &c.pages[i]
	if p.numTimes += n; p.numTimes == 0 {
		c.pages = slices.Delete(c.pages, i, i+1)
		return
	}
	j := len(p.times)
	for j > 0 && p.times[j-1].time >= t {
		j--
	}
	if j == len(p.times) || p.times[j].time != t {
		p.times = slices.Insert(p.times, j, timeWithCount{time: t})
	}
	if p.times[j].count += n; p.times[j].count == 0 {
		p.times = slices.Delete(p.times, j, j+1)
	}
}

// Replace replaces one occurrence of from with to.
func (c *TimeMultiset) Replace(from, to int64) {
	c.Add(to, 1)
	c.Add(from, -1)
}

// CountSince returns how many times are at or after t.
func (c *TimeMultiset) CountSince(t int64) (n int) {
	for _, p := range slices.Backward(c.pages) {
		if p.pageNumber > t>>timePageBits {
			n += p.numTimes
			continue
		}
		for i := len(p.times) - 1; i >= 0 && p.times[i].time >= t; i-- {
			n += p.times[i].count
		}
		break
	}
	return n
}
