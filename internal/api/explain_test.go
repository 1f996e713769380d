package api

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func sampleExplanation() window.Explanation {
	portion := func(count uint64, value int64) window.Portion {
		n := sketch.Int(value)
		return window.Portion{Count: count, Share: float64(count) / 100, Quantile: sketch.Estimate{Value: n, Lower: n, Upper: n, Exact: true}}
	}
	side := func(from int64) window.ComparedWindow {
		asked, span := window.Span{From: from + 1, To: from + 60}, window.Span{From: from, To: from + 60}
		return window.ComparedWindow{Metric: "m{*}", Asked: asked, Span: span}
	}
	rest := window.Comparison{Base: portion(100, 10), Current: portion(75, 11)}
	return window.Explanation{
		Verdict: window.Localised, Q: 0.9, Base: side(600), Current: side(660), Series: 8, Candidates: 20,
		All: window.Comparison{Base: portion(100, 10), Current: portion(100, 30)}, Remainder: rest, RemainderVerdict: window.Unchanged,
		Causes: []window.Cause{{
			Node: "web-1", Aliases: []window.Label{{Name: "pod", Value: "p1"}}, Metric: "m{*}", BaseMetric: "m{*}", Change: window.Slower,
			Selected: window.Comparison{Base: window.Portion{Quantile: sketch.Estimate{Empty: true}}, Current: portion(25, 40)}, Others: rest,
		}},
		Movers: []window.Mover{{
			Labels: []window.Label{{Name: "zone", Value: "b"}}, Metric: `m{zone="b",*}`, BaseMetric: `m{zone="b",*}`,
			Change: window.Slower, Factor: 2.5, IsNew: true, Selected: window.Comparison{Base: portion(50, 10), Current: portion(50, 25)},
		}},
		OtherQuantiles: []window.QuantileChange{{Q: 0.99, All: window.Comparison{Base: portion(100, 12), Current: portion(100, 90)}}},
		Unit:           "ms",
		Replacement: &window.Replacement{
			Label: "version", OldValue: "v1", NewValue: "v2", OldMetric: `m{version="v1",*}`, NewMetric: `m{version="v2",*}`,
			Old: window.Comparison{Base: portion(99, 10), Current: portion(50, 11)},
			New: window.Comparison{Base: portion(1, 24), Current: portion(50, 25)},
		},
	}
}

func TestGolden_Explain(t *testing.T) {
	want := sampleExplanation()
	checkGolden(t, "explain_response.json", ExplanationToProto(want))
	if got, err := ExplanationFromProto(ExplanationToProto(want)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("round trip gives %+v, %v, want %+v", got, err, want)
	}
}

func TestExplanationToProto_MarksOpenEndsInJSON(t *testing.T) {
	e := sampleExplanation()
	e.Movers[0].Selected.Current.Quantile.OpenAbove = true
	e.OtherQuantiles[0].All.Current.Quantile.OpenAbove = true

	text, err := MarshalJSON(ExplanationToProto(e))
	if got := strings.Count(string(text), `"upper":"inf"`); err != nil || got != 2 {
		t.Errorf("MarshalJSON = %s, %v, want two infinite ends", text, err)
	}
}

func TestUnmarshalJSON_AcceptsNumbersForAllTimes(t *testing.T) {
	isTime := regexp.MustCompile(`(^|_)(at|from|to|time|since|until|start|end)$`)

	messages := dmtv1.File_dmt_v1_tracker_proto.Messages()
	for i := range messages.Len() {
		d := messages.Get(i)
		for j := range d.Fields().Len() {
			f := d.Fields().Get(j)
			if f.Kind() != protoreflect.StringKind || !isTime.MatchString(string(f.Name())) {
				continue
			}

			if _, err := checkJSON(fmt.Appendf(nil, `{%q:1795428000}`, f.Name()), d); err != nil {
				t.Errorf("%s rejects Unix seconds: %v", f.FullName(), err)
			}
		}
	}
}

func TestExplainFromProto_RejectsInvalidFields(t *testing.T) {
	for field, r := range map[string]*dmtv1.ExplainRequest{
		"metric":        {Last: "1h"},
		"last":          {Metric: "m"},
		"quantile":      {Metric: "m", Last: "1h", Quantile: proto.Float64(2)},
		"base_offset":   {Metric: "m", Last: "1h", BaseOffset: "1h", BaseFrom: "3h"},
		"base_from":     {Metric: "m", Last: "1h", BaseFrom: "1h", BaseTo: "2h"},
		"base_to":       {Metric: "m", Last: "1h", BaseTo: "soon"},
		"base_metric":   {Metric: "m", BaseMetric: "m{"},
		"base_nodes[0]": {Metric: "m", BaseNodes: []string{"[*"}},
	} {
		_, err := ExplainFromProto(r, noon)
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != field {
			t.Errorf("ExplainFromProto(%v) = %v, want the field %s", r, err, field)
		}
	}
}

func TestExplainToProto_KeepsTheWindows(t *testing.T) {
	last := window.Query{Metric: "m", Span: window.Last(10 * time.Minute)}
	shifted := last
	shifted.Offset = time.Hour
	for _, q := range []window.ExplainQuery{
		{Query: last}, {Query: shifted}, {Query: last, BaseOffset: time.Hour}, {Query: last, BaseSpan: window.Last(time.Hour)},
		{Query: last, BaseMetric: "n", BaseNodes: []string{"a"}},
	} {
		back, err := ExplainFromProto(ExplainToProto(q, noon), noon)
		if err != nil {
			t.Fatalf("%+v: %v", q, err)
		}
		sides := func(q window.ExplainQuery) [2]window.Query {
			q, _ = q.Check(noon, 1)
			base, _ := q.Base(q.Span).Check(noon, 1)
			return [2]window.Query{{Metric: q.Metric, Span: q.Span}, {Metric: base.Metric, Span: base.Span, Nodes: base.Nodes}}
		}
		if got, want := sides(back), sides(q); !reflect.DeepEqual(got, want) {
			t.Errorf("%+v compares %+v after a round trip, want %+v", q, got, want)
		}
	}
}

func FuzzExplain(f *testing.F) {
	request := &dmtv1.ExplainRequest{Metric: "m{*}", Last: "10m", BaseOffset: "1h", Quantile: new(0.99)}
	for _, m := range []proto.Message{request, ExplanationToProto(sampleExplanation())} {
		b, _ := proto.Marshal(m)
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var request dmtv1.ExplainRequest
		var response dmtv1.ExplainResponse
		var errs [2]error
		if proto.Unmarshal(b, &request) == nil {
			_, errs[0] = ExplainFromProto(&request, noon)
		}
		if proto.Unmarshal(b, &response) == nil {
			_, errs[1] = ExplanationFromProto(&response)
		}
		for _, err := range errs {
			if err != nil && !errors.As(err, new(*window.InputError)) {
				t.Errorf("%q: %v, want an InputError", b, err)
			}
		}
	})
}
