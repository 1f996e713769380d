package fleet

import (
	"testing"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestPastDay_SharesNoNameWithOtherDaysOrTheLiveFleet(t *testing.T) {
	testenv.Long(t)
	for _, classic := range []bool{false, true} {
		c := testConfig()
		c.Series = 4 * SeriesPerPod
		c.Classic = classic

		generations := [][][]byte{New(c).Scrape(c.Begin, c.Begin+c.IntervalSeconds)}
		for daysAgo := 1; daysAgo <= 3; daysAgo++ {
			var day [][]byte
			for requests := range c.PastDay(daysAgo) {
				day = append(day, requests...)
			}
			generations = append(generations, day)
		}

		for _, label := range []string{"instance", "pod"} {
			all := make(map[string]bool)
			for _, requests := range generations {
				addLabelValues(t, all, requests, label)
			}

			want := 4 * len(generations)
			if label == "pod" && !classic {
				want = 0
			}
			if len(all) != want {
				t.Errorf("with Classic = %v, %s has %d values, want %d", classic, label, len(all), want)
			}
		}
	}
}

func TestPastDay_HasTheTrafficOfADayIfDense(t *testing.T) {
	f := func(intervalSeconds int64, wantPoints, wantValues uint64) {
		t.Helper()
		c := testConfig()
		c.Series = SeriesPerPod
		c.PastIntervalSeconds = intervalSeconds

		var got Totals
		for _, added := range c.PastDay(1) {
			got = got.Add(added)
		}

		tolerance := wantValues / 100
		if got.Points != wantPoints || got.Values < wantValues-tolerance || got.Values > wantValues+tolerance {
			t.Errorf("a day with an interval of %d s has %+v, want %d points and about %d values", intervalSeconds, got, wantPoints, wantValues)
		}
	}
	f(0, 2*50, 50)
	f(3600, 25*50, peakPodRequestsPerSecond*secondsPerDay)
	f(1800, 49*50, peakPodRequestsPerSecond*secondsPerDay)
}

func addLabelValues(t *testing.T, values map[string]bool, requests [][]byte, label string) {
	t.Helper()
	for _, request := range requests {
		body, err := snappy.Decode(nil, request)
		if err != nil {
			t.Fatal(err)
		}
		for _, series := range submessages(body, 1) {
			for _, l := range submessages(series, 1) {
				if string(submessages(l, 1)[0]) == label {
					values[string(submessages(l, 2)[0])] = true
				}
			}
		}
	}
}
