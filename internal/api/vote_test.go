package api

import (
	"errors"
	"reflect"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// votesAnswer returns a weighted query result for three nodes, one of which has nearly all values.
func votesAnswer() window.Answer {
	q := window.Query{Metric: "latency_us", Quantiles: []float64{0.5, 0.9}, MaxShare: sketch.Whole * 2 / 5}
	dominant, b, c := sketch.New(7), sketch.New(7), sketch.New(7)
	dominant.AddIntN(100, 98)
	b.AddInt(-1)
	c.AddInt(7)
	r := window.Result{Node: window.AllNodes}
	q.Weigh(&r, 7, []string{"web-1", "web-2", "web-3"}, []*sketch.Sketch{dominant, b, c})
	return window.Answer{Metric: q.Metric, MaxShare: q.MaxShare, AppliedIndex: 7, Results: []window.Result{r}}
}

func TestGolden_Votes(t *testing.T) {
	checkGolden(t, "query_request_votes.json", QueryToProto(window.Query{Metric: "latency_us", Vote: window.PerNode, Step: time.Minute}))
	checkGolden(t, "query_response_votes.json", AnswerToProto(votesAnswer()))
}

func TestVotes_RoundTrip(t *testing.T) {
	for _, want := range []window.Query{
		{Metric: "m", Quantiles: []float64{0.5}, Vote: window.PerNode},
		{Metric: "m", Quantiles: []float64{0.5}, MaxShare: 1},
		{Metric: "m", Quantiles: []float64{0.5}, MaxShare: sketch.Whole},
	} {
		if got, err := QueryFromProto(QueryToProto(want), noon); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("query round trip gives %+v, %v, want %+v", got, err, want)
		}
	}
	answer := votesAnswer()
	if got, err := AnswerFromProto(AnswerToProto(answer)); err != nil || !reflect.DeepEqual(got, answer) {
		t.Errorf("response round trip gives %+v, %v, want %+v", got, err, answer)
	}
}

func TestVotes_ErrorsNameTheField(t *testing.T) {
	f := func(field, reason string, err error) {
		t.Helper()
		var in *window.InputError
		if !errors.As(err, &in) || in.Field != field || in.Reason != reason {
			t.Errorf("%v, want field %s, reason %s", err, field, reason)
		}
	}
	convertRequest := func(r *dmtv1.QueryRequest) error {
		r.Metric = "m"
		_, err := QueryFromProto(r, noon)
		return err
	}
	f("vote", window.ReasonUnknown, convertRequest(&dmtv1.QueryRequest{Vote: "nodes"}))
	f("vote", window.ReasonConflict, convertRequest(&dmtv1.QueryRequest{Vote: "node", By: "node"}))
	f("max_share", window.ReasonRange, convertRequest(&dmtv1.QueryRequest{MaxShare: "105%"}))
	f("max_share", window.ReasonConflict, convertRequest(&dmtv1.QueryRequest{MaxShare: "5%", Vote: "node"}))
	f("max_share", window.ReasonConflict, convertRequest(&dmtv1.QueryRequest{MaxShare: "5%", Stats: []string{"mean"}}))

	convertResponse := func(change func(*dmtv1.QueryResponse)) error {
		r := AnswerToProto(votesAnswer())
		change(r)
		_, err := AnswerFromProto(r)
		return err
	}
	f("results[0].votes.vote_share", window.ReasonRange, convertResponse(func(r *dmtv1.QueryResponse) { r.Results[0].Votes.VoteShare = 1.5 }))
	f("results[0].votes.pooled[1].lower", ReasonEmpty, convertResponse(func(r *dmtv1.QueryResponse) { r.Results[0].Votes.Pooled[1].Lower = nil }))
	f("max_share", window.ReasonRange, convertResponse(func(r *dmtv1.QueryResponse) { *r.MaxShare = "0" }))
}
