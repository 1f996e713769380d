package stream

import (
	"encoding/hex"
	"testing"
	"time"
)

func TestState_DoubtFadesLevelByLevel(t *testing.T) {
	for _, c := range []struct {
		raised doubtLevel
		after  time.Duration
		want   doubtLevel
	}{
		{inDoubt, 10*time.Minute - 1, inDoubt},
		{inDoubt, 10 * time.Minute, wary},
		{inDoubt, time.Hour, suspected},
		{inDoubt, 62 * time.Minute, trusted},
		{wary, 0, wary},
		{wary, 50 * time.Minute, suspected},
		{suspected, 0, suspected},
		{suspected, 2 * time.Minute, trusted},
	} {
		var s counterState
		s.raiseDoubt(c.raised, at(0))
		stored := s.encode()

		later := stored.decodeState(at(0), at(0)+int64(c.after))
		if later.doubt != c.want {
			t.Errorf("level %d after %v = %d, want %d", c.raised, c.after, later.doubt, c.want)
		}
		if got := later.encode().doubtedAt; c.want != trusted && got != stored.doubtedAt {
			t.Errorf("level %d after %v is stored as %d, want the unchanged %d", c.raised, c.after, got, stored.doubtedAt)
		}
	}
}

// Stored checkpoints hold these times, so their meaning must not change.
func TestState_NamesTheOtherCounter(t *testing.T) {
	h := histogramInForm(t, false, 7)
	for _, c := range []struct {
		otherSince int64
		want       otherCounter
	}{
		{at(15) - 1, otherCounter{formerCounter, at(15), &h}},
		{at(22), otherCounter{lowerCounter, at(22), &h}},
	} {
		stored := evidence{other: &h, otherSince: c.otherSince}
		s := stored.decodeState(at(15), at(30))
		if s.other != c.want || s.encode().otherSince != c.otherSince {
			t.Errorf("decodeState(%d) = %+v, which is stored as %d, want %+v", c.otherSince, s.other, s.encode().otherSince, c.want)
		}
	}
}

func TestEvidence_StoresAllStepsUnderOneKind(t *testing.T) {
	h := histogramInForm(t, false, 7)
	for kind, replica := range map[heldKind]string{heldForNextPoint: "00", heldOldRise: "01", heldReturn: "02"} {
		e := evidence{held: heldValues{kind: kind, since: 8, at: 9, values: &h}}
		encoded := e.appendTo(nil)
		if got, want := hex.EncodeToString(encoded), "08"+"030801"+"00000000000000"+replica+"0b0000010007"; got != want {
			t.Errorf("evidence with kind %d = %s, want %s", kind, got, want)
		}
		if decoded, err := decodeEvidence(encoded); err != nil || decoded.held.kind != kind || decoded.held.replicaHash != 0 {
			t.Errorf("decodeEvidence = %+v, %v, want kind %d", decoded.held, err, kind)
		}
	}
}
