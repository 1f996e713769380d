package slo

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The model of the calendar compares this package with raw values. The tests here cover
// the answers that are hard to get from a real cluster.

type clusterFunc func(window.Query) (window.Answer, error)

func (f clusterFunc) Query(_ context.Context, q window.Query, _ clienthook.QueryOptions) (window.Answer, error) {
	return f(q)
}

const (
	hour = 3600
	day  = 24 * hour
)

var (
	november = time.Date(2026, time.November, 1, 0, 0, 0, 0, time.UTC).Unix()
	nextYear = time.Unix(november+365*day, 0)
)

// span takes seconds since the start of November in UTC.
func span(from, to int64) window.Span { return window.Span{From: november + from, To: november + to} }

func answerOf(whole window.Span, steps ...window.Span) window.Answer {
	a := window.Answer{Span: whole}
	for _, s := range steps {
		a.Results = append(a.Results, window.Result{Node: window.AllNodes, Span: s, Count: 1})
	}
	return a
}

func zoneAt(offsetHours int) window.Zone {
	return window.ZoneOf(time.FixedZone("fixed", offsetHours*hour))
}

func TestStepsOf_CountsOnlyWholePastStepsAsEmpty(t *testing.T) {
	tests := []struct {
		name     string
		q        window.Query
		whole    window.Span
		utcUntil int64
		now      time.Time
		want     []Gap
	}{
		{
			name: "today and the future", whole: span(0, 30*day), now: time.Unix(november+4*day-1, 0),
			want: []Gap{{span(0, day), 1}, {span(2*day, 3*day), 1}},
		},
		{
			name: "the first seconds of the last days", q: window.Query{Span: window.Last(2 * Day)},
			whole: span(day-10, 3*day), now: nextYear,
			want: []Gap{{span(2*day, 3*day), 1}},
		},
		{
			name: "no start", q: window.Query{Span: window.Span{From: window.MinTime, To: november + 3*day}},
			whole: span(-100*day, 3*day), now: nextYear,
			want: []Gap{{span(2*day, 3*day), 1}},
		},
		{
			name: "UTC days in the east", q: window.Query{Zone: zoneAt(9)}, whole: span(0, 4*day), utcUntil: november + 4*day, now: nextYear,
			want: []Gap{{span(0, day), 1}, {span(2*day, 4*day), 2}},
		},
		{
			name: "UTC days in the west", q: window.Query{Zone: zoneAt(-5)}, whole: span(0, 4*day), utcUntil: november + 4*day, now: nextYear,
			want: []Gap{{span(0, day), 1}, {span(2*day, 4*day), 2}},
		},
		{
			name: "UTC days, and then local ones", q: window.Query{Zone: zoneAt(9)},
			whole: span(0, 5*day-9*hour), utcUntil: november + 4*day - 9*hour, now: nextYear,
			want: []Gap{{span(0, day), 1}, {span(2*day, 5*day-9*hour), 3}},
		},
	}
	for _, test := range tests {
		test.q.Step = Day
		a := answerOf(test.whole, span(day, 2*day))
		a.UTCUntil = test.utcUntil

		steps, err := StepsOf(test.q, a, test.now)
		if err != nil {
			t.Fatal(err)
		}
		if got := steps.Presence(nil, window.AllNodes, a.Span); got.WithValues != 1 || !slices.Equal(got.Gaps, test.want) {
			t.Errorf("%s: got %+v, want one step with values and the gaps %+v", test.name, got, test.want)
		}
	}
}

