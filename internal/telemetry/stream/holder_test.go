package stream

import (
	"bytes"
	"encoding/hex"
	"testing"
)

const pinnedHeldSeries = "4108" + "0000000000000001" + "02" + "17" + // header, and the length of the evidence
	"28" + "030801" + "0000000000000000" + "0b0000010007" + "016d" + "016e" + "01" + "120201"

func TestHolder_HasAPinnedEncoding(t *testing.T) {
	h, err := newHistogram(scrapedBy(1, 0, 7))
	if err != nil {
		t.Fatal(err)
	}

	e := evidence{held: heldValues{heldForNextPoint, 8, 9, 0, &h, false}, series: heldSeries{"m", "n", true}}
	checkpoint := Header{Sender: 1, LastMs: 2}.encodeWithBody(e.appendTo(nil), []byte{deltaSegmentsVersion, 2, 1})
	if got := hex.EncodeToString(checkpoint); got != pinnedHeldSeries || Check(checkpoint) != nil {
		t.Errorf("checkpoint = %s, Check = %v, want %s", got, Check(checkpoint), pinnedHeldSeries)
	}
}

// recheckFromCheckpoint applies the Recheck point that only the checkpoint describes, and returns the counted values.
func (s *fakeStore) recheckFromCheckpoint(key Key, want Holding) uint64 {
	s.t.Helper()
	h, err := HolderOf(key, s.values[key])
	if got := HoldingOf(s.values[key]); err != nil || got != want || h.Metric != fakeMetric || h.Node != fakeNode {
		s.t.Fatalf("the checkpoint has the holding %d and the holder %+v, %v; want %d and its series", got, h, err, want)
	}

	before, _ := Split(s.values[key])
	counted := countedValues(s.apply(h.Stream, h.Recheck))
	if after, _ := Split(s.values[key]); after != before {
		s.t.Errorf("the recheck changed the header from %+v to %+v", before, after)
	}
	return counted
}

func TestHolder_SettlesAJumpAndLeavesNoName(t *testing.T) {
	s := newFakeStore(t)
	s.play("0:5000000=unknown_age 15:5000100=100 30:5900100=jump", pointForms["native"])

	key := scrapedIdentity("a").Key
	if got := s.recheckFromCheckpoint(key, HoldsForSilence); got != 900_000 {
		t.Errorf("the recheck counts %d values, want 900000", got)
	}
	if HoldingOf(s.values[key]) != HoldsNothing || bytes.Contains(s.values[key], []byte(fakeNode)) {
		t.Errorf("the checkpoint %q still names its series", s.values[key])
	}
}

func TestHolder_ConfirmsAFirstPointOnceItsSiblingArrives(t *testing.T) {
	s := newFakeStore(t)
	old, added := scrapedIdentity("404"), scrapedIdentity("504")
	s.send(old, scrapedBy(1, 0, 1), "unknown_age")
	s.send(added, scrapedBy(1, 45, 50), "ambiguous")

	for i, want := range []uint64{0, 50} {
		s.hasArrived = func(Sibling) bool { return i > 0 }
		if got := s.recheckFromCheckpoint(added.Key, HoldsForSibling); got != want {
			t.Errorf("recheck %d counts %d values, want %d", i, got, want)
		}
	}
}

// Every stream of a new target holds its first point, so names there would cost each of them.
func TestHolder_NamesAFirstPointUnlessItsSenderIsNew(t *testing.T) {
	s := newFakeStore(t)
	first, later := scrapedIdentity("404"), scrapedIdentity("504")
	s.send(first, scrapedBy(1, 0, 1), "unknown_age")
	s.send(first, scrapedBy(1, 15, 2), "1")
	s.send(later, scrapedBy(1, 15, 900_000), "ambiguous")
	s.send(later, scrapedBy(1, 30, 900_001), "1")

	for key, want := range map[Key]Holding{first.Key: HoldsNothing, later.Key: HoldsForPoint} {
		if got := HoldingOf(s.values[key]); got != want {
			t.Errorf("HoldingOf(%q) = %d, want %d", s.values[key], got, want)
		}
	}
}

// A checkpoint from before cluster format 10 holds values without names. The stream's next point counts them.
func TestHolder_WithoutNamesIsSettledByTheNextPoint(t *testing.T) {
	s, id := newFakeStore(t), scrapedIdentity("a")
	s.omitsSeries = true
	s.play("0:5000000=unknown_age 15:5000100=100 30:5900100=jump", pointForms["native"])
	if got := HoldingOf(s.values[id.Key]); got != HoldsNothing {
		t.Fatalf("HoldingOf(%q) = %d, want no names", s.values[id.Key], got)
	}

	s.omitsSeries = false
	if got := countedValues(s.apply(id, pointForms["native"](45, 5_900_200))); got != 900_100 {
		t.Errorf("the next point counts %d values, want 900100", got)
	}
}

func TestWithoutHeldValues_LeavesOnlyLaterValuesToCount(t *testing.T) {
	s := newFakeStore(t)
	s.play("0:5000000=unknown_age 15:5000100=100 30:5900100=jump", pointForms["native"])

	id := scrapedIdentity("a")
	var err error
	if s.values[id.Key], err = WithoutHeldValues(s.values[id.Key]); err != nil || bytes.Contains(s.values[id.Key], []byte(fakeNode)) {
		t.Fatalf("WithoutHeldValues = %q, %v, want a checkpoint without names", s.values[id.Key], err)
	}
	s.play("45:5900200=100 60:5900300=100", pointForms["native"])
}
