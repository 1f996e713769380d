package api

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// longAnswer has results in two groups, of which some have an open end.
func longAnswer(t *testing.T) window.Answer {
	a := sampleAnswer(t)
	a.Metric = `m{a="\"results\":[]"}`
	a.Results = slices.Repeat(a.Results, minLongList)
	for i := range a.Results {
		r := &a.Results[i]
		r.Labels = []window.Label{{Name: "results", Value: fmt.Sprint(`"\`, i/minLongList)}}
		r.Units = []string{"ms"}
		r.Estimates = slices.Clone(r.Estimates)
		r.Estimates[0].OpenAbove = i%3 == 0
	}
	return a
}

func TestMarshalJSON_LongListsEqualWholeMessages(t *testing.T) {
	answer := AnswerToProto(longAnswer(t))
	for _, m := range []proto.Message{
		answer,
		&dmtv1.WatchResponse{Answer: answer, Gap: true},
		&dmtv1.MetricsResponse{Metrics: slices.Repeat([]*dmtv1.MetricInfo{{Metric: "m", Count: 7}}, minLongList), AppliedIndex: 3},
		&dmtv1.NodesResponse{Nodes: slices.Repeat([]*dmtv1.NodeInfo{{Node: "n"}}, minLongList), Warnings: StringsToProto([]string{"w"})},
	} {
		if _, ok := findLongList(m); !ok {
			t.Fatalf("%T has no long list", m)
		}

		before := proto.Clone(m)
		got, err := MarshalJSON(m)
		want, _ := marshalWholeJSON(m) // it fails only if the other does
		if err != nil || !bytes.Equal(got, want) || !proto.Equal(m, before) {
			t.Errorf("MarshalJSON(%T) = %.500s, %v; want %.500s, and the message unchanged", m, got, err, want)
		}
	}
}

func TestAnswerToProto_SharesLabelsOnlyWithinAGroup(t *testing.T) {
	a := longAnswer(t)
	a.Results[1].Units = []string{"s"}
	list := AnswerToProto(a).GetResults()
	for i, m := range list {
		if want := a.Results[i]; !proto.Equal(m.GetLabels(), labelsToProto(want.Labels)) || !slices.Equal(StringsFromProto(m.GetUnits()), want.Units) {
			t.Errorf("result %d has %v and %v, want %v and %v", i, m.GetLabels(), m.GetUnits(), want.Labels, want.Units)
		}
	}
	if list[2].GetLabels() != list[3].GetLabels() {
		t.Error("two results of one group have a message of labels each, want them to share it")
	}
}

func TestResponseSize_CoversTheEncodings(t *testing.T) {
	a := longAnswer(t)
	for i := range a.Results {
		a.Results[i].Labels = []window.Label{{Name: "a", Value: string(bytes.Repeat([]byte(`"`), 4000))}}
	}
	var size ResponseSize
	size.AddResults(a.Results)

	m := AnswerToProto(a)
	text, err := MarshalJSON(m)
	if err != nil || size.Bytes(true) < 2*len(text) || size.Bytes(false) < proto.Size(m) {
		t.Errorf("sizes = %d and %d, %v; want twice the %d bytes of JSON, and the %d of protobuf",
			size.Bytes(true), size.Bytes(false), err, len(text), proto.Size(m))
	}
}