func TestFindCoverage_ClaimsNoMoreThanTheBucketsShow(t *testing.T) {
	tests := []struct {
		name           string
		whole, bucket  window.Span
		rejectsHours   bool
		wantUpperBound bool
		wantDays       int64
	}{
		{name: "an old day", whole: span(0, day), bucket: span(0, day), wantDays: 1},
		{name: "no tier of hours", whole: span(0, day), bucket: span(0, day), rejectsHours: true, wantDays: 1},
		{name: "an old week", whole: span(0, 14*day), bucket: span(0, 7*day), wantUpperBound: true, wantDays: 7},
	}
	for _, test := range tests {
		c := clusterFunc(func(q window.Query) (window.Answer, error) {
			if q.Step == Hour && test.rejectsHours {
				return window.Answer{}, &client.RefusedError{Field: "step", Reason: window.ReasonRange}
			}
			return answerOf(test.whole, test.bucket), nil
		})

		got, err := FindCoverage(t.Context(), c, window.Query{}, answerOf(test.whole, test.whole), nextYear)
		if err != nil {
			t.Fatalf("%s: %v", test.name, err)
		}
		days := got.Presence(nil, window.AllNodes, test.whole).WithValues
		if got.Unit != Day || got.IsUpperBound != test.wantUpperBound || days != test.wantDays {
			t.Errorf("%s: got %d steps of %v and IsUpperBound %v, want %d days and %v",
				test.name, days, got.Unit, got.IsUpperBound, test.wantDays, test.wantUpperBound)
		}
	}
}

func TestFindCoverage_ReadsLittle(t *testing.T) {
	days := []window.Span{span(-hour, day-hour), span(day-hour, 2*day-hour), span(2*day-hour, 3*day-hour)}
	whole := span(-hour, 3*day-hour)

	var secondsRead int64
	c := clusterFunc(func(q window.Query) (window.Answer, error) {
		selected, err := q.Spans(q.Span)
		for _, s := range selected {
			secondsRead += s.Seconds()
		}
		return answerOf(q.Span, days...), err
	})

	tests := []struct {
		name   string
		q      window.Query
		answer window.Answer
		want   int64
	}{
		{"steps of a day", window.Query{Zone: zoneAt(1), Step: Day}, answerOf(whole, days...), 0},
		{"shorter steps", window.Query{Zone: zoneAt(1), Step: Hour}, answerOf(whole, span(0, hour)), 0},
		{"local days", window.Query{Zone: zoneAt(1)}, answerOf(whole, whole), 3 * day},
		{"a long future", window.Query{}, answerOf(span(0, 50_000*day), span(0, 50_000*day)), 366 * day},
	}
	for _, test := range tests {
		secondsRead = 0
		if _, err := FindCoverage(t.Context(), c, test.q, test.answer, nextYear); err != nil || secondsRead != test.want {
			t.Errorf("%s: read %d s with the error %v, want %d s", test.name, secondsRead, err, test.want)
		}
	}
}

// partialGateway lacks the cluster us, and the clusters that a query lists.
type partialGateway struct{}

func (partialGateway) Query(_ context.Context, _ window.Query, o clienthook.QueryOptions) (window.Answer, error) {
	return window.Answer{MissingClusters: append([]string{"us"}, o.MissingClusters...)}, nil
}

func TestWithout_SkipsTheMissingClustersAndNoOther(t *testing.T) {
	q := window.Query{Metric: "m{*}"}
	a, err := Without(partialGateway{}, []string{"asia", "us"}).Query(t.Context(), q, clienthook.QueryOptions{})
	if err != nil || !slices.Contains(a.MissingClusters, "asia") {
		t.Errorf("Query skipped %v with the error %v, want it to skip asia", a.MissingClusters, err)
	}

	_, err = Without(partialGateway{}, []string{"asia"}).Query(t.Context(), q, clienthook.QueryOptions{})
	if !errors.Is(err, client.ErrUnavailable) {
		t.Errorf("Query that misses another cluster = %v, want %v", err, client.ErrUnavailable)
	}
}

func resultOf(s window.Span, count, lower, upper uint64, labels ...window.Label) window.Result {
	good := window.RangeCount{Range: window.AtMost(sketch.Int(300).Real()), Ranks: sketch.Ranks{Value: lower, Lower: lower, Upper: upper}}
	return window.Result{Labels: labels, Node: window.AllNodes, Span: s, Count: count, Counts: []window.RangeCount{good}}
}

func parseRule(t *testing.T, texts ...string) failure.Rule {
	t.Helper()
	rule, err := failure.Parse(texts)
	if err != nil {
		t.Fatal(err)
	}
	return rule
}

