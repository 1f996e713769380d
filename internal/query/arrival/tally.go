package arrival

import (
	"github.com/distributed-median-tracker/dmt/internal/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// CommonPeriodSeconds is a multiple of all common scrape and export intervals.
const CommonPeriodSeconds = 60

// uncommonShareDivisor gives the least share of the series that must have a cycle that does not divide
// CommonPeriodSeconds. A sender of deltas omits its empty points, so a few sparse series always look
// regular by chance. A larger value takes those for a cycle, and a smaller one misses more slow senders.
const uncommonShareDivisor = 10

// Tally collects series for a summary.
type Tally struct {
	until        int64
	origin       federation.SenderKind
	numSeries    int
	countByCycle [2 * maxDistance]int // by History.Cycle
}

// NewTally returns a Tally without series.
func NewTally() *Tally { return &Tally{until: window.MaxTime} }

// Add adds one series.
func (t *Tally) Add(origin federation.SenderKind, until int64, h *History) {
	t.until = min(t.until, until)
	t.origin = max(t.origin, origin)
	t.numSeries++
	if origin == federation.SenderImport {
		t.countByCycle[h.Cycle()]++
	}
}

// Summary returns the summary of the added series, given the width of their buckets.
func (t *Tally) Summary(base window.Width) federation.Arrivals {
	s := federation.Arrivals{Until: t.until, Origin: t.origin}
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
