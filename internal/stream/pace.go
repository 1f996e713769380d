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

// timedPace is the pace of a stream up to its newest point.
type timedPace struct {
	Pace
	at int64
}

// recordPace adds the interval that ends with a point. The caller holds m.mu.
func (m *Monitor) recordPace(key uint64, p *Point) {
	last := m.paces.get(key)
	if p.End || p.At <= last.at {
		return
	}
	if last.at != 0 {
		last.Pace = last.Add(time.Duration(p.At - last.at))
	}
	m.paces.set(key, timedPace{last.Pace, p.At}, maxArrivals)
}

// PaceOf returns the pace at which RecordArrival has seen a stream from one replica.
func (m *Monitor) PaceOf(k Key, replica uint64) Pace {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.paces.get(arrivalKey(k, replica)).Pace
}
