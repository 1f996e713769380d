package sketch

import (
	"math"
	"sync"
	"testing"

	"pgregory.net/rapid"
)

// addThroughTally adds v as a user of a Tally should, except that it takes no lock.
func addThroughTally(r *Recorder, t *Tally, v int64) {
	if !t.Add(v) {
		r.AddInt(v)
		t.Widen(v, r)
	}
}

func TestTally_EqualsRecorder(t *testing.T) {
	var r Recorder // reused across iterations, so that state left over by Close or Drain would fail the test
	tally := new(Tally)
	rapid.Check(t, func(t *rapid.T) {
		want := New(MaxPrecision)
		for range rapid.IntRange(1, 3).Draw(t, "batches") {
			for _, n := range genNumbers().Draw(t, "values") {
				addTo(t, want, n)
				if v, ok := n.Int64(); ok {
					addThroughTally(&r, tally, v)
				} else {
					addTo(t, &r, n)
				}
			}
			for _, v := range rapid.SliceOf(rapid.Int64Range(-3, 70)).Draw(t, "small") {
				want.AddInt(v)
				addThroughTally(&r, tally, v)
			}
			if got := r.Count() + tally.Count(); got != want.Count() {
				t.Fatalf("%d values counted, want %d", got, want.Count())
			}
		}
		tally.Close(&r)
		checkSameBytes(t, "drained", r.Drain(), want)
		tally = tally.Next()
	})
}

func TestTally_AcceptsOnlyWidenedRange(t *testing.T) {
	var r Recorder
	tally := new(Tally)
	add := func(v int64, want bool) {
		t.Helper()
		if got := tally.Add(v); got != want {
			t.Errorf("Add(%d) = %v, want %v", v, got, want)
		}
	}
	add(7, false)
	for _, v := range []int64{1000, 1020, 0, -5, math.MaxInt64, math.MinInt64} {
		r.AddInt(v)
		tally.Widen(v, &r)
	}
	add(1000, true)
	add(1010, true)
	add(1020, true)
	add(999, false)
	add(1021, false)
	add(0, false)
	add(-5, false)
	add(math.MaxInt64, false)
	tally.Close(&r)
	add(1010, false)
	if got := r.Count(); got != 9 {
		t.Errorf("%d values in the recorder, want 9", got)
	}
	next := tally.Next()
	if next.Add(1010) {
		t.Error("a new Tally accepts a value before it is widened")
	}
}

// The test fills the sum field of one bin's word with large values, and the count field of another.
func TestTally_DrainsFullWords(t *testing.T) {
	var r Recorder
	tally, want := new(Tally), New(MaxPrecision)
	const large, small = 1<<39 + 1<<30, 1
	for v, n := range map[int64]uint64{large: 3000, small: 1<<(tallyCountBits-1) + 5} {
		for range n {
			addThroughTally(&r, tally, v)
		}
		want.AddIntN(v, n)
	}
	if n := r.Count(); n < 100 {
		t.Errorf("only %d values were moved from full words", n)
	}
	tally.Close(&r)
	checkSameBytes(t, "drained", r.Drain(), want)
}

// Goroutines add values while another goroutine closes tallies as fast as it can. Every drained
// sketch must be valid, and their merge must equal the sketch of all values byte for byte.
func TestTally_ManyGoroutinesLoseNothing(t *testing.T) {
	const goroutines, values = 4, 20_000
	var (
		mu     sync.Mutex
		r      Recorder
		tally  = new(Tally)
		locked = func(f func()) { mu.Lock(); defer mu.Unlock(); f() }
		now    = func() (x *Tally) { locked(func() { x = tally }); return x }
		work   sync.WaitGroup
		got    = New(MaxPrecision)
	)
	drain := func() {
		locked(func() {
			tally.Close(&r)
			part := r.Drain()
			b, err := part.MarshalBinary()
			if err != nil {
				t.Fatal(err)
			}
			if _, err := Check(b); err != nil {
				t.Fatalf("a part: %v", err)
			}
			got.Merge(part)
			tally = tally.Next()
		})
	}
	want := New(MaxPrecision)
	for g := range goroutines {
		vs := lognormal(uint64(g), values)
		for _, v := range vs {
			want.AddInt(v)
		}
		work.Go(func() {
			stale := now()
			for i, v := range vs {
				if i%3 == 0 {
					stale = now() // in the other iterations, the tally may already be closed
				}
				if !stale.Add(v) {
					locked(func() { r.AddInt(v); tally.Widen(v, &r) })
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { work.Wait(); close(done) }()
	for drains := 0; ; drains++ {
		select {
		case <-done:
			drain()
			checkSameBytes(t, "all parts", got, want)
			t.Logf("%d drains", drains)
			return
		default:
			drain()
		}
	}
}
