//go:build stack && linux

package stacktest

import (
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// These tests start no program. Their prefix makes CI run them.

func TestStack_TimelinessTruthIsExact(t *testing.T) {
	job := &fleetJob{}
	for i := range 300 {
		request := fleetRequest{at: time.Duration(i) * time.Second, seconds: float64(i) / 100, hasFailed: i%4 == 0}
		job.requests = append(job.requests, request)
	}

	// The window has the requests 10 to 209.
	for i, want := range map[*indicator]float64{rateIndicator: 1, p99Indicator: 2.07, burnIndicator: 159.0 / 200, errorsIndicator: 0.25} {
		q := fleetQuery{i, job, 200 * time.Second}
		if got := q.truth(210 * time.Second); got != want {
			t.Errorf("truth of %s = %v, want %v", i.name, got, want)
		}
		if got := q.truth(time.Hour); got != 0 {
			t.Errorf("truth of %s without requests = %v, want 0", i.name, got)
		}
	}
}

func TestStack_TimelinessFleetFollowsItsSchedule(t *testing.T) {
	const end = warmUp + 30*time.Minute
	job := generateBurstyJob(rand.New(rand.NewPCG(1, 0)), time.Minute, end)

	for at := time.Duration(0); at < end; at += time.Second {
		listed := slices.DeleteFunc(slices.Clone(job.pods), func(p *fleetPod) bool { return !p.listed.contains(at) })
		if len(listed) != 6 {
			t.Fatalf("%d pods are listed at %v, want 6", len(listed), at)
		}
	}
	if got, want := len(job.pods), 6+15; got != want {
		t.Errorf("the job has %d pods, want %d", got, want)
	}
	for _, r := range job.requests {
		if !r.pod.listed.contains(r.at) || r.pod.isDown(r.at) {
			t.Fatalf("%s serves a request at %v, when it does not run", r.pod.instance, r.at)
		}
	}
}

func TestStack_TimelinessRestartResetsTheSeries(t *testing.T) {
	pod := &fleetPod{outages: []timeSpan{{10, 20}}}
	job := &fleetJob{requests: []fleetRequest{
		{at: 1, seconds: 0.5, pod: pod},
		{at: 2, seconds: 9, pod: pod, hasFailed: true},
		{at: 3, seconds: 0.5, pod: &fleetPod{}},
		{at: 25, seconds: 0.6, pod: pod},
		{at: 35, seconds: 1, pod: pod, hasFailed: true},
	}}

	for _, test := range []struct {
		at      time.Duration
		line    string
		isThere bool
	}{
		{1, `request_seconds_count{code="500"} 0`, true},
		{5, `request_seconds_bucket{code="200",le="0.5"} 1`, true},
		{5, `request_seconds_bucket{code="500",le="+Inf"} 1`, true},
		{30, `request_seconds_bucket{code="200",le="0.5"} 0`, true},
		{30, `request_seconds_count{code="200"} 1`, true},
		{30, `code="500"`, false},
		{40, `request_seconds_count{code="500"} 1`, true},
	} {
		var text strings.Builder
		job.writeMetrics(&text, pod, test.at)
		if got := strings.Contains(text.String(), test.line); got != test.isThere {
			t.Errorf("metrics at %v contain %s = %v, want %v", test.at, test.line, got, test.isThere)
		}
	}
}

// observeEveryMinute returns observations with the given truths and values.
func observeEveryMinute(truths, values []float64) (observations []observation) {
	for i := range truths {
		observations = append(observations, observation{at: time.Duration(i) * time.Minute, truth: truths[i], value: values[i]})
	}
	return observations
}

func TestStack_TimelinessErrorIsRelativeToTheMeanTruth(t *testing.T) {
	if got := relativeError(observeEveryMinute([]float64{0, 10, 10}, []float64{1, 8, 12})); got != 0.25 {
		t.Errorf("relativeError = %v, want 0.25", got)
	}
	if got := relativeError(observeEveryMinute([]float64{0}, []float64{1})); !math.IsNaN(got) {
		t.Errorf("relativeError with a truth of 0 = %v, want NaN", got)
	}
}

func TestStack_TimelinessRippleIsNoSag(t *testing.T) {
	truths := []float64{10, 10, 10}
	live, past := observeEveryMinute(truths, []float64{9, 5, 11}), observeEveryMinute(truths, []float64{9, 11, 9})
	if got := countSags(live, past); got != 1 {
		t.Errorf("countSags = %d, want 1", got)
	}
}

func TestStack_TimelinessDelaysAreOfClearCrossings(t *testing.T) {
	const threshold = 10
	observations := observeEveryMinute(
		// An incident, a short spike, a marginal excess, and an incident that the system misses.
		[]float64{0, 0, 20, 20, 20, 0, 0, 20, 0, 0, 11, 11, 0, 0, 20, 20, 20, 20, 20},
		[]float64{0, 0, 0, 0, 20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 20})

	crossings := findCrossings(observations, threshold, time.Minute)
	if want := []crossing{{2, true}, {5, false}, {14, true}}; !slices.Equal(crossings, want) {
		t.Fatalf("findCrossings = %v, want %v", crossings, want)
	}

	for i, want := range []struct {
		delay  time.Duration
		isSeen bool
	}{{2 * time.Minute, true}, {0, true}, {0, false}} {
		if delay, isSeen := alertDelay(observations, threshold, crossings[i]); delay != want.delay || isSeen != want.isSeen {
			t.Errorf("alertDelay(%v) = %v, %v, want %v, %v", crossings[i], delay, isSeen, want.delay, want.isSeen)
		}
	}
}

func TestStack_TimelinessCountsForwardedSteps(t *testing.T) {
	for info, want := range map[string]float64{
		"1 of 4 steps come from the upstream Prometheus: dmt lacks data of x":    0.25,
		"x comes from the upstream Prometheus, without any values that only dmt": 1,
		"x was not compared with the upstream's series":                          0,
	} {
		got, err := parseFleetResult([]byte(`{"data": {"result": [{"values": [[1.5, "7"], [2, "NaN"]]}]}, "infos": ["` + info + `"]}`))
		if err != nil || got.forwarded != want || len(got.values) != 1 || got.values[1500] != 7 {
			t.Errorf("parseFleetResult with the info %q = %+v, %v, want one value of 7, and %v forwarded", info, got, err, want)
		}
	}
}
