package api

import (
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"pgregory.net/rapid"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func mustParseThreshold(t rapid.TB, s string) sketch.Real {
	t.Helper()
	x, err := window.ParseThreshold(s)
	if err != nil {
		t.Fatal(err)
	}
	return x
}

// distributionQuery returns a query for range counts, every kind of statistic, and a histogram.
func distributionQuery(t testing.TB) window.Query {
	q := window.Query{
		Metric: "latency_us", Quantiles: []float64{0.5}, Method: window.NearestRank,
		Counts: []window.Range{
			window.AtMost(mustParseThreshold(t, "20000")), window.Below(mustParseThreshold(t, "0.5")), window.AtMost(sketch.Inf(-1)),
			{From: mustParseThreshold(t, "9223372036854775807"), To: mustParseThreshold(t, "9223372036854775808"), OpenTo: true},
		},
		Edges: []sketch.Number{sketch.Int(-10), mustFloat(t, 0.1), sketch.Int(math.MaxInt64)},
	}
	for _, text := range []string{"sum", "mean", "trimmed:0.1:0.9", "winsorised:0:0.999999999", "iqm", "iqr"} {
		s, err := window.ParseStat(text)
		if err != nil {
			t.Fatal(err)
		}
		q.Stats = append(q.Stats, s)
	}
	return q
}

// distributionAnswer returns the result of distributionQuery, for values that produce small, huge
// and infinite numbers.
func distributionAnswer(t testing.TB) window.Answer {
	a := window.Answer{Metric: "latency_us", Method: window.NearestRank, AppliedIndex: 7}
	for _, values := range [][]float64{{1, 2, 3, 4}, {-math.MaxFloat64, -math.MaxFloat64, 0.25}, {1 << 62, 1 << 62, 1 << 62}} {
		s := sketch.New(sketch.DefaultPrecision)
		for _, v := range values {
			if err := s.Add(v); err != nil {
				t.Fatal(err)
			}
		}
		r := window.Result{Node: window.AllNodes, Nodes: 1}
		distributionQuery(t).Describe(&r, s)
		a.Results = append(a.Results, r)
	}
	return a
}

func TestGolden_Distribution(t *testing.T) {
	checkGolden(t, "query_request_shape.json", QueryToProto(distributionQuery(t)))
	checkGolden(t, "query_response_shape.json", AnswerToProto(distributionAnswer(t)))
}

func TestDistribution_RoundTrips(t *testing.T) {
	want := distributionQuery(t)
	got, err := QueryFromProto(QueryToProto(want), noon)
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("query round trip gives %+v, %v, want %+v", got, err, want)
	}
	bins := window.Query{Metric: "m", Quantiles: []float64{0.5}, Bins: 20, BinScale: window.LogBins}
	if got, err := QueryFromProto(QueryToProto(bins), noon); err != nil || !reflect.DeepEqual(got, bins) {
		t.Errorf("query round trip gives %+v, %v, want %+v", got, err, bins)
	}
	answer := distributionAnswer(t)
	text, err := MarshalJSON(AnswerToProto(answer))
	if err != nil {
		t.Fatal(err)
	}
	var m dmtv1.QueryResponse
	if err := UnmarshalJSON(text, &m); err != nil {
		t.Fatal(err)
	}
	if got, err := AnswerFromProto(&m); err != nil || !reflect.DeepEqual(got, answer) {
		t.Errorf("response round trip gives %+v, %v, want %+v", got, err, answer)
	}
}

func TestDistribution_ThresholdsBecomeRanges(t *testing.T) {
	q, err := QueryFromProto(&dmtv1.QueryRequest{Metric: "m", AtMost: []string{"5", "inf"}, Below: []string{"5"}, Between: []string{"[1,2)"}}, noon)
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, c := range q.Counts {
		got = append(got, c.String())
	}
	if s := strings.Join(got, " "); s != "(-inf,5] (-inf,inf) (-inf,5) [1,2)" {
		t.Errorf("the ranges are %s", s)
	}
}

