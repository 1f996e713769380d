package api

import (
	"errors"
	"reflect"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// streamMessagesOf returns the messages of a streamed response for a: the head, the results and the
// end.
func streamMessagesOf(t *testing.T, a window.Answer, estimates int) []*dmtv1.QueryStreamResponse {
	t.Helper()
	var list []*dmtv1.QueryStreamResponse
	send := func(m *dmtv1.QueryStreamResponse) error { list = append(list, m); return nil }
	head := a
	head.Results = nil
	for _, part := range []window.Answer{head, a} {
		if err := PartToProto(part, estimates, send); err != nil {
			t.Fatal(err)
		}
	}
	return append(list, EndToProto(len(a.Results)))
}

func TestPartReader_RoundTrips(t *testing.T) {
	want := sampleAnswer(t)
	for range 7 {
		want.Results = append(want.Results, want.Results...)
	}
	for _, estimates := range []int{1, 100, 10 * maxEstimatesPerMessage} {
		messages := streamMessagesOf(t, want, estimates)
		if most := max(1, maxEstimatesPerMessage/estimates); len(messages) != 2+(len(want.Results)+most-1)/most {
			t.Errorf("%d results of %d numbers in %d messages", len(want.Results), estimates, len(messages))
		}
		var r PartReader
		var got window.Answer
		for i, m := range messages {
			part, err := r.Read(m)
			if err != nil || r.Ended != (i == len(messages)-1) {
				t.Fatalf("message %d: %v, ended %v", i, err, r.Ended)
			}
			part.Results = append(got.Results, part.Results...)
			got = part
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v\nwant %+v", got, want)
		}
	}
}

// A member may be faulty or hostile, so an incomplete or reordered response must not be accepted as
// complete.
func TestPartReader_RejectsMessagesOutOfOrder(t *testing.T) {
	m := streamMessagesOf(t, sampleAnswer(t), maxEstimatesPerMessage)
	head, first, end := m[0], m[1], m[len(m)-1]
	f := func(field string, messages ...*dmtv1.QueryStreamResponse) {
		t.Helper()
		var r PartReader
		for i, m := range messages {
			_, err := r.Read(m)
			if i < len(messages)-1 {
				if err != nil {
					t.Fatalf("message %d: %v", i, err)
				}
				continue
			}
			var in *window.InputError
			if !errors.As(err, &in) || in.Field != field {
				t.Errorf("%v, want an error for the field %s", err, field)
			}
		}
	}
	f("head", first)
	f("head", end)
	f("head", &dmtv1.QueryStreamResponse{})
	f("head", head, head)
	f("head", &dmtv1.QueryStreamResponse{Head: head.GetHead(), Results: first.GetResults()})
	f("head.read", &dmtv1.QueryStreamResponse{Head: &dmtv1.QueryResponse{Read: "never"}})
	f("results[0].min", head, &dmtv1.QueryStreamResponse{Results: []*dmtv1.Result{{}}})
	f("end.results", head, first, end)
	f("end", append(m, end)...)
}
