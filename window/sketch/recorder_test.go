package sketch

import (
	"errors"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestRecorder_EqualsSketch(t *testing.T) {
	var r Recorder // reused across iterations, so that state left over by Drain would fail the test
	rapid.Check(t, func(t *rapid.T) {
		want := New(MaxPrecision)
		for range rapid.IntRange(1, 3).Draw(t, "batches") {
			ns := genNumbers().Draw(t, "values")
			var ints []int64
			for _, n := range ns {
				if v, ok := n.Int64(); ok {
					ints = append(ints, v)
				} else {
					addTo(t, &r, n)
				}
			}
			r.AddInts(ints)
			addTo(t, want, ns...)
			checkSameBytes(t, "so far", r.Sketch(), want)
			if r.Count() != want.Count() {
				t.Fatalf("Count() = %d, want %d", r.Count(), want.Count())
			}
		}
		checkSameBytes(t, "drained", r.Drain(), want)
		if r.Count() != 0 || !r.Sketch().Empty() {
			t.Fatalf("%d values after Drain", r.Count())
		}
	})
}

func TestRecorder_CarriesBeyond32Bits(t *testing.T) {
	var r Recorder
	want := New(MaxPrecision)
	for v := range int64(200) {
		n := uint64(math.MaxUint32) - uint64(v%3)
		if v%5 == 0 {
			n = MaxCount + uint64(v)
		}
		r.AddIntN(v-100, n)
		want.AddIntN(v-100, n)
	}
	for range 5 {
		for v := range int64(200) {
			r.AddInt(v - 100)
			want.AddInt(v - 100)
		}
	}
	checkSameBytes(t, "drained", r.Drain(), want)
	r.AddInts(lognormal(1, 1000))
	checkSameBytes(t, "afterwards", r.Drain(), sketchOf(MaxPrecision, lognormal(1, 1000)))
}

// The values pass through every form: a short list with repeats, a long list, pages, and both for one range.
func TestRecorder_EqualsSketchAtAnyVolume(t *testing.T) {
	rnd := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	var r Recorder
	for round := range 60 {
		distinct := make([]Number, 1+rnd.IntN(1<<rnd.IntN(13)))
		octaves := 1 << rnd.IntN(12)
		for i := range distinct {
			f := math.Ldexp(rnd.Float64()-0.3, rnd.IntN(octaves)-octaves/2)
			distinct[i] = finiteNumber(f)
			if round%2 == 0 {
				distinct[i] = Int((int64(rnd.Uint64()) >> rnd.IntN(min(octaves, 64))) >> (round % 64))
			}
		}

		want := New(MaxPrecision)
		for range rnd.IntN(1 << rnd.IntN(15)) {
			v := distinct[rnd.IntN(len(distinct))]
			n := uint64(1)
			if rnd.IntN(100) == 0 {
				n = rnd.Uint64N(2 * minPageValues)
			}

			i, isInt := v.Int64()
			switch {
			case !isInt:
				if err := errors.Join(r.AddN(v.Float64(), n), want.AddN(v.Float64(), n)); err != nil {
					t.Fatal(err)
				}
				continue
			case n != 1:
				r.AddIntN(i, n)
			case round%4 == 0:
				r.AddInt(i)
			default:
				r.AddInts([]int64{i})
			}
			want.AddIntN(i, n)
		}
		checkSameBytes(t, "so far", r.Sketch(), want)
		checkSameBytes(t, "drained", r.Drain(), want)
	}
}

func TestRecorder_DrainKeepsOnlyUsedMemory(t *testing.T) {
	for _, count := range []int{10, 1000, 100_000} {
		var r Recorder
		vs := lognormal(1, count)
		for range 3 {
			r.AddInts(vs)
			r.Drain()
		}

		// AllocsPerRun would add the values once more to warm up.
		isWarmUp := true
		n := testing.AllocsPerRun(1, func() {
			if !isWarmUp {
				r.AddInts(vs)
			}
			isWarmUp = false
		})
		if n != 0 {
			t.Errorf("%v allocations for %d known values after Drain, want none", n, count)
		}
		r.Drain()

		for v := range int64(1000) {
			r.AddIntN(1<<40+(v+1)<<31, minPageValues)
		}
		r.Drain()
		if pages := countPages(&r); pages != 2 {
			t.Errorf("%d pages kept after values of two octaves, want those two", pages)
		}

		r.AddInt(1<<40 + 1)
		r.Drain()
		if r.pages != nil || cap(r.list) > 2*maxRepeatedBins {
			t.Errorf("%d pages and a list of %d kept after one value, want none and a short list", len(r.pages), cap(r.list))
		}
	}
}

func countPages(r *Recorder) int {
	return len(slices.DeleteFunc(slices.Clone(r.pages), func(p *counterPage) bool { return p == nil }))
}

func TestRecorder_MemoryFollowsTheValues(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 1))
	f := func(name string, count, wantBytes int, next func() int64) {
		t.Helper()
		var r Recorder
		for range count {
			r.AddInt(next())
		}
		if got := 1024*countPages(&r) + 4*cap(r.list); got > wantBytes {
			t.Errorf("%d %s values take %d bytes, want at most %d", count, name, got, wantBytes)
		}
	}

	wide := func() int64 { return int64(rnd.Uint64()) >> rnd.IntN(50) }
	f("wide", 100, 512, wide)
	f("wide", 1000, 4<<10, wide)
	f("wide", 200_000, 110<<10, wide)
	f("small", 2000, 512, func() int64 { return rnd.Int64N(20) })
}

// Sorted values allocate each page and its place in Recorder.pages, but no new list for each range.
func TestRecorder_SortedValuesReuseTheList(t *testing.T) {
	const ranges, valuesPerRange = 40, 1024
	n := testing.AllocsPerRun(5, func() {
		var r Recorder
		for shift := range ranges {
			for k := range int64(valuesPerRange) {
				r.AddInt((valuesPerRange + 1 + k) << shift)
			}
		}
	})
	if want := 4.0 * ranges; n > want {
		t.Errorf("%v allocations for sorted values in %d ranges, want at most %v", n, ranges, want)
	}
}

func TestRecorder_MemoryStaysSmall(t *testing.T) {
	f := func(values int, want float64) {
		t.Helper()
		if got := bytesPerRecorder(1000, values); got > want {
			t.Errorf("%d values: %.0f bytes a recorder, want at most %.0f", values, got, want)
		}
	}
	f(4, 512)
	f(32, 512)
	f(1000, 5000)
}

func TestRecorder_AnyExponent(t *testing.T) {
	var r Recorder
	want := New(MaxPrecision)
	rnd := rand.New(rand.NewPCG(1, 1))
	for e := -1074; e < 1024; e++ {
		f := math.Ldexp(1+rnd.Float64()/2, e)
		addTo(t, &r, finiteNumber(f), finiteNumber(-f))
		addTo(t, want, finiteNumber(f), finiteNumber(-f))
	}
	checkSameBytes(t, "drained", r.Drain(), want)
}
