package changes

import (
	"cmp"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// halfDelay is the added time of each value at which a change has half of its score. With a shorter one, the
	// microseconds of a runtime would compete with requests. With a longer one, the drift of batch jobs would.
	halfDelay = 100 * time.Millisecond

	// minUrgentDelay is the added time from which a lasting rise precedes all other kinds. With a shorter one, a
	// large factor of a tiny duration could push an outage off the first page.
	minUrgentDelay = time.Millisecond

	// assumedDelay stands for the added time of values that are not known to be durations. It places them below the
	// delays that users notice, and above those that they do not.
	assumedDelay = 5 * time.Millisecond

	// fallWeight is that of the score of a fall. Most are harmless, but a collapse can mean that requests fail at once.
	fallWeight = 0.5
)

// Rank places a change among those of all metrics.
type Rank struct {
	isUrgent bool
	cost     float64
}

// Rank returns the rank of a confirmed shift. unit is the duration of the value 1, or 0 if values are no durations.
func (s Shift) Rank(before, after Period, unit time.Duration) Rank {
	delay := assumedDelay.Seconds()
	if unit != 0 {
		delay = s.changePerValue(before, after) * unit.Seconds()
	}

	// This form of delay / (delay + halfDelay) also holds for an infinite delay.
	cost := s.Score / (1 + halfDelay.Seconds()/delay)
	if s.Kind == LastingFall {
		cost *= fallWeight
	}
	return Rank{isUrgent: s.Kind == LastingRise && delay >= minUrgentDelay.Seconds(), cost: cost}
}

// changePerValue returns how far the mean has moved in the direction of the shift. One huge value can hide that, so it
// is at least the movement of the shifted quantile, times the share of the values beyond it.
func (s Shift) changePerValue(before, after Period) float64 {
	direction := s.Kind.direction()
	change := 0.0
	if moved := direction * (after.Mean - before.Mean); moved > 0 { // false for an unknown mean
		change = moved
	}

	if s.Statistic != window.StatisticMean {
		moved := direction * (after.Quantiles[s.index].Float64() - before.Quantiles[s.index].Float64())
		change = max(change, moved*(1-Quantiles[s.index]))
	}
	return change
}

// Compare orders ranks from the most important one down.
func (r Rank) Compare(other Rank) int {
	switch {
	case r.isUrgent == other.isUrgent:
		return cmp.Compare(other.cost, r.cost)
	case r.isUrgent:
		return -1
	}
	return 1
}
