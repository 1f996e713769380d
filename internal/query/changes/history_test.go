package changes

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// timelines is the number of seeds of each property.
const timelines = 300

// wantFewMisses allows misses in 1 % of the timelines. An incident that is unsteady for hours can look like several.
func wantFewMisses(t *testing.T, misses []string) {
	t.Helper()
	if len(misses) > timelines/100 {
		t.Errorf("%d of %d incidents are missed, want at most 1 %%; first: %s", len(misses), timelines, misses[0])
	}
}

// timeline is a random search of a series with two incidents. Its minutes stand for steps of any length.
type timeline struct {
	rng *rand.Rand

	length        int // the window is [0, length)
	born, stop    int // the steps that are read are [born, stop)
	earlier, next run // next begins in the window
}

// newTimeline draws a window, and a series of an hour to a day. Six calm minutes or more precede each incident, and the
// earlier one takes up to half of the time before the next.
func newTimeline(seed uint64) timeline {
	const calm = 6
	l := timeline{rng: rand.New(rand.NewPCG(seed, 1))}
	l.length = l.between(15, 100)
	l.stop = l.length

	l.next = run{l.between(0, l.length-10), l.length}
	if l.rng.IntN(2) == 0 {
		l.next.to = l.between(l.next.from+5, min(l.next.from+25, l.length-5))
	}

	age := 60 * []int{1, 2, 3, 6, 24}[l.rng.IntN(5)]
	l.born = max(-4*l.length, min(l.length-age, l.next.from-4*calm))

	duration := int(l.logBetween(1, float64(l.next.from-l.born)/2))
	l.earlier.from = l.between(l.born+calm, l.next.from-calm-duration)
	l.earlier.to = l.earlier.from + duration
	return l
}

func (l timeline) String() string {
	return fmt.Sprintf("steps [%d, %d), window [0, %d), incidents %v and %v", l.born, l.stop, l.length, l.earlier, l.next)
}

func (l timeline) between(low, high int) int { return low + l.rng.IntN(high-low+1) }

func (l timeline) logBetween(low, high float64) float64 {
	return low * math.Pow(high/low, l.rng.Float64())
}

// detect is detectAsRead for steps from a pool, each multiplied by the factor of its minute. A factor of 0 is a pause.
func (l timeline) detect(pool []Step, factor func(minute int) float64) []Shift {
	var steps []Step
	for minute := l.born; minute < l.stop; minute++ {
		if f := factor(minute); f != 0 {
			s := pool[l.rng.IntN(len(pool))].times(f)
			s.Span = minuteSpan(minute, minute+1)
			steps = append(steps, s)
		}
	}

	search := Search{Span: minuteSpan(0, l.length)}
	lead := slices.IndexFunc(steps, func(s Step) bool { return s.Span.From >= -60*leadMinutes })
	if !search.NeedsHistory(steps[lead:]) {
		return nil
	}
	return search.Detect(steps)
}

// isNext reports whether a span begins within a minute of the next incident.
func (l timeline) isNext(span window.Span) bool {
	return math.Abs(float64(span.From/60)-float64(l.next.from)) <= 1
}

func (r run) factor(minute int, factor float64) float64 { return during(minute, r.from, r.to, factor) }

func TestDetect_OneEarlierIncidentDoesNotHideTheNext(t *testing.T) {
	pool := sampleSteps(rand.New(rand.NewPCG(1, 2)), 500, 200, 0.3)

	for name, shape := range map[string]func(r run, size float64, minute int) float64{
		"rise":         func(r run, size float64, m int) float64 { return r.factor(m, size) },
		"dip":          func(r run, size float64, m int) float64 { return r.factor(m, 1/size) },
		"stop":         func(r run, _ float64, m int) float64 { return r.factor(m, 0) },
		"lasting rise": func(r run, size float64, m int) float64 { return during(m, r.from, math.MaxInt, size) },
		"lasting fall": func(r run, size float64, m int) float64 { return during(m, r.from, math.MaxInt, 1/size) },
		"flapping":     func(r run, size float64, m int) float64 { return r.factor(m, during((m-r.from)%8, 0, 4, size)) },
		"unsteady":     func(r run, size float64, m int) float64 { return r.factor(m, size*math.Pow(2, math.Sin(float64(m*m)))) },
		"build-up": func(r run, size float64, m int) float64 {
			return r.factor(m, math.Pow(size, float64(m+1-r.from)/float64(r.to-r.from)))
		},
		"two stages": func(r run, size float64, m int) float64 {
			return r.factor(m, math.Sqrt(size)) * during(m, (r.from+r.to)/2, r.to, math.Sqrt(size))
		},
	} {
		var misses []string
		for seed := range uint64(timelines) {
			l := newTimeline(seed)
			if seed%2 == 0 {
				l.stop = l.between(min(l.next.to+5, l.length), l.length)
			}

			earlier, next := l.logBetween(1.5, 100), l.logBetween(2, 100)
			if name == "lasting fall" { // a return to the level before it is a recovery
				next *= earlier
			}

			shifts := l.detect(pool, func(m int) float64 { return shape(l.earlier, earlier, m) * l.next.factor(m, next) })
			if !slices.ContainsFunc(shifts, func(s Shift) bool { return s.Kind != LastingFall && l.isNext(s.After) }) {
				misses = append(misses, fmt.Sprintf("%s by %.1f hides a rise by %.1f: %v", name, earlier, next, l))
			}
		}
		wantFewMisses(t, misses)
	}
}

