package changes

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// trafficOf returns the traffic of some minutes from the time 0 on. failed may be shorter than requests.
func trafficOf(requests, failed []uint64) *Traffic {
	var counts []window.Requests
	for i, n := range requests {
		c := window.Requests{Span: window.Span{From: 60 * int64(i), To: 60 * int64(i+1)}, Count: n}
		if i < len(failed) {
			c.Failed = failed[i]
		}
		counts = append(counts, c)
	}
	return Search{Span: window.Span{From: 0, To: 60 * int64(len(requests))}}.NewTraffic(counts, 0, window.Minute)
}

func minutesOf(n uint64, minutes int) []uint64 { return slices.Repeat([]uint64{n}, minutes) }

// The limit for a step moves with its base, so the step before an outage can lie between two limits.
func TestTraffic_FindsAnOutageWhateverTheStepBefore(t *testing.T) {
	for before := range uint64(120) {
		failed := slices.Concat([]uint64{1, 0, 0, 1, 0, 0, before, 57}, minutesOf(119, 6))
		if got := trafficOf(minutesOf(119, len(failed)), failed).FindFailures(); len(got) != 1 || got[0].HasEnded {
			t.Errorf("FindFailures after a step with %d failures = %+v, want one that lasts", before, got)
		}

		requests := slices.Concat([]uint64{300, 100, 300, 100, 300, 100, 300, 100, 0, 0, 300, before}, minutesOf(0, 6))
		if got := trafficOf(requests, nil).FindStops(); len(got) == 0 || got[0].HasEnded {
			t.Errorf("FindStops after a step with %d requests = %+v, want one that lasts", before, got)
		}
	}
}

func TestTraffic_ListsACrashLoopButNoJob(t *testing.T) {
	loop := slices.Repeat(slices.Concat(minutesOf(60, 6), minutesOf(0, 6)), 4)
	if got := trafficOf(slices.Concat(minutesOf(60, 200), loop), nil).FindStops(); len(got) != 4 {
		t.Errorf("FindStops of a crash loop = %d stops, want 4", len(got))
	}
	if got := trafficOf(slices.Repeat(loop, 5), nil).FindStops(); len(got) != 0 {
		t.Errorf("FindStops of a job = %d stops, want none", len(got))
	}
}

func TestTraffic_NeedsEnoughRequests(t *testing.T) {
	f := func(perMinute uint64, silentMinutes, want int) {
		t.Helper()
		if got := trafficOf(slices.Concat(minutesOf(perMinute, 60), minutesOf(0, silentMinutes)), nil).FindStops(); len(got) != want {
			t.Errorf("FindStops of %d requests a minute, then none for %d = %d stops, want %d", perMinute, silentMinutes, len(got), want)
		}
	}
	f(2, 50, 0) // sparse
	f(3, 50, 1)
	f(60, 5, 1)
	f(60, 4, 0) // on their way

	// These can be chance.
	if got := trafficOf(slices.Concat(minutesOf(3, 6), minutesOf(0, 5)), nil).FindStops(); len(got) != 0 {
		t.Errorf("FindStops of 18 requests in 6 minutes, then none in 5 = %+v, want none", got)
	}
	failed := slices.Concat(minutesOf(0, 10), minutesOf(1, 3))
	if got := trafficOf(minutesOf(2, len(failed)), failed).FindFailures(); len(got) != 0 {
		t.Errorf("FindFailures of 3 in 6 requests after none in 20 = %+v, want none", got)
	}
}

func TestTraffic_TellsABadAfternoonFromAJobByTheDay(t *testing.T) {
	hour := slices.Concat(minutesOf(60, 50), minutesOf(0, 10))
	hours := slices.Concat(hour, hour[20:], minutesOf(60, 20), hour, hour)
	f := func(name string, earlier []window.Requests, want int) {
		t.Helper()
		day := trafficOf(slices.Repeat(hours, 6), nil)
		afternoon := day.search.NewTraffic(day.counts[1200:], 1200*60, window.Minute)
		afternoon.ReadDay = func() []window.Requests { return slices.Concat(earlier, afternoon.counts) }
		if got := afternoon.FindStops(); len(got) != want {
			t.Errorf("FindStops after %s = %d stops, want %d", name, len(got), want)
		}
	}
	f("a healthy day", trafficOf(minutesOf(60, 1200), nil).counts, 4)
	f("a night", trafficOf(slices.Concat(minutesOf(60, 200), minutesOf(0, 700), minutesOf(60, 300)), nil).counts, 4)
	f("the same pauses", trafficOf(slices.Repeat(hour, 20), nil).counts, 0)
	f("a wide bucket", []window.Requests{{Span: window.Span{From: 0, To: 1200 * 60}, Count: 60000}}, 0)
	f("a Sunday", trafficOf(minutesOf(5, 1200), nil).counts, 0)
	f("nothing", nil, 0)

	hours = slices.Repeat(hour, 4)
	f("a healthy day, at even intervals", trafficOf(minutesOf(60, 1200), nil).counts, 0)
}

func TestTraffic_DatesAHalvingOnce(t *testing.T) {
	requests := slices.Concat(minutesOf(100, 60), minutesOf(40, 4), minutesOf(70, 1), minutesOf(40, 10))
	if got := trafficOf(requests, nil).FindHalvings(); len(got) != 1 || got[0].from != 60 {
		t.Errorf("FindHalvings = %+v, want one from step 60", got)
	}
}

func TestTraffic_HalvesOnlyIfItWasSteady(t *testing.T) {
	f := func(name string, traffic *Traffic, want int) {
		t.Helper()
		if got := traffic.FindHalvings(); len(got) != want {
			t.Errorf("FindHalvings after %s = %+v, want %d", name, got, want)
		}
	}
	dips := slices.Repeat(slices.Concat(minutesOf(40, 1), minutesOf(100, 7)), 8)
	f("many dips", trafficOf(slices.Concat(dips, minutesOf(40, 6)), nil), 0)
	f("one dip", trafficOf(slices.Concat(minutesOf(100, 50), dips[:8], minutesOf(40, 6)), nil), 1)
}
