package changes

import (
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestSurgeIn_LeavesOutAMildRemainder(t *testing.T) {
	// The rise has one factor from minute 20 on, and another one after some minutes.
	f := func(first float64, minutes int, remainder float64, want window.Span) {
		t.Helper()
		rise := shiftBy(t, LastingRise, func(m int) float64 {
			return during(m, 20, 20+minutes, first) * during(m, 20+minutes, 60, remainder)
		})

		got, ok := hour.SurgeIn(rise)
		if ok == want.Empty() || ok && (got.After != want || (got.Kind == LastingRise) != (want == rise.After)) {
			t.Errorf("%v for %d minutes, then %v: SurgeIn = %+v, %v; want %v", first, minutes, remainder, got, ok, want)
		}
	}
	f(50, 5, 2, minuteSpan(20, 25))
	f(50, 5, 5, minuteSpan(20, 60))
	f(50, 2, 2, window.Span{})
	f(3.5, 5, 1.6, window.Span{})
}

func TestShift_SpansWithout(t *testing.T) {
	outage := func(from, to int) Shift {
		return Shift{Before: minuteSpan(from-20, from-1), After: minuteSpan(from, to), stepSeconds: 60}
	}
	base, changed := minuteSpan(0, 290), minuteSpan(300, 600)
	f := func(kind Kind, wantBefore, wantAfter window.Span, outages ...Shift) {
		t.Helper()
		s := Shift{Kind: kind, Before: base, After: changed, stepSeconds: 600}
		if before, after := s.SpansWithout(outages); before != wantBefore || after != wantAfter {
			t.Errorf("SpansWithout = %v, %v; want %v, %v", before, after, wantBefore, wantAfter)
		}
	}
	f(EndedRise, base, minuteSpan(321, 499), outage(310, 320), outage(500, 520))
	f(LastingRise, base, minuteSpan(521, 600), outage(310, 320), outage(500, 520))
	f(LastingRise, base, window.Span{}, outage(301, 600))
	f(LastingFall, minuteSpan(80, 99), changed, outage(-50, -40), outage(100, 120), outage(200, 220), outage(400, 420))

	f(EndedRise, base, changed, outage(100, 120))
	f(EndedRise, base, changed, Shift{After: changed, stepSeconds: 600})
	f(EndedRise, base, changed, Shift{Kind: LastingFall, After: changed, stepSeconds: 60})
}

func TestShift_RemainderIn(t *testing.T) {
	f := func(s Shift, factor float64, count uint64, wantRemains, wantSevere bool) {
		t.Helper()
		before, after := periodBetween(t, 10, 10), periodBetween(t, 10*factor, 10*factor)
		after.Count = count

		if got, remains := s.RemainderIn(before, after); remains != wantRemains || got.IsSevere() != wantSevere {
			t.Errorf("RemainderIn of a factor of %v = %+v, %v; want %v, and severe: %v", factor, got, remains, wantRemains, wantSevere)
		}
	}
	tail := Shift{Statistic: window.StatisticP99, index: p99Index, size: math.Log(50)}
	f(tail, 1.4, 1000, false, false)
	f(tail, 2, 1000, true, false)
	f(tail, 5, 1000, true, true)
	f(tail, 5, 10, true, true) // the median shows it
	f(tail, 5, 0, false, false)
	f(riseOf(1.5, 0), 1.4, 1000, true, false)
}

func TestShift_RemainderInCountsAnIncidentThatFlaps(t *testing.T) {
	before, after := periodBetween(t, 10, 10), periodBetween(t, 300, 300)
	after.Quantiles[medianIndex] = before.Quantiles[medianIndex]

	if _, remains := riseOf(5, 0).RemainderIn(before, after); !remains {
		t.Error("RemainderIn = false for a usual median and a high p90, want true")
	}
}

func TestShift_ContinueIn(t *testing.T) {
	outage := shiftBy(t, LastingRise, func(m int) float64 { return during(m, 30, 60, 100) })

	// The longer steps have half an hour each, and twice the level. Four of them follow the outage.
	f := func(wantKind Kind, wantEnd int, wantFactor float64, factors ...float64) {
		t.Helper()
		var longer []Step
		for i, factor := range append([]float64{1, 100}, factors...) {
			longer = append(longer, histogramStep(2*factor, math.NaN()))
			longer[i].Span = minuteSpan(30*i, 30*i+30)
		}

		got := outage.ContinueIn(longer, 180*60)
		if got.Kind != wantKind || got.After != minuteSpan(30, wantEnd) || math.Round(got.Factor) != wantFactor {
			t.Errorf("ContinueIn(%v) = %+v, want the kind %v and the factor %v until minute %d", factors, got, wantKind, wantFactor, wantEnd)
		}
	}
	f(EndedRise, 60, 100, 3, 100, 100, 100)
	f(EndedRise, 90, 50, 25)
	f(EndedRise, 150, 100, 100, 100, 100, 1)
	f(LastingRise, 150, 100, 100, 100, 100)
	f(LastingRise, 180, 100, 100, math.NaN(), 100, 100)

	if got := outage.ContinueIn([]Step{{Span: minuteSpan(30, 60)}}, 61*60); got.Kind != LastingRise {
		t.Errorf("ContinueIn = %+v just after the start of a step, want a lasting rise", got)
	}
}