func TestDetect_FindsARelapseAfterAnIncidentOfMostOfTheHistory(t *testing.T) {
	shifts := hour.Detect(stepsFrom(-historyMinutes, func(m int) Step {
		return histogramStep(during(m, -200, 10, 5)*during(m, 40, 60, 5), math.NaN())
	}))
	if len(shifts) == 0 || shifts[0].After != minuteSpan(40, 60) {
		t.Errorf("Detect = %+v, want a rise from minute 40 on", shifts)
	}
}

// The series has three runs of the job or more, and may stop within the window.
func TestDetect_IgnoresAnHourlyJob(t *testing.T) {
	pool := sampleSteps(rand.New(rand.NewPCG(1, 2)), 500, 200, 0.3)

	for seed := range uint64(3 * timelines) {
		l := timeline{rng: rand.New(rand.NewPCG(seed, 1))}
		l.length = l.between(30, 60)
		l.born = max(-4*l.length, l.length-60*[]int{3, 6, 24}[seed%3])
		l.stop = min(l.length, l.between(5, 2*l.length))

		offset, duration, size := l.between(0, 59), l.between(3, 30), l.logBetween(2, 50)
		if shifts := l.detect(pool, func(m int) float64 { return during((m+historyMinutes+offset)%60, 0, duration, size) }); len(shifts) > 0 {
			t.Errorf("a job of %d minutes is listed at %v: %v", duration, shifts[0].After, l)
		}
	}
}

// After a stop, the job must not be compared with periods as short as the rest of the window.
func TestDetect_IgnoresAnUnevenJobAfterAStop(t *testing.T) {
	steps := stepsFrom(-historyMinutes, func(m int) Step {
		s := histogramStep(1, math.NaN())
		for _, start := range []int{-225, -160, -115, -45, 5} {
			s = s.times(during(m, start, start+5, 3))
		}
		s.Count *= during(m, 15, 60, 0)
		return s
	})
	if shifts := hour.Detect(steps); len(shifts) > 0 {
		t.Errorf("Detect = %+v, want nothing", shifts)
	}
}

func TestFindSpikes_OneEarlierSpikeDoesNotHideTheNext(t *testing.T) {
	for first := -historyMinutes; first < 0; first += 16 {
		for earlier := first; earlier < 14; earlier++ {
			steps, search := longSteps(30*window.Minute, first, func(i int) Step {
				return histogramStep(during(i, earlier, earlier+2, 50)*during(i, 20, 21, 3), math.NaN())
			})

			isNext := func(s Shift) bool { return s.After.From == 20*int64(30*window.Minute) }
			if !slices.ContainsFunc(search.FindSpikes(steps), isNext) {
				t.Fatalf("in the steps from %d on, a spike at %d hides that at 20", first, earlier)
			}
		}
	}
}

func TestFindSpikes_FindsASpikeSoonAfterAnIncidentOfAYoungSeries(t *testing.T) {
	const next = 56
	for first := 36; first <= 46; first++ {
		for calm := 2; calm <= 4; calm++ {
			for length := 1; length <= 4; length++ {
				steps, search := longSteps(15*window.Minute, first, func(i int) Step {
					return histogramStep(during(i, next-calm-length, next-calm, 100)*during(i, next, next+1, 4), math.NaN())
				})

				isNext := func(s Shift) bool { return s.After.From == next*int64(15*window.Minute) }
				if !slices.ContainsFunc(search.FindSpikes(steps), isNext) {
					t.Errorf("in the steps from %d on, an incident of %d steps hides a spike %d steps later", first, length, calm)
				}
			}
		}
	}
}
