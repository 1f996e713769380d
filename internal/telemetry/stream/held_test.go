package stream

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestHeld_LastStepNeedsItsOwnRecheck(t *testing.T) {
	const running = "0:5000000=unknown_age 15:5000100=100 "
	for _, c := range []struct {
		script  string
		recheck float64
		want    uint64
	}{
		{running + "30:5900100=jump", 30, 900_000},
		{running + "30:5900100=jump", 15, 0},
		{running + "30:0=restart 45:5000300=jump", 45, 0}, // the former counter has returned
		{"0:50000=unknown_age 15:50100=100 30:0=restart 45:50300=jump", 45, 0},
	} {
		s := newFakeStore(t)
		s.play(c.script, pointForms["native"])

		recheck := Point{At: at(c.recheck), Cumulative: true, Replica: 1, Recheck: true}
		for _, want := range []uint64{c.want, 0} {
			if got := countedValues(s.apply(scrapedIdentity("a"), recheck)); got != want {
				t.Errorf("after %s, a recheck of %g s counts %d values, want %d", c.script, c.recheck, got, want)
			}
		}
	}
}

// The extremes of a cumulative point cover its old values too.
func TestHeld_JumpHasNoExtremesOfEarlierValues(t *testing.T) {
	s := newFakeStore(t)
	var r Result
	for i, total := range []uint64{100, 90_000, 90_000} {
		p := Point{At: at(15 * float64(i)), Cumulative: true, Histogram: withBinCounts(total)}
		p.Histogram.Min, p.Histogram.Max = new(1.25), new(1.75)
		r = s.apply(scrapedIdentity("a"), p)
	}

	if values := r.Confirmed.Values; values.Min().Float64() == 1.25 || values.Max().Float64() == 1.75 {
		t.Errorf("the jump has the extremes %v and %v, want only the edges of its bin", values.Min(), values.Max())
	}
}

func TestHistogram_PlusKeepsEveryValueInItsBucket(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		isExplicit := rapid.Bool().Draw(t, "explicit")
		var parts [2]histogram
		var all []float64
		for i := range parts {
			some := values.Draw(t, "values")
			all = append(all, some...)

			p := Point{Histogram: histogramOf(scales.Draw(t, "scale"), some)}
			if isExplicit {
				edges := slices.Sorted(slices.Values(values.Draw(t, "edges")))
				p.Explicit = &sketch.Explicit{Edges: slices.Compact(edges)}
				p.Explicit.Counts = make([]uint64, len(p.Explicit.Edges)+1)
				for _, v := range some {
					bucket, _ := slices.BinarySearch(p.Explicit.Edges, v)
					p.Explicit.Counts[bucket]++
				}
			}

			var err error
			if parts[i], err = newHistogram(p); err != nil {
				t.Fatal(err)
			}
		}

		both, _ := parts[0].plus(parts[1])
		stored := newDecoder(both.appendTo(nil))
		got, err := stored.readHistogram().toSketch()
		if err != nil || stored.Err != nil || got.Count() != uint64(len(all)) {
			t.Fatalf("plus = %+v, %v, %v, want %d values", both, err, stored.Err, len(all))
		}

		slices.Sort(all)
		for b := range got.Bins() {
			for _, v := range all[:b.Count] {
				if v < b.Lower.Float64() || v > b.Upper.Float64() {
					t.Errorf("%v is outside its bin, %v to %v", v, b.Lower, b.Upper)
				}
			}
			all = all[b.Count:]
		}
	})
}

func TestHeld_FirstPointWaitsOnlyIfAnotherPointCanProveItNew(t *testing.T) {
	conflicting := func(seconds float64, counts ...uint64) Point {
		p := pointForms["classic"](seconds, counts...)
		p.Conflicting = true
		return p
	}
	for _, c := range []struct {
		name          string
		form          func(float64, ...uint64) Point
		isKnownSender bool
		total         uint64
		want          bool
	}{
		{"small native point", pointForms["native"], false, 1000, true},
		{"large native point", pointForms["native"], false, 9000, false},
		{"small classic point", pointForms["classic"], false, 5, false},
		{"small OTLP point", pointForms["otlp"], false, 5, false},
		{"OTLP point of a new name", pointForms["otlp"], true, 5, true},
		{"classic burst", pointForms["classic"], true, 9000, true},
		{"conflicting burst", conflicting, true, 9000, false},
	} {
		s, id := newFakeStore(t), scrapedIdentity("new")
		id.Group = 2
		if c.isKnownSender {
			s.apply(scrapedIdentity("old"), c.form(0, 5))
		}

		if r := s.apply(id, c.form(15, c.total)); r.Verdict != Baseline || r.IsHeld != c.want {
			t.Errorf("Next(%s) = %v, held: %t, want a baseline, held: %t", c.name, r.Verdict, r.IsHeld, c.want)
		}
	}
}

func TestHeld_ReturnSurvivesTheRecheckOfALeaderThatStepsDown(t *testing.T) {
	s := newFakeStore(t)
	s.play("0:50000=unknown_age 15:50100=100 30:50=50 45:150=100 60:50400=jump", pointForms["native"])

	recheck, id := Point{At: at(60), Cumulative: true, Replica: 1, Recheck: true}, scrapedIdentity("a")
	session := s.session()
	session.now = time.Unix(0, at(61))
	st, err := session.Open(id, s.values[id.Key], recheck)
	if err != nil {
		t.Fatal(err)
	}
	if r, err := st.Next(recheck); err != nil || r.nextState.evidence.held.kind != heldReturn {
		t.Errorf("Next(early recheck) = %v, and holds kind %d, want the return still held", err, r.nextState.evidence.held.kind)
	}
}
