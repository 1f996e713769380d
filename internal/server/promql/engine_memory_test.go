package promql

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// podSteps are the evaluation times of comingAndGoing.
var podSteps = Instants{From: 0, To: 999_000, Step: 1000}

// comingAndGoing returns 200 pods of four jobs, each of which has ten of 1,000 steps.
func comingAndGoing() precomputedSeries {
	var pods []prom.Series
	for pod := range 200 {
		s := prom.Series{Metric: labels.FromStrings("job", fmt.Sprint(pod%4), "pod", fmt.Sprintf("%03d", pod))}
		for step := 5 * pod; step < min(5*pod+10, podSteps.Len()); step++ {
			s.Floats = append(s.Floats, prom.FPoint{T: podSteps.At(step), F: float64(pod + step%7)})
		}
		pods = append(pods, s)
	}
	return precomputedSeries{"pods": pods}
}

func evaluationWithin(t *testing.T, processBytes int64) *evaluation {
	ctx, account := querymem.New(querymem.Limits{ProcessBytes: processBytes}, nil).Open(t.Context())
	return &evaluation{ctx: ctx, memory: account}
}

func TestEngineForecast_BoundsTheSeries(t *testing.T) {
	f := func(expression string, want int) {
		t.Helper()
		v, e := evaluationWithin(t, 0), parsePrecomputed(t, expression)
		predicted, predictErr := (&engineForecast{evaluation: v, precomputed: comingAndGoing()}).predict(e, podSteps)
		result, err := v.runEngine(e, comingAndGoing(), podSteps)
		if err := errors.Join(predictErr, err); err != nil {
			t.Fatalf("%s: %v", expression, err)
		}

		if actual := len(result.Value.(prom.Matrix)); len(predicted.series) != want || actual > want {
			t.Errorf("%s has %d series, and %d were predicted; want a prediction of %d", expression, actual, len(predicted.series), want)
		}
	}
	f(`-abs(pods) > bool 2 * time()`, 200)
	f(`max(pods)`, 1)
	f(`max by (job) (pods)`, 4)
	f(`max without (pod) (pods) or absent(pods)`, 5)
	f(`topk(1, pods)`, 200)
	f(`max by (ten) (label_replace(pods, "ten", "$1", "pod", "(..)."))`, 20)
	f(`max_over_time(pods[10s:1s])`, 200)
	f(`count_values("v", max(pods))`, 1000)

	// Each series takes its labels from one partner, or from many in turn.
	f(`pods * on (pod) group_left (job) pods`, 200)
	f(`max by (job) (pods) * on () group_left (pod) topk(1, pods)`, 800)
	f(`topk(1, pods) * on () group_right (pod) max by (job) (pods)`, 800)
}

func TestRunEngineWithinMemory_HalvesGiveTheWholeResult(t *testing.T) {
	for _, expression := range []string{
		`abs(pods > 150) * 2`,
		`abs(pods) > 1000`,
		`scalar(count(abs(pods)))`,
		`max by (job) (max_over_time(abs(pods)[20s:1s] offset 3s))`,
		`max(max_over_time(abs(pods)[20s:1s] @ 500)) + max(abs(pods))`,
	} {
		e := parsePrecomputed(t, expression)
		want, err := evaluationWithin(t, 0).runEngineWithinMemory(e, comingAndGoing(), podSteps)
		if err != nil {
			t.Fatal(err)
		}

		// All steps of all pods take 3 MiB.
		got, err := evaluationWithin(t, 3<<20).runEngineWithinMemory(e, comingAndGoing(), podSteps)
		if err != nil || got.Value.String() != want.Value.String() {
			t.Fatalf("%s = %.300v, %v; want %.300v", expression, got, err, want.Value)
		}

		// A lower peak shows that the expression was divided. The parts of a subquery overlap.
		whole, parts := want.Stats.Samples, got.Stats.Samples
		hasSubquery := strings.Contains(expression, ":1s]")
		if !hasSubquery && (parts.PeakSamples >= whole.PeakSamples || parts.SamplesRead != whole.SamplesRead) ||
			parts.SamplesRead < whole.SamplesRead || parts.SeriesTouched != whole.SeriesTouched {
			t.Errorf("%s has the statistics %+v in parts, and %+v as a whole", expression, *parts, *whole)
		}
	}
}

func TestRunEngineWithinMemory_DividesSubqueries(t *testing.T) {
	// The samples of an instant query have no order.
	sorted := func(r *Result) []string { return slices.Sorted(strings.SplitSeq(r.Value.String(), "\n")) }

	for _, expression := range []string{
		`count_over_time((pods > 190 or pods < 5)[1000s:1s])`,
		`sum_over_time((pods > 150)[900s:1s] offset 33s) / sum_over_time((pods > 160)[950s:1s] @ 970)`,
		`max_over_time(count_over_time((pods > 190)[900s:1s])[50s:7s])`,
		`absent_over_time((pods > 1000)[1000s:1s]) or last_over_time(abs(pods)[1s:1h])`,
	} {
		for _, at := range []Instants{{From: 990_500, To: 990_500}, {From: 950_000, To: 999_000, Step: 20_000}} {
			e := parsePrecomputed(t, expression)
			want, err := evaluationWithin(t, 0).runEngine(e, comingAndGoing(), at)
			if err != nil {
				t.Fatal(err)
			}

			got, err := evaluationWithin(t, 2<<20).runEngineWithinMemory(e, comingAndGoing(), at)
			if err != nil || !slices.Equal(sorted(got), sorted(want)) {
				t.Errorf("%s at %v = %.300v, %v; want %.300v", expression, at, got, err, want.Value)
			}
		}
	}
}

func TestRunEngineWithinMemory_RejectsAResultThatCannotFit(t *testing.T) {
	e := parsePrecomputed(t, `last_over_time(pods[1000s:1s])`)
	if _, err := evaluationWithin(t, 1<<20).runEngineWithinMemory(e, comingAndGoing(), podSteps); !errors.As(err, new(*querymem.TooLargeError)) {
		t.Errorf("100,000 points in 1 MiB = %v, want them rejected", err)
	}
}

func TestDeclareParsing_AddsUpCompiledPatterns(t *testing.T) {
	f := func(pattern string, count int, wantRejected bool) {
		t.Helper()
		var selectors []string
		for range count {
			selectors = append(selectors, fmt.Sprintf("x{a=~%q}", pattern))
		}

		err := DeclareParsing(evaluationWithin(t, 4<<20).ctx, selectors...)
		if errors.As(err, new(*querymem.TooLargeError)) != wantRejected {
			t.Errorf("%d times %.20s: %v, want rejected: %v", count, pattern, err, wantRejected)
		}
	}
	f(`.{1000}`, 1, false)
	f(`.{1000}`, 40, false)
	f(`.{1000}`, 100, true)
	f(strings.Repeat("host|", 6000), 1, false) // it becomes a set
	f(strings.Repeat("h.st|", 6000), 1, true)
}
