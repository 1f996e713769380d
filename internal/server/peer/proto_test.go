package peer

import (
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

func TestLaterEpochs_RoundTrip(t *testing.T) {
	want := []raftfsm.LaterEpoch{
		{History: "e1", Member: "a", Address: "a:1", Undone: true},
		{Rejoined: true},
		{Confirmed: true},
		{Outsider: true},
	}
	if got := LaterEpochsFromProto(LaterEpochsToProto(want)); !slices.Equal(got, want) {
		t.Errorf("round trip = %+v, want %+v", got, want)
	}
}
