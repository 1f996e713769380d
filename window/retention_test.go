package window

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// CoverKept tiles every span that Kept returns, even if the state file lags behind the log clock.
// The runs have no gap, no overlap, and no bucket that has expired or is not rolled up.
func TestCoverKept_TilesRetainedSpan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		tiers := genTiers(false).Draw(t, "tiers")
		now := rapid.Int64Range(-1e6, 1e6).Draw(t, "now")
		kept, fleet := tiers.Horizons(now)
		for i := range tiers {
			if fleet[i] > kept[i] || i > 0 && kept[i] > kept[i-1] {
				t.Fatalf("node cutoffs %v increase with the tier, or precede the fleet cutoffs %v", kept, fleet)
			}
		}
		// Model a lagging state file. Its tiers are rolled up until some earlier time. Each tier
		// has expired up to its retention cutoff or up to the next tier's rollup, whichever is
		// earlier.
		sealed := tiers.Sealed(now - rapid.Int64Range(0, 100_000).Draw(t, "lag"))
		dropped := slices.Clone(kept)
		for i := range len(tiers) - 1 {
			dropped[i] = min(dropped[i], sealed[i+1])
		}
		requested := Span{From: now - rapid.Int64Range(-1000, 200_000).Draw(t, "age")}
		requested.To = requested.From + rapid.Int64Range(1, 100_000).Draw(t, "length")
		s := tiers.Kept(requested, kept)
		last := kept[len(kept)-1]
		if s.Empty() {
			if requested.To > last {
				t.Fatalf("Kept(%v) is empty with cutoffs %v", requested, kept)
			}
			return
		}
		if s.From > max(requested.From, last) || s.To < requested.To {
			t.Fatalf("Kept(%v) = %v with %v", requested, s, kept)
		}
		if again := tiers.Kept(s, kept); again != s {
			t.Fatalf("Kept(%v) = %v, but applying Kept again gives %v", requested, s, again)
		}
		next := s.From
		for i, r := range tiers.CoverKept(s, sealed, dropped) {
			k := slices.IndexFunc(tiers, func(tier Tier) bool { return tier.Width == r.Width })
			switch {
			case r.Span.From != next || r.Span.Empty() || !r.Span.Aligned(r.Width):
				t.Fatalf("run %d is %v of %v, want it to start at %d", i, r.Span, r.Width, next)
			case r.Span.From < dropped[k]:
				t.Fatalf("run %d of %v begins at %d, but the tier has expired up to %d", i, r.Width, r.Span.From, dropped[k])
			case k > 0 && r.Span.To > sealed[k]:
				t.Fatalf("run %d of %v ends at %d, but the tier is rolled up only until %d", i, r.Width, r.Span.To, sealed[k])
			}
			next = r.Span.To
		}
		if next != s.To {
			t.Fatalf("the cover of %v ends at %d", s, next)
		}
	})
}

func TestHorizons_StandardTiers(t *testing.T) {
	const now = 20_780*86_400 + 12*3600 + 5*60 + 25 // the time of day is 12:05:25
	node, fleet := StandardTiers().Horizons(now)
	const h, d = int64(Hour), int64(Day)
	noon := int64(now - 5*60 - 25)
	want := []int64{noon + 5*60 - 6*h, noon - 2*d, noon - 14*d, noon - 12*h - 90*d, noon - 12*h - 730*d}
	if !slices.Equal(node, want) {
		t.Errorf("Horizons of nodes are %v, want %v", node, want)
	}
	want = []int64{noon + 5*60 - 7*d, noon - 30*d, noon - 365*d, noon - 12*h - 5*365*d, MinTime}
	if !slices.Equal(fleet, want) {
		t.Errorf("Horizons of the fleet are %v, want %v", fleet, want)
	}
	// The fine buckets of an hour are retained until that hour is rolled up.
	short := Tiers{{TenSeconds, 60, 60}, {Hour, 7200, 7200}}
	if node, _ := short.Horizons(now); node[0] != noon || node[1] != noon-7200 {
		t.Errorf("Horizons of short tiers are %v", node)
	}
	if node, _ := short.Horizons(noon + 29); node[0] != noon-3600 {
		t.Errorf("Horizons before the hour is rolled up are %v", node)
	}
}
