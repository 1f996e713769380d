package stream

import (
	"math/bits"
	"time"
)

const (
	// maxShortInterval is the longest silence in which storage keeps a series live.
	maxShortInterval = 150 * time.Second

	// paceIntervals is the number of intervals in a Pace.
	paceIntervals = 8

	// minShortIntervals is the number of short intervals that make a stream fast. A slow sender has two when it
	// restarts, and a scraper that crashes after every second scrape leaves four.
	minShortIntervals = 3
)

// Pace describes the last intervals between the points of one stream. The zero value is neither fast nor slow.
type Pace struct {
	short uint8 // one bit for each interval, the newest lowest
	known uint8 // number of intervals
}

// Add returns the pace after one more interval.
func (p Pace) Add(interval time.Duration) Pace {
	p.known = min(p.known+1, paceIntervals)
	p.short <<= 1
	if interval <= maxShortInterval {
		p.short |= 1
	}
	return p
}

// IsFast reports whether the stream sends several points between its silences.
func (p Pace) IsFast() bool { return bits.OnesCount8(p.short) >= minShortIntervals }

// IsSlow reports whether several intervals are known, and less than a third of them were short.
func (p Pace) IsSlow() bool { return p.known > 1 && 3*bits.OnesCount8(p.short) < int(p.known) }
