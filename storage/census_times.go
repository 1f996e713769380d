package storage

import "slices"

// pageBits makes a page of timeCounts cover 4.5 hours. Two years then have about as many
// pages as a page has buckets of 10 s, which minimises the cost of an operation.
const pageBits = 14

// timeCounts is a multiset of times in seconds. It has two levels, so that a backfill with
// many distinct times stays cheap in any order. The zero value is empty.
type timeCounts struct {
	pages []timePage // ascending, none empty
}

type timePage struct {
	number int64 // time >> pageBits
	total  int
	times  []timeCount // ascending, none with a count of 0
}

type timeCount struct {
	time  int64
	count int
}

// add changes the count of t by n. It must not become negative.
func (c *timeCounts) add(t int64, n int) {
	// Both searches begin at the end, where the times of live data are.
	i := len(c.pages)
	for i > 0 && c.pages[i-1].number >= t>>pageBits {
		i--
	}
	if i == len(c.pages) || c.pages[i].number != t>>pageBits {
		c.pages = slices.Insert(c.pages, i, timePage{number: t >> pageBits})
	}
	p := &c.pages[i]
	if p.total += n; p.total == 0 {
		c.pages = slices.Delete(c.pages, i, i+1)
		return
	}
	j := len(p.times)
	for j > 0 && p.times[j-1].time >= t {
		j--
	}
	if j == len(p.times) || p.times[j].time != t {
		p.times = slices.Insert(p.times, j, timeCount{time: t})
	}
	if p.times[j].count += n; p.times[j].count == 0 {
		p.times = slices.Delete(p.times, j, j+1)
	}
}

// move replaces one occurrence of from with to.
func (c *timeCounts) move(from, to int64) {
	c.add(to, 1)
	c.add(from, -1)
}

// countSince returns how many times are not before t.
func (c *timeCounts) countSince(t int64) (n int) {
	for _, p := range slices.Backward(c.pages) {
		if p.number > t>>pageBits {
			n += p.total
			continue
		}
		for i := len(p.times) - 1; i >= 0 && p.times[i].time >= t; i-- {
			n += p.times[i].count
		}
		break
	}
	return n
}
