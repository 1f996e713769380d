package overlap

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

type value struct {
	at int64
	x  float64
}

// measure returns perBucket values in each of 100 buckets of 10 s.
func measure(perBucket int, next func() float64) (values []value) {
	for i := range 100 * perBucket {
		values = append(values, value{int64(i * 10 / perBucket), next()})
	}
	return values
}

func bucketsOf(values []value, width window.Width) []Bucket {
	s := Series{Widths: []window.Width{width}, MaxBins: math.MaxInt}
	for _, v := range values {
		s.Add(window.Span{From: v.at, To: v.at + 1}, func(to *sketch.Sketch) { _ = to.Add(v.x) })
	}
	return s.Buckets()
}

func newTestNode(name string, stored, added, known []value, storedWidth window.Width) *Node {
	n := NewNode(name, bucketsOf(added, window.TenSeconds), bucketsOf(known, window.TenSeconds))
	for _, b := range bucketsOf(stored, storedWidth) {
		b.Sketch.Coarsen(sketch.DefaultPrecision)
		n.AddStored(b)
	}
	return n
}

func wantVerdict(t *testing.T, what string, isRepeat bool, nodes ...*Node) Place {
	t.Helper()
	result := Compare(nodes)
	verdict, place := result.Verdict()
	if (verdict != Distinct) != isRepeat {
		t.Errorf("%s: Compare = %+v with the verdict %d, want a repeat: %v", what, result, verdict, isRepeat)
	}
	return place
}

func TestCompare_TellsRepeatsFromOtherMeasurements(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	test := func(name string, perBucket int, next func() float64) {
		f := func(what string, isRepeat bool, stored, added []value, width window.Width) {
			t.Helper()
			wantVerdict(t, name+", "+what, isRepeat, newTestNode("a", stored, added, nil, width))
		}
		a, b := measure(perBucket, next), measure(perBucket, next)
		corrected := slices.Clone(a)
		corrected[len(a)/2].x += 70
		cut := len(a)/2 + perBucket/2

		for _, width := range []window.Width{window.TenSeconds, window.Minute, window.Hour} {
			f("another process", false, a, b, width)
			f("dense live data", false, measure(20*perBucket, next), b, width)
			f("rotated", false, a[:cut], a[cut:], width)
			f("the same", true, a, a, width)
			f("corrected", true, a, corrected, width)
		}
		f("an overlap of three buckets", true, a[:cut+3*perBucket], a[cut:], window.TenSeconds)
		f("one of two processes", true, slices.Concat(a, b), a, window.TenSeconds)
		f("both after one", true, a, slices.Concat(a, b), window.TenSeconds)
	}

	for _, perBucket := range []int{1, 10} {
		test("floats", perBucket, func() float64 { return 20 * r.NormFloat64() })
		test("five values", perBucket, func() float64 { return float64(r.IntN(5)) })
	}
}

func TestCompare_FindsAnOverlapWithinAWideBucket(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	a := measure(10, func() float64 { return float64(50 + r.IntN(850)) })
	wantVerdict(t, "the start of the file", true, newTestNode("a", a[:700], a[300:], nil, window.Hour))
	wantVerdict(t, "the end of the file", true, newTestNode("a", a[300:], a[:700], nil, window.Hour))
}

func TestCompare_ConstantValuesAreSuspectUnlessRotatedOrKnown(t *testing.T) {
	next := func() float64 { return 5 }
	a := measure(10, next)
	wantVerdict(t, "within more of them", true, newTestNode("a", measure(30, next), a, nil, window.TenSeconds))
	wantVerdict(t, "rotated", false, newTestNode("a", a[:505], a[505:], nil, window.TenSeconds))
	wantVerdict(t, "grown", false, newTestNode("a", a[:500], a[500:], a[:500], window.Hour))
}

func TestCompare_NamesTheRepeatAmongOtherNodes(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	var nodes []*Node
	for i := range 5 {
		stored, added := measure(10, r.ExpFloat64), measure(10, r.ExpFloat64)
		if i == 3 {
			copy(added[400:430], stored[400:])
		}
		nodes = append(nodes, newTestNode(fmt.Sprint(i), stored, added, nil, window.TenSeconds))
	}

	want := Place{"3", window.Span{From: 400, To: 430}}
	if got := wantVerdict(t, "five nodes", true, nodes...); got != want {
		t.Errorf("the repeat is at %v, want %v", got, want)
	}
}

// Each bucket of the dense data contains the new values, and no other bucket does, or else all do.
func TestCompare_DenseValuesThatMoveOrRecurAreNoRepeat(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	moving := func(perBucket int) []value {
		values := measure(perBucket, func() float64 { return float64(r.IntN(5)) })
		for i := range values {
			values[i].x += float64(values[i].at / 10 % 20 * 5)
		}
		return values
	}
	wantVerdict(t, "moving", false, newTestNode("a", moving(100), moving(3), nil, window.TenSeconds))

	i := 0
	cycle := func() float64 {
		i++
		return float64(i % 5)
	}
	wantVerdict(t, "recurring", false, newTestNode("a", measure(20, cycle), measure(10, cycle), nil, window.TenSeconds))
}

func TestCompare_ExtremesTellSlowGaugesApart(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	next := func() float64 { return 100 + r.Float64()/100 }
	wantVerdict(t, "all in one bin", false, newTestNode("a", measure(1, next), measure(1, next), nil, window.TenSeconds))
}

func TestSeries_WidensItsBucketsToStayBounded(t *testing.T) {
	s := Series{Widths: []window.Width{window.TenSeconds, window.Minute}, MaxBins: 100}
	for at := range int64(10_000) {
		s.Add(window.Span{From: at, To: at + 1}, func(to *sketch.Sketch) { to.AddInt(at % 2) })
	}

	var count uint64
	for _, b := range s.Buckets() {
		count += b.Sketch.Count()
	}
	if got := len(s.Buckets()); got > 100/bucketCost || count != 10_000 {
		t.Errorf("the series has %d values in %d buckets, want 10000 in at most %d", count, got, 100/bucketCost)
	}
}
