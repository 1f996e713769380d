package api

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestAnswer_UnitsRoundTrip(t *testing.T) {
	want := []string{"ms", "s"}
	got, err := AnswerFromProto(AnswerToProto(window.Answer{Metric: "m", Units: want}))
	if err != nil || !slices.Equal(got.Units, want) {
		t.Errorf("Units = %q, %v, want %q", got.Units, err, want)
	}
}
