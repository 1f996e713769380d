package api

import (
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// sampleOutliers returns an outliers result that includes exact, infinite and undefined numbers.
func sampleOutliers(t testing.TB) window.Outliers {
	from := time.Date(2026, 11, 23, 10, 0, 0, 0, time.UTC).Unix()
	span := window.Span{From: from, To: from + 3600}
	none := window.Interval{Value: math.NaN(), Lower: math.NaN(), Upper: math.NaN()}
	certain := sketch.Estimate{Value: sketch.Int(7), Lower: sketch.Int(7), Upper: sketch.Int(7), Exact: true}
	wide := sketch.Estimate{Value: mustFloat(t, 0.5), Lower: sketch.Int(-1), Upper: sketch.Int(2), MaxRelativeError: math.Inf(1)}
	return window.Outliers{
		Metric: "m", Asked: span, Span: span, Read: window.Linearizable, AppliedIndex: 4711, BucketsMerged: 42,
		Nodes: 1002, Ranked: 1000, Count: 1 << 60, Median: certain,
		NodeMedian: window.Interval{Value: 6.5, Lower: 6, Upper: 7}, MAD: window.Interval{Value: 0, Lower: 0, Upper: 1 << 60},
		List: []window.Outlier{
			{
				Node: "web-1", Count: 1 << 59, Share: 0.5, Median: wide, Without: certain, Distance: math.Inf(1), Gap: -1.5,
				Shift: window.Interval{Value: math.Inf(-1), Lower: math.Inf(-1), Upper: -math.MaxFloat64},
			},
			{Node: "web-2", Count: 1, Share: 0x1p-60, Median: certain, Without: sketch.Estimate{Empty: true}, Shift: none, Distance: 2.5},
		},
	}
}

func TestGolden_Outliers(t *testing.T) {
	checkGolden(t, "outliers_response.json", OutliersAnswerToProto(sampleOutliers(t)))
	checkGolden(t, "outliers_response_no_data.json", OutliersAnswerToProto(window.Outliers{Metric: "m"}))
	checkGolden(t, "outliers_request.json", OutliersToProto(window.OutliersQuery{
		Query: window.Query{Metric: "m", Span: window.Last(time.Hour), Nodes: []string{"web-*"}, Exclude: []string{"web-7"}, Offset: 24 * time.Hour}, Top: 3, MinCount: 10,
	}, time.Time{}))
}

func TestOutliers_RoundTrip(t *testing.T) {
	want := sampleOutliers(t)
	binary, err := proto.Marshal(OutliersAnswerToProto(want))
	if err != nil {
		t.Fatal(err)
	}
	var m dmtv1.OutliersResponse
	if err := proto.Unmarshal(binary, &m); err != nil {
		t.Fatal(err)
	}
	got, err := OutliersAnswerFromProto(&m)
	// compare as text, because NaN does not equal itself
	if err != nil || fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", want) {
		t.Errorf("round trip gives %+v, %v, want %+v", got, err, want)
	}
}

func TestOutliersFromProto_RejectsInvalidFields(t *testing.T) {
	now := time.Unix(1795428000, 0)
	f := func(field string, r *dmtv1.OutliersRequest) {
		t.Helper()
		_, err := OutliersFromProto(r, now)
		var in *window.InputError
		if !errors.As(err, &in) || in.Field != field {
			t.Errorf("%v: %v, want the field %s", r, err, field)
		}
	}
	top := func(n int32) *dmtv1.OutliersRequest { return &dmtv1.OutliersRequest{Metric: "m", Top: &n} }
	f("top", top(0))
	f("top", top(-1))
	f("top", top(window.MaxOutliers+1))
	f("metric", &dmtv1.OutliersRequest{})
	f("last", &dmtv1.OutliersRequest{Metric: "m", Last: "1h", From: "2d"})
	f("nodes[0]", &dmtv1.OutliersRequest{Metric: "m", Nodes: []string{"[*"}})
	f("exclude[0]", &dmtv1.OutliersRequest{Metric: "m", Exclude: []string{"[*"}})
	f("offset", &dmtv1.OutliersRequest{Metric: "m", Offset: "1d"}) // an offset cannot be applied to all time
	q, err := OutliersFromProto(&dmtv1.OutliersRequest{Metric: "m", Last: "1h"}, now)
	if err != nil || q.Top != window.DefaultOutliers || q.Span != window.Last(time.Hour) {
		t.Errorf("defaults: %+v, %v", q, err)
	}
}

func TestOutliersAnswerFromProto_RejectsInvalidResponses(t *testing.T) {
	f := func(field string, change func(*dmtv1.OutliersResponse)) {
		t.Helper()
		m := OutliersAnswerToProto(sampleOutliers(t))
		change(m)
		_, err := OutliersAnswerFromProto(m)
		var in *window.InputError
		if !errors.As(err, &in) || in.Field != field {
			t.Errorf("error %v, want field %s", err, field)
		}
	}
	text := structpb.NewStringValue("x")
	f("read", func(m *dmtv1.OutliersResponse) { m.Read = "x" })
	f("from", func(m *dmtv1.OutliersResponse) { m.From = nil })
	f("asked_to", func(m *dmtv1.OutliersResponse) { m.AskedTo = &timestamppb.Timestamp{Nanos: -1} })
	f("median.value", func(m *dmtv1.OutliersResponse) { m.Median.Value = text })
	f("node_median.lower", func(m *dmtv1.OutliersResponse) { m.NodeMedian.Lower = text })
	f("mad.upper", func(m *dmtv1.OutliersResponse) { m.Mad.Upper = text })
	f("mad.value", func(m *dmtv1.OutliersResponse) { m.Mad.Value = text })
	f("outliers[0].median.upper", func(m *dmtv1.OutliersResponse) { m.Outliers[0].Median.Upper = text })
	f("outliers[0].without.lower", func(m *dmtv1.OutliersResponse) { m.Outliers[0].Without.Lower = nil })
	f("outliers[0].shift.value", func(m *dmtv1.OutliersResponse) { m.Outliers[0].Shift.Value = text })
	f("outliers[1].mads", func(m *dmtv1.OutliersResponse) { m.Outliers[1].Mads = nil })
}
