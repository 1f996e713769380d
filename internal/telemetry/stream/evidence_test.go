package stream

import (
	"encoding/hex"
	"testing"
)

const pinnedEvidence = "4108" + "0000000000000001" + "02" + "20" + // header, and the length of the evidence
	"1f" + "03" + "040506" + "0b0000010007" + "020801" + "000000000000000a" + "0b0000010007" + "0000000b" + "120201"

func TestEvidence_HasAPinnedEncoding(t *testing.T) {
	h, err := newHistogram(scrapedBy(1, 0, 7))
	if err != nil {
		t.Fatal(err)
	}
	e := evidence{
		peakRate: 3, formerTotal: 4, doubtedAt: 5, otherSince: 6, other: &h,
		held: heldValues{heldForSibling, 8, 9, 10, &h, false}, contentHashes: []uint32{11},
	}
	checkpoint := Header{Sender: 1, LastMs: 2}.encodeWithBody(e.appendTo(nil), []byte{deltaSegmentsVersion, 2, 1})
	if got := hex.EncodeToString(checkpoint); got != pinnedEvidence || Check(checkpoint) != nil {
		t.Errorf("checkpoint = %s, Check = %v, want %s", got, Check(checkpoint), pinnedEvidence)
	}
	r := newFakeStore(t).apply(deltaIdentity(), deltaPoint(0, 60, 7))
	if got, want := r.nextState.evidence.contentHashes[0], uint32(0x44a3aef4); got != want {
		t.Errorf("content hash = %#x, want %#x", got, want)
	}
}

func TestDelta_CountsOtherContentOnlyWithEvidence(t *testing.T) {
	s := newFakeStore(t)
	f := func(minute float64, count, want uint64) {
		t.Helper()
		id, p := deltaIdentity(), deltaPoint(60*minute, 60*minute+60, count)
		r := s.apply(id, p)
		if r.Verdict == Concurrent {
			r = s.apply(id.SideStream(r.SideStream), p)
		}
		if got := countedValues(r); got != want {
			t.Errorf("Next(%d values of minute %g) counts %d, want %d", count, minute, got, want)
		}
	}
	s.values[deltaIdentity().Key] = fromHex(t, deltaOfFormat6)
	f(2, 20, 20)
	f(1, 21, 21)
	f(0, 30, 0) // the checkpoint has no hash of this interval, so this may be a retry
	f(2, 30, 30)
	f(1, 30, 30)
	f(1, 20, 20)
	for minute := 3.0; minute < 3+2*numUnmergedPoints; minute++ {
		f(minute, 5, 5)
		f(1, 30, 0)
		f(2, 20, 0)
		f(1, 21, 0)
		f(2, 30, 0)
	}
}

func TestHeld_FirstPointCountsOnceItsSiblingArrives(t *testing.T) {
	s := newFakeStore(t)
	old, added := scrapedIdentity("404"), scrapedIdentity("504")
	s.send(old, scrapedBy(1, 0, 1), "unknown_age")
	if r := s.apply(added, scrapedBy(1, 45, 50)); r.Verdict != Baseline || r.Awaits == nil || r.Awaits.Key != old.Key {
		t.Fatalf("Next(first point) = %v, awaits %v, want a baseline that awaits the old stream", r.Verdict, r.Awaits)
	}
	before, recheck := s.values[added.Key], Point{At: at(45), Cumulative: true, Replica: 1, Recheck: true}
	for i, want := range []uint64{0, 50, 0} {
		s.hasArrived = func(Sibling) bool { return i > 0 }
		if got := countedValues(s.apply(added, recheck)); got != want {
			t.Errorf("recheck %d counts %d values, want %d", i, got, want)
		}
	}
	after := s.values[added.Key]
	salvaged, first, _ := Salvage(before, before, after)
	if _, second, _ := Salvage(salvaged, before, after); first != Counted || second != Repeated {
		t.Errorf("Salvage(confirmation) = %v, then %v, want counted, then repeated", first, second)
	}
}

func TestHeld_RelabelledStreamStaysABaseline(t *testing.T) {
	for _, otherReplicaContinues := range []bool{false, true} {
		s := newFakeStore(t)
		old, renamed, steady := scrapedIdentity("old"), scrapedIdentity("new"), scrapedIdentity("other")
		s.apply(old, scrapedBy(1, 0, 40))
		s.apply(steady, scrapedBy(1, 0, 0, 9))
		for n := range uint64(120) {
			now := 15 + 15*float64(n)
			s.apply(steady, scrapedBy(1, now, 0, 10+n))
			if got := countedValues(s.apply(renamed, scrapedBy(1, now, 41+n))); got != min(1, n) {
				t.Fatalf("scrape %d counts %d values, want %d", n, got, min(1, n))
			}
			if otherReplicaContinues {
				s.apply(old, scrapedBy(2, now+7, 41+n))
			}
		}
	}
}

func TestHeld_FirstScrapeMayArriveLate(t *testing.T) {
	s := newFakeStore(t)
	s.play("30:5=unknown_age", pointForms["native"])
	s.send(scrapedIdentity("old"), scrapedBy(1, 0, 0, 900), "unknown_age")
	s.play("45:6=1+5 60:6=no_new_values", pointForms["native"])
	if got := countedValues(s.apply(scrapedIdentity("old"), scrapedBy(1, 60, 0, 901))); got != 1 {
		t.Errorf("the old stream counts %d values, want 1", got)
	}
}

func TestSession_FollowsAProcessThroughRelays(t *testing.T) {
	s := newFakeStore(t)
	via := func(pid, host uint32) Identity {
		id := identityOf("a", 1, pid, host)
		id.HostAttribute = host
		return id
	}
	s.send(via(2, 10), cumulativePoint(0, 60, 5), "5")
	s.send(via(2, 11), cumulativePoint(0, 120, 8), "3")
	s.send(via(2, 10), cumulativePoint(0, 60, 5), "late")
	s.send(via(2, 12), cumulativePoint(0, 180, 9), "1")
	s.send(via(3, 12), cumulativePoint(0, 181, 20), "20") // a forked worker
	s.send(via(4, 10), cumulativePoint(0, 182, 30), "30")
	s.send(via(2, 10), cumulativePoint(0, 240, 4), "4") // the point does not contain its predecessor
}