// Between the two queries, the first step has lost its values, the third has grown, and the others are new.
func TestCountFailures_TakesAllCountsFromOneSnapshot(t *testing.T) {
	step := func(i int64) window.Span { return span(i*hour, (i+1)*hour) }
	ok, failed := window.Label{Name: "status", Value: "200"}, window.Label{Name: "status", Value: "500"}
	older := window.Answer{Span: span(0, 4*hour), Results: []window.Result{resultOf(step(0), 5, 5, 5), resultOf(step(2), 10, 10, 10)}}

	c := clusterFunc(func(q window.Query) (window.Answer, error) {
		if q.Span != older.Span {
			t.Errorf("the recount reads %v, want %v", q.Span, older.Span)
		}
		return window.Answer{Results: []window.Result{
			resultOf(step(1), 1, 1, 1, ok), resultOf(step(2), 20, 17, 19, ok), resultOf(step(2), 30, 30, 30, failed), resultOf(step(3), 1, 1, 1, failed),
		}}, nil
	})

	q := window.Query{Metric: "m{*}", Span: window.Last(4 * Hour), Step: Hour}
	f, err := CountFailures(t.Context(), c, q, older, parseRule(t, `status="500"`))
	if err != nil || !slices.Equal(f.Failed, []uint64{30}) {
		t.Fatalf("got the failures %v and the error %v, want 30", f.Failed, err)
	}
	if f.Unjudged != 2 {
		t.Errorf("got %d unjudged values, want the 2 of the new steps", f.Unjudged)
	}
	if r := f.Answer.Results[0]; r.Span != step(2) || r.Count != 50 || r.Counts[0].Lower != 17 || r.Counts[0].Upper != 19 {
		t.Errorf("got %+v, want 17 to 19 of 50 values in the third step", r)
	}
}

func TestCountFailures_WithTooManyGroups(t *testing.T) {
	tooMany := &client.RefusedError{Reason: window.ReasonTooMany}
	whole := window.Answer{Span: span(0, day), Results: []window.Result{resultOf(span(0, day), 1, 1, 1)}}
	c := clusterFunc(func(q window.Query) (window.Answer, error) {
		switch {
		case len(q.GroupBy) > 0:
			return window.Answer{}, tooMany
		case strings.Contains(string(q.Metric), `stauts!=""`), strings.Contains(string(q.Metric), `stauts="500"`):
			return window.Answer{}, client.ErrUnknownMetric
		}
		return whole, nil
	})
	rule := parseRule(t, `stauts="500"`)

	f, err := CountFailures(t.Context(), c, window.Query{Metric: "m{*}"}, whole, rule)
	if err != nil || !slices.Equal(f.Failed, []uint64{0}) || !slices.Equal(f.AbsentLabels, []string{"stauts"}) {
		t.Errorf("got %+v and the error %v, want no failures and an absent label", f, err)
	}

	// A condition would make the selector match further metrics.
	if _, err := CountFailures(t.Context(), c, window.Query{Metric: "m{only}"}, whole, rule); !errors.Is(err, tooMany) {
		t.Errorf("a single metric gives the error %v, want %v", err, tooMany)
	}
}

// Each query finds more values than the one before, so the outer ranks have left the bin.
func TestFindEdges_WhileValuesArrive(t *testing.T) {
	bin := func(lower, upper int64) window.QuantileEstimate {
		return window.QuantileEstimate{Estimate: sketch.Estimate{Lower: sketch.Int(lower), Upper: sketch.Int(upper)}}
	}
	for _, middle := range []window.QuantileEstimate{bin(250, 500), bin(500, 1000)} {
		count := uint64(100)
		c := clusterFunc(func(window.Query) (window.Answer, error) {
			count++
			r := resultOf(span(0, day), count, 10, 90)
			r.Estimates = []window.QuantileEstimate{bin(100, 250), bin(500, 1000), middle}
			return window.Answer{Results: []window.Result{r}}, nil
		})

		first, last, err := findEdges(t.Context(), c, window.Query{}, resultOf(span(0, day), count, 10, 90), 0)
		switch isCut := middle.Lower == sketch.Int(250); {
		case isCut && (err != nil || first != middle.Estimate || last != middle.Estimate):
			t.Errorf("got %v to %v and the error %v, want %v to %v", first.Lower, last.Upper, err, middle.Lower, middle.Upper)
		case !isCut && !errors.Is(err, errValuesChanged):
			t.Errorf("got the error %v for a bin without the threshold, want %v", err, errValuesChanged)
		}
	}
}
