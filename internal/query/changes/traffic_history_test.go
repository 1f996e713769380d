package changes

import (
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// trafficIncident multiplies the requests, and makes a share of them fail. If it loops, it is absent for two of every
// eight minutes.
type trafficIncident struct {
	factor, failing float64
	loops           bool
}

func (l timeline) drawTrafficIncident(kind string) trafficIncident {
	return map[string]trafficIncident{
		"stop":       {factor: 0},
		"crash loop": {factor: 0, loops: true},
		"drop":       {factor: l.logBetween(0.01, 0.1)},
		"halving":    {factor: l.logBetween(0.2, 0.45)},
		"burst":      {factor: l.logBetween(2, 20)},
		"failures":   {factor: 1, failing: l.logBetween(0.1, 1)},
		"error loop": {factor: 1, failing: l.logBetween(0.1, 1), loops: true},
	}[kind]
}

// traffic returns ten noisy requests a second, of which a few fail, with two incidents.
func (l timeline) traffic(earlier, next trafficIncident) *Traffic {
	var counts []window.Requests
	for m := l.born; m < l.stop; m++ {
		present := trafficIncident{factor: 1, failing: 0.002}
		switch {
		case m >= l.next.from && m < l.next.to:
			present = next
		case m >= l.earlier.from && m < l.earlier.to && (!earlier.loops || (m-l.earlier.from)%8 < 6):
			present = earlier
		}

		requests := 600 * present.factor * l.logBetween(0.9, 1.1)
		failed := requests * min(1, max(0.002, present.failing)*l.logBetween(0.8, 1.25))
		counts = append(counts, window.Requests{Span: minuteSpan(m, m+1), Count: uint64(requests), Failed: uint64(failed)})
	}
	return Search{Span: minuteSpan(0, l.length)}.NewTraffic(counts, 60*int64(l.born), window.Minute)
}

func TestTraffic_OneEarlierIncidentDoesNotHideTheNext(t *testing.T) {
	finders := map[string]func(*Traffic) []Disruption{
		"stop": (*Traffic).FindStops, "drop": (*Traffic).FindStops, "halving": (*Traffic).FindHalvings, "failures": (*Traffic).FindFailures,
	}

	for _, earlierKind := range []string{"stop", "crash loop", "drop", "halving", "burst", "failures", "error loop"} {
		for nextKind, find := range finders {
			var misses []string
			for seed := range uint64(timelines) {
				l := newTimeline(seed)
				if nextKind == "halving" { // it is only found while it lasts
					l.next.to = l.length
				}

				earlier, next := l.drawTrafficIncident(earlierKind), l.drawTrafficIncident(nextKind)
				if !slices.ContainsFunc(find(l.traffic(earlier, next)), func(d Disruption) bool { return l.isNext(d.After.Span) }) {
					misses = append(misses, fmt.Sprintf("%+v hides %+v: %v", earlier, next, l))
				}
			}
			wantFewMisses(t, misses)
		}
	}
}

func TestTraffic_DescribesTheTimeBeforeARelapseWithoutTheEarlierFailures(t *testing.T) {
	failed := slices.Concat(minutesOf(0, 60), minutesOf(60, 40), minutesOf(0, 10), minutesOf(60, 5))
	got := trafficOf(minutesOf(60, len(failed)), failed).FindFailures()

	want := window.Requests{Span: minuteSpan(100, 109), Count: 540}
	if len(got) != 2 || got[1].Before != want {
		t.Errorf("FindFailures = %+v, want two, and the second after %+v", got, want)
	}
}

func TestTraffic_TellsALongOutageFromThePauseOfAJob(t *testing.T) {
	// The series is busy for some minutes, of which the search reads the last hour at first. It then pauses for two
	// hours, is busy for another while, and stops.
	f := func(before, after int, wantJob bool) {
		t.Helper()
		requests := slices.Concat(minutesOf(0, 600-before), minutesOf(60, before), minutesOf(0, 120), minutesOf(60, after), minutesOf(0, 10))
		day := trafficOf(requests, nil)
		recent := day.search.NewTraffic(day.counts[540:], 540*60, window.Minute)
		recent.ReadDay = func() []window.Requests { return day.counts }

		stops := recent.FindStops()
		if len(stops) != 2 || stops[1].isOftenQuiet != wantJob {
			t.Errorf("FindStops after runs of %d and %d minutes = %+v, want two, and the second like a job: %v", before, after, stops, wantJob)
		}
	}
	f(60, 60, true)
	f(100, 60, true)
	f(60, 20, false)
	f(600, 60, false)
}
