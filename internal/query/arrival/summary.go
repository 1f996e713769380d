package arrival

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// CommonPeriodSeconds is a multiple of all common scrape and export intervals.
const CommonPeriodSeconds = 60

// uncommonShareDivisor gives the least share of the series that must have a cycle that does not divide
// CommonPeriodSeconds. A sender of deltas omits its empty points, so a few sparse series always look
// regular by chance. A larger value takes those for a cycle, and a smaller one misses more slow senders.
const uncommonShareDivisor = 10

// Origin is the kind of sender of a series.
type Origin uint8

// These are the values of Origin.
const (
	Unknown Origin = iota
	Client         // one of dmt's own, which send values at any time
	Import         // OTLP or remote write
)

// Summary describes some series at the present.
type Summary struct {
	// Until is the start of the first bucket in which a point is outstanding. It is window.MinTime if a
	// series is unpredictable, and window.MaxTime if none is live.
	Until int64
	// Origin is Client if any series has that origin, and otherwise Import if any has that.
	Origin Origin
	// CycleSeconds lists the times after which the points of imported series repeat, in ascending order.
	CycleSeconds []int64
}

// Merge adds the series of another summary.
func (s *Summary) Merge(other Summary) {
	s.Until = min(s.Until, other.Until)
	if s.Origin == Unknown || other.Origin == Client {
		s.Origin = other.Origin
	}

	s.CycleSeconds = append(s.CycleSeconds, other.CycleSeconds...)
	slices.Sort(s.CycleSeconds)
	s.CycleSeconds = slices.Compact(s.CycleSeconds)
}

// Tally collects series for a Summary.
type Tally struct {
	summary      Summary
	numSeries    int
	countByCycle map[int64]int
}

// NewTally returns a Tally without series.
func NewTally() *Tally {
	return &Tally{summary: Summary{Until: window.MaxTime}, countByCycle: make(map[int64]int)}
}

// Add adds one series. cycleSeconds is 0 if it has none.
func (t *Tally) Add(origin Origin, until, cycleSeconds int64) {
	t.summary.Merge(Summary{Until: until, Origin: origin})
	t.numSeries++
	if origin == Import && cycleSeconds > 0 {
		t.countByCycle[cycleSeconds]++
	}
}

// Summary returns the summary of the added series.
func (t *Tally) Summary() Summary {
	s := t.summary
	for _, cycle := range slices.Sorted(maps.Keys(t.countByCycle)) {
		if CommonPeriodSeconds%cycle == 0 || t.countByCycle[cycle]*uncommonShareDivisor >= t.numSeries {
			s.CycleSeconds = append(s.CycleSeconds, cycle)
		}
	}
	return s
}