func TestDistribution_RequestErrorsNameTheField(t *testing.T) {
	f := func(field, reason string, r *dmtv1.QueryRequest) {
		t.Helper()
		r.Metric = "m"
		q, err := QueryFromProto(r, noon)
		var in *window.InputError
		if !errors.As(err, &in) || in.Field != field || in.Reason != reason {
			t.Errorf("%v: %+v, %v, want field %s, reason %s", r, q, err, field, reason)
		}
	}
	many := make([]string, 1001)
	f("at_most[1]", window.ReasonNotFinite, &dmtv1.QueryRequest{AtMost: []string{"1", "NaN"}})
	f("below[0]", window.ReasonBadNumber, &dmtv1.QueryRequest{Below: []string{"ten"}})
	f("between[0]", window.ReasonBadRange, &dmtv1.QueryRequest{Between: []string{"10-20"}})
	f("between[0]", window.ReasonRange, &dmtv1.QueryRequest{Between: []string{"[20,10]"}})
	f("between", window.ReasonTooMany, &dmtv1.QueryRequest{AtMost: many})
	f("stats[0]", window.ReasonUnknown, &dmtv1.QueryRequest{Stats: []string{"mode"}})
	f("stats[1]", window.ReasonRange, &dmtv1.QueryRequest{Stats: []string{"mean", "trimmed:1:0"}})
	f("stats", window.ReasonTooMany, &dmtv1.QueryRequest{Stats: many})
	f("edges[1]", window.ReasonRange, &dmtv1.QueryRequest{Edges: []string{"2", "1"}})
	f("edges[0]", window.ReasonNotFinite, &dmtv1.QueryRequest{Edges: []string{"-inf", "1"}})
	f("edges[0]", window.ReasonNotFinite, &dmtv1.QueryRequest{Edges: []string{"nan"}})
	f("edges[0]", window.ReasonBadNumber, &dmtv1.QueryRequest{Edges: []string{""}})
	f("edges", window.ReasonTooMany, &dmtv1.QueryRequest{Edges: many})
	f("bins", window.ReasonConflict, &dmtv1.QueryRequest{Edges: []string{"1"}, Bins: 10})
	f("bins", window.ReasonRange, &dmtv1.QueryRequest{Bins: math.MaxUint32})
	f("bin_scale", window.ReasonUnknown, &dmtv1.QueryRequest{Bins: 10, BinScale: "cubic"})
	f("bin_scale", window.ReasonConflict, &dmtv1.QueryRequest{BinScale: "log"})
	f("method", window.ReasonUnknown, &dmtv1.QueryRequest{Method: "median-unbiased"})
}

func TestDistribution_RejectsInvalidResponses(t *testing.T) {
	f := func(field string, change func(*dmtv1.Shape)) {
		t.Helper()
		m := AnswerToProto(distributionAnswer(t))
		change(m.Results[1].Shape)
		_, err := AnswerFromProto(m)
		var in *window.InputError
		if !errors.As(err, &in) || in.Field != "results[1].shape."+field {
			t.Errorf("error %v, want field %s", err, field)
		}
	}
	f("counts[0].range", func(s *dmtv1.Shape) { s.Counts[0].Range = "x" })
	f("counts[0].range", func(s *dmtv1.Shape) { s.Counts[0].Lower = 3; s.Counts[0].Count = 2 })
	f("counts[1].range", func(s *dmtv1.Shape) { s.Counts[1].Upper = math.MaxUint64 })
	f("stats[0].stat", func(s *dmtv1.Shape) { s.Stats[0].Stat = "mode" })
	f("stats[1].value", func(s *dmtv1.Shape) { s.Stats[1].Value = nil })
	f("stats[1].lower", func(s *dmtv1.Shape) { s.Stats[1].Lower = structpb.NewStringValue("NaN") })
	f("stats[1].upper", func(s *dmtv1.Shape) { s.Stats[1].Upper = structpb.NewNumberValue(math.NaN()) })
	f("stats[2].max_relative_error", func(s *dmtv1.Shape) { s.Stats[2].MaxRelativeError = structpb.NewBoolValue(true) })
	f("histogram.counts", func(s *dmtv1.Shape) { s.Histogram.Counts = s.Histogram.Counts[1:] })
	f("histogram.counts", func(s *dmtv1.Shape) { s.Histogram.Counts[0] = &dmtv1.BinCount{Count: 1, Lower: 1, Upper: 2} })
	f("histogram.counts[1]", func(s *dmtv1.Shape) { s.Histogram.Counts[1].Count, s.Histogram.Counts[1].Upper = 3, 3 })
	f("histogram.edges[1]", func(s *dmtv1.Shape) { s.Histogram.Edges[1] = s.Histogram.Edges[0] })
	f("histogram.edges[0]", func(s *dmtv1.Shape) { s.Histogram.Edges[0] = structpb.NewStringValue("inf") })
	f("histogram.below[2]", func(s *dmtv1.Shape) { s.Histogram.Below[2].Upper = 4 })
}

func TestReal_RoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.OneOf(rapid.StringMatching(`-?[1-9][0-9]{0,40}`), rapid.StringMatching(`-?[0-9]{1,5}\.[0-9]{1,5}e-?[0-9]{1,2}`), rapid.SampledFrom([]string{"inf", "-inf", "0"})).Draw(t, "real")
		x := mustParseThreshold(t, text)
		if got, err := realFromProto("x", realToProto(x)); err != nil || got != x {
			t.Fatalf("%v becomes %v and then %v, %v", x, realToProto(x), got, err)
		}
	})
}

// FuzzShape checks that any Shape message is either rejected with an error that names a field, or
// survives a round trip.
func FuzzShape(f *testing.F) {
	sample := AnswerToProto(distributionAnswer(f))
	for _, r := range sample.Results {
		b, err := proto.Marshal(r.Shape)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, r.Count)
	}
	f.Fuzz(func(t *testing.T, b []byte, n uint64) {
		var m dmtv1.Shape
		if proto.Unmarshal(b, &m) != nil {
			return
		}
		r := window.Result{Count: n}
		if err := distributionResultFromProto(&m, &r); err != nil {
			checkInputError(t, b, err)
			return
		}
		again := window.Result{Count: n}
		if err := distributionResultFromProto(distributionResultToProto(r), &again); err != nil || !reflect.DeepEqual(again, r) {
			t.Fatalf("%x decodes to %+v, which round-trips to %+v, %v", b, r, again, err)
		}
	})
}
