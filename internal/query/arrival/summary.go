package arrival

import (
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

// These are the values of Origin. Several series together have the greatest of their origins.
const (
	Unknown Origin = iota
	Import         // OTLP or remote write
	Client         // one of dmt's own, which send values at any time
)

// Summary describes some series at the present.
type Summary struct {
	// Until is the start of the first bucket in which a point is outstanding. It is window.MinTime if a
	// series is unpredictable, and window.MaxTime if none is live.
	Until  int64
	Origin Origin
	// CycleSeconds lists the times after which the points of imported series repeat, in ascending order.
	CycleSeconds []int64
}

// Merge adds the series of another summary.
func (s *Summary) Merge(other Summary) {
	s.Until = min(s.Until, other.Until)
	s.Origin = max(s.Origin, other.Origin)

	s.CycleSeconds = append(s.CycleSeconds, other.CycleSeconds...)
	slices.Sort(s.CycleSeconds)
	s.CycleSeconds = slices.Compact(s.CycleSeconds)
}

// Tally collects series for a Summary.
type Tally struct {
	until        int64
	origin       Origin
	numSeries    int
	countByCycle [2 * maxDistance]int // by History.Cycle
}

// NewTally returns a Tally without series.
func NewTally() *Tally { return &Tally{until: window.MaxTime} }

// Add adds one series.
func (t *Tally) Add(origin Origin, until int64, h *History) {
	t.until = min(t.until, until)
	t.origin = max(t.origin, origin)
	t.numSeries++
	if origin == Import {
		t.countByCycle[h.Cycle()]++
	}
}

// Summary returns the summary of the added series, given the width of their buckets.
func (t *Tally) Summary(base window.Width) Summary {
	s := Summary{Until: t.until, Origin: t.origin}
	for cycle, count := range t.countByCycle {
		if cycle == 0 || count == 0 {
			continue
		}

		seconds := int64(cycle) * int64(base)
		if CommonPeriodSeconds%seconds == 0 || count*uncommonShareDivisor >= t.numSeries {
			s.CycleSeconds = append(s.CycleSeconds, seconds)
		}
	}
	return s
}
