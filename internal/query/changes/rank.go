package changes

import (
	"cmp"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// halfDelay is the added time of each value at which a change has half of its score. With a shorter one, the
	// microseconds of a runtime would compete with requests. With a longer one, the drift of batch jobs would.
	halfDelay = 100 * time.Millisecond

	// minUrgentDelay is the added time from which a lasting rise or a collapse precedes all other changes. With a
	// shorter one, a large factor of a tiny duration could push a surge off the first page.
	minUrgentDelay = time.Millisecond

	// These stand for the added time of values that are not known to be durations. Those without a unit may be, so they
	// rank between the delays that users notice and those that they do not. Sizes and the like are never urgent.
	unknownUnitDelay = 5 * minUrgentDelay
	otherUnitDelay   = minUrgentDelay / 2

	// fallWeight is that of the score of a fall. Most are harmless, but a collapse can mean that requests fail at once.
	fallWeight = 0.5
)

// Rank places a change among those of all metrics.
type Rank struct {
	isUrgent bool
	cost     float64
}

// Unit is the unit of the values, as far as the rank depends on it. The zero value is an unknown one.
type Unit struct {
	Duration time.Duration // that of the value 1; 0 unless the values are durations
	IsKnown  bool
}

// Rank returns the rank of a shift from WithPeriods.
func (s Shift) Rank(unit Unit) Rank {
	delay := unknownUnitDelay.Seconds()
	if unit.Duration != 0 {
		delay = s.changePerValue * unit.Duration.Seconds()
	} else if unit.IsKnown {
		delay = otherUnitDelay.Seconds()
	}

	// This form of delay / (delay + halfDelay) also holds for an infinite delay.
	cost := s.Score / (1 + halfDelay.Seconds()/delay)
	if s.Kind == LastingFall {
		cost *= fallWeight
	}

	isCollapse := s.Kind == LastingFall && s.size >= math.Log(MinCollapse)
	return Rank{isUrgent: (s.Kind == LastingRise || isCollapse) && delay >= minUrgentDelay.Seconds(), cost: cost}
}

// WithPeriods returns s with the change of each value, which is how far the mean has moved in the direction of the shift.
// One huge value can hide that, so it is at least the movement of the shifted quantile, times the share of the values
// beyond it.
func (s Shift) WithPeriods(before, after Period) Shift {
	direction := s.Kind.direction()
	if moved := direction * (after.Mean - before.Mean); moved > 0 { // false for an unknown mean
		s.changePerValue = moved
	}

	if s.Statistic != window.StatisticMean {
		moved := direction * (s.valueIn(after) - s.valueIn(before))
		s.changePerValue = max(s.changePerValue, moved*(1-Quantiles[s.index]))
	}
	return s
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
