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

// sample returns count values, one every step seconds from a time on.
func sample(from, step int64, count int, next func() float64) (values []value) {
	for i := range int64(count) {
		values = append(values, value{from + i*step, next()})
	}
	return values
}

// Whole milliseconds are too few for one side to contain the other only after a repeat.
func TestCompare_TellsOldExportsThatOverlapFromRotatedOnes(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	next := func() float64 { return math.Floor(math.Exp(3 + r.NormFloat64()/2)) }
	for range 5 {
		from := r.Int64N(3600)
		a, b := sample(from, 1, 7200, next), sample(from, 1, 3600, next)
		for _, width := range []window.Width{600, window.Hour} {
			f := func(what string, isRepeat bool, stored, added []value) {
				t.Helper()
				wantVerdict(t, fmt.Sprintf("%s, from %d in %v", what, from, width), isRepeat, newTestNode("a", stored, added, nil, width))
			}
			f("the later export", true, a[:3900], a[3600:])
			f("the earlier export", true, a[3600:], a[:3900])
			f("rotated", false, a[:3600], a[3600:])
			f("rotated, in reverse", false, a[3600:], a[:3600])
			f("another process", false, a[:3600], b)
			f("a shorter process", false, a[:1800], b)
		}
	}
}

// The rate varies, so only the content can tell.
func TestCompare_FindsStoredValuesThatBeginTheNewOnes(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	next := func() float64 { return float64(r.IntN(8)) }
	a := slices.Concat(sample(0, 1, 900, next), sample(900, 3, 900, next))
	wantVerdict(t, "the same values", true, newTestNode("a", a[:705], a, nil, window.Hour))
	wantVerdict(t, "other values", false, newTestNode("a", sample(0, 1, 705, next), a, nil, window.Hour))
}

func TestCompare_FindsCorrectionsInShortFiles(t *testing.T) {
	r := rand.New(rand.NewPCG(7, 7))
	f := func(what string, isRepeat bool, a []value, changes ...float64) {
		t.Helper()
		b := slices.Clone(a)
		for i, x := range changes {
			b[2+i*len(b)/2].x = x
		}
		for _, width := range []window.Width{window.TenSeconds, window.Hour} {
			wantVerdict(t, fmt.Sprint(what, " in ", width), isRepeat, newTestNode("a", a, b, nil, width))
		}
	}

	f("distinct values", true, []value{{8, 100}, {9, 200}, {10, 300}, {11, 400}, {12, 500}}, 350)
	f("an outlier", true, sample(0, 1, 10, func() float64 { return float64(20 + r.IntN(3)) }), 35)
	f("two of many", true, sample(0, 1, 100, func() float64 { return float64(r.IntN(8)) }), 9, 10)
	f("a rare event of another sampler", false, sample(0, 1, 50, func() float64 { return 0 }), 1)
}

func TestCompare_ConstantValuesMayContinueOrAccompanyOthers(t *testing.T) {
	a := sample(0, 10, 360, func() float64 { return 230 })
	wantVerdict(t, "the next ten minutes", false, newTestNode("a", a[:60], a[60:120], nil, window.Hour))
	wantVerdict(t, "the same ten minutes", true, newTestNode("a", a[:120], a[60:120], nil, window.Hour))
	wantVerdict(t, "one of two growing logs", false, newTestNode("a", slices.Concat(a, a[:300]), a[300:], a[:300], window.TenSeconds))
	wantVerdict(t, "grown by stored rows", true, newTestNode("a", a, a[300:], a[:300], window.TenSeconds))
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
