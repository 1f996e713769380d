package api

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestGolden_Quarantine(t *testing.T) {
	at := func(s int64) *timestamppb.Timestamp { return &timestamppb.Timestamp{Seconds: 1795428000 + s} }
	checkGolden(t, "quarantine_response.json", &dmtv1.QuarantineResponse{
		From: at(0), Values: 120, Rows: 12, Nodes: 1, Lost: []*dmtv1.LostResolution{{From: at(0), To: at(600), Width: "10m"}}, AppliedIndex: 4711,
	})
	checkGolden(t, "quarantines_response.json", &dmtv1.QuarantinesResponse{AppliedIndex: 4712, Quarantines: []*dmtv1.QuarantineInfo{
		{Metric: "latency_us", Nodes: []string{"web-7"}, From: at(0), Reason: "fan is dead", By: "eve", Since: at(900), Index: 4711},
		{Metric: "latency_us", Release: true, From: at(0), To: at(600), Since: at(960), Index: 4712, Ended: at(990)},
	}})
	checkGolden(t, "query_response_quarantines.json", AnswerToProto(window.Answer{Metric: "m", AppliedIndex: 1, Quarantines: 2}))
}

func TestQuarantineFromProto(t *testing.T) {
	now := time.Unix(1795428000, 0)
	f := func(r *dmtv1.QuarantineRequest, span window.Span, field string) {
		t.Helper()
		d, err := QuarantineFromProto(r, now)
		var bad *window.InputError
		if errors.As(err, &bad) != (field != "") || bad != nil && bad.Field != field || err == nil && (d.Span != span || string(d.Metric) != r.GetMetric()) {
			t.Errorf("QuarantineFromProto(%v) = %+v, %v, want %v, field %q", r, d, err, span, field)
		}
	}
	f(&dmtv1.QuarantineRequest{Metric: "m"}, window.Span{From: window.MinTime, To: window.MaxTime}, "")
	f(&dmtv1.QuarantineRequest{Metric: "m", From: "1h"}, window.Span{From: now.Unix() - 3600, To: window.MaxTime}, "")
	f(&dmtv1.QuarantineRequest{Metric: "m", To: "1h"}, window.Span{From: window.MinTime, To: now.Unix() - 3600}, "")
	f(&dmtv1.QuarantineRequest{}, window.Span{}, "metric")
	f(&dmtv1.QuarantineRequest{Metric: "!m"}, window.Span{}, "metric")
	f(&dmtv1.QuarantineRequest{Metric: "m", Nodes: []string{"[*"}}, window.Span{}, "nodes[0]")
	f(&dmtv1.QuarantineRequest{Metric: "m", Last: "1h", Align: "strict"}, window.Span{}, "last")
}

// Query.Quarantined and Answer.Quarantines survive the conversion from their messages.
func TestQuery_Quarantined(t *testing.T) {
	q, err := QueryFromProto(QueryToProto(window.Query{Metric: "m", Quarantined: true}), time.Unix(1795428000, 0))
	if err != nil || !q.Quarantined {
		t.Errorf("round trip gives %+v, %v", q, err)
	}
	a, err := AnswerFromProto(&dmtv1.QueryResponse{Metric: "m", Quarantines: proto.Int32(3)})
	if err != nil || a.Quarantines != 3 {
		t.Errorf("a response with 3 quarantines decodes to %+v, %v", a, err)
	}
}

// An unset variable in a script must not widen a removal.
func TestUnmarshalJSON_RejectsAnEmptyBoundOfARemoval(t *testing.T) {
	for field, empty := range map[string]string{"nodes": "[]", "last": `""`, "from": `""`, "to": `""`} {
		body := fmt.Sprintf(`{"metric":"m",%q:%s}`, field, empty)
		for _, m := range []proto.Message{new(dmtv1.DeleteRequest), new(dmtv1.QuarantineRequest)} {
			err := UnmarshalJSON([]byte(body), m)
			if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != field || in.Reason != window.ReasonEmpty {
				t.Errorf("UnmarshalJSON(%s) into %T = %v, want an error for the empty field", body, m, err)
			}
		}
		if err := UnmarshalJSON([]byte(body), new(dmtv1.QueryRequest)); err != nil {
			t.Errorf("UnmarshalJSON(%s) into a query = %v, want no error", body, err)
		}
	}
}
