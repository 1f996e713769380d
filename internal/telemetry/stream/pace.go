package stream

import (
	"math/bits"
	"time"
)

const (
	// MaxShortInterval is the longest silence in which storage keeps a series live.
	MaxShortInterval = 150 * time.Second

	// minShortIntervals is the number of short intervals that make a stream fast. A slow sender has two when it
	// restarts, and a scraper that crashes after every second scrape leaves four.
	minShortIntervals = 3
)

// Pace describes the last eight intervals between the points of one stream.
type Pace struct {
	// OwnsSeries is Identity.OwnsSeries. The stored live spans then show the intervals too.
	OwnsSeries bool

	short uint8 // one bit for each interval, the newest lowest
}

// Add returns the pace after one more interval.
func (p Pace) Add(interval time.Duration) Pace {
	p.short <<= 1
	if interval <= MaxShortInterval {
		p.short |= 1
	}
	return p
}

// IsFast reports whether the stream sends several points between its silences.
func (p Pace) IsFast() bool { return bits.OnesCount8(p.short) >= minShortIntervals }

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
func (m *Monitor) PaceOf(id *Identity, replica uint64) Pace {
	m.mu.Lock()
	defer m.mu.Unlock()

	return Pace{id.OwnsSeries, m.paces.get(arrivalKey(id.Key, replica)).short}
}
