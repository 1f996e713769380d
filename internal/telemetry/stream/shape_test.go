package stream

import (
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func histogramInForm(t *testing.T, isExplicit bool, counts ...uint64) histogram {
	t.Helper()
	p := Point{Histogram: withBinCounts(counts...)}
	if isExplicit {
		p.Explicit = &sketch.Explicit{Edges: []float64{2, 4, 8, 16, 32, 64, 128}[:len(counts)-1], Counts: counts}
	}

	h, err := newHistogram(p)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func TestHistogram_ResemblesOldValuesOfAnySize(t *testing.T) {
	for _, c := range []struct {
		counts                   []uint64
		wantResembles, wantsPart bool
	}{
		{[]uint64{60, 30, 9, 1}, true, true},
		{[]uint64{60_000, 30_000, 9000, 1000}, true, false},
		{[]uint64{0, 3000, 900, 100}, true, true}, // a bucket is lost
		{[]uint64{0, 0, 50, 50}, false, true},
		{[]uint64{5000, 2000, 800, 101}, true, true},
		{[]uint64{5900, 3050, 880, 110}, true, false},
	} {
		for _, isExplicit := range []bool{false, true} {
			old, h := histogramInForm(t, isExplicit, 6000, 3000, 900, 100), histogramInForm(t, isExplicit, c.counts...)
			if resembles, isPart := h.resembles(old), h.isPartOf(old); resembles != c.wantResembles || isPart != c.wantsPart {
				t.Errorf("%v, explicit: %t: resembles = %t and isPartOf = %t, want %t and %t", c.counts, isExplicit, resembles, isPart, c.wantResembles, c.wantsPart)
			}
		}
	}
}

func TestHistogram_SharesValuesOnlyWithItsEarlierState(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	grow := func(counts [8]uint64, n int) [8]uint64 {
		for range n {
			counts[random.IntN(len(counts))]++
		}
		return counts
	}

	const trials = 300
	var proven, mistaken int
	for i := range trials {
		toHistogram := func(counts [8]uint64) histogram { return histogramInForm(t, i%2 == 0, counts[:]...) }
		former, another := grow([8]uint64{}, 3000), toHistogram(grow([8]uint64{}, 2000))
		if toHistogram(grow(former, 10)).sharesValuesWith(toHistogram(former), another) {
			proven++
		}
		if toHistogram(grow([8]uint64{}, 3010)).sharesValuesWith(toHistogram(former), another) {
			mistaken++
		}
	}
	if proven < trials*9/10 || mistaken > 0 {
		t.Errorf("%d later states and %d independent samples of %d share values, want nearly all and none", proven, mistaken, trials)
	}

	// A sender that repeats its distribution exactly proves nothing.
	exact := func(n uint64) histogram { return histogramInForm(t, false, n, n, n, n, n, n, n, n) }
	if exact(1001).sharesValuesWith(exact(1000), exact(500)) {
		t.Error("sharesValuesWith = true for exact multiples of one distribution, want false")
	}
}
