package changes

import (
	"math"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestRank_OrdersByCost(t *testing.T) {
	// rank is that of a median that went from one value to another. The mean did so too, unless it is given.
	rank := func(kind Kind, from, to float64, unit Unit, meanAfter ...float64) Rank {
		before, after := periodBetween(t, from, from), periodBetween(t, to, to)
		before.Mean, after.Mean = from, append(meanAfter, to)[0]

		size := math.Abs(math.Log(to / from))
		s := Shift{Statistic: window.StatisticMedian, Kind: kind, Score: size, size: size}
		return s.WithPeriods(before, after).Rank(unit)
	}
	us, ms := Unit{Duration: time.Microsecond}, Unit{Duration: time.Millisecond}

	ranking := []struct {
		name string
		rank Rank
	}{
		{"tenfold, by a second", rank(LastingRise, 100, 1000, ms)},
		{"a collapse to a twentieth", rank(LastingFall, 1000, 50, ms)},
		{"by a third, by a minute", rank(LastingRise, 3, 4, Unit{Duration: time.Minute})},
		{"twofold, by 50 ms", rank(LastingRise, 50, 100, ms)},
		{"the same, after a huge value", rank(LastingRise, 50, 100, ms, 40)},
		{"tenfold, without a unit", rank(LastingRise, 1, 10, Unit{})},
		{"twofold, by 2 ms", rank(LastingRise, 2, 4, ms)},

		{"an outage that has ended", rank(EndedRise, 10, 1000, ms)},
		{"a fall to a fifth", rank(LastingFall, 1000, 200, ms)},
		{"a burst that has ended", rank(EndedRise, 10, 30, ms)},
		{"tenfold, by 900 µs", rank(LastingRise, 100, 1000, us)},
		{"tenfold, in bytes", rank(LastingRise, 100, 1000, Unit{IsKnown: true})},
		{"sixtyfold, by 30 µs", rank(LastingRise, 0.5, 30, us)},
	}

	for i := 1; i < len(ranking); i++ {
		a, b := ranking[i-1], ranking[i]
		if a.rank.Compare(b.rank) >= 0 || b.rank.Compare(a.rank) <= 0 {
			t.Errorf("%s (%+v) does not rank above %s (%+v)", a.name, a.rank, b.name, b.rank)
		}
	}
}

func TestRank_CountsTheShareOfATail(t *testing.T) {
	before, after := periodBetween(t, 10, 10), periodBetween(t, 60, 60)
	before.Mean, after.Mean = math.NaN(), math.NaN()

	median := Shift{Statistic: window.StatisticMedian, Score: 1}.WithPeriods(before, after).Rank(Unit{Duration: time.Millisecond})
	tail := Shift{Statistic: window.StatisticP99, index: p99Index, Score: 1}.WithPeriods(before, after).Rank(Unit{Duration: time.Millisecond})
	if !median.isUrgent || tail.isUrgent {
		t.Errorf("50 ms more give the median the rank %+v and the p99 %+v, want only the first urgent", median, tail)
	}
}
