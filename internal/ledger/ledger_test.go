package ledger

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestHashLabels_IsPinnedAndOmitsTheUnit(t *testing.T) {
	metric := window.Metric(fmt.Sprintf(`m{%s="s",a="x",%s="ms"}`, window.PrometheusUnitLabel, window.UnitLabel))
	if got, want := fmt.Sprintf("%x", HashLabels(metric)), "[ca1bbdca2d711642]"; got != want {
		t.Errorf("HashLabels(%s) = %s, want %s", metric, got, want)
	}
}

func TestDiffer_NeedsTwoValuesOfOneName(t *testing.T) {
	for other, want := range map[window.Metric]bool{`m`: false, `m{a="x"}`: false, `m{b="y"}`: false, `m{a="y",b="x"}`: true} {
		if got := Differ(HashLabels(`m{a="x"}`), HashLabels(other)); got != want {
			t.Errorf(`Differ(m{a="x"}, %s) = %v, want %v`, other, got, want)
		}
	}
}

// randomCover returns the cover of load number id, whose edges have that number as their sum.
func randomCover(rng *rand.Rand, id, labelSets int) *dmtv1.Cover {
	from := 1 + rng.Int64N(3000)
	c := &dmtv1.Cover{
		From: from, To: from + 1 + rng.Int64N(4), Serial: rng.Int64N(3), Source: 1, File: 1 + rng.Uint32N(200),
		First: &dmtv1.Edge{Count: 1, Sum: uint64(id)}, IsOther: rng.IntN(8) == 0,
	}
	if SpanOf(c).Seconds() > 1 {
		c.Last = &dmtv1.Edge{Count: 2, Sum: uint64(id)}
	}
	if set := rng.IntN(labelSets); set > 0 {
		c.Labels = []uint64{1<<32 | uint64(set)}
	}
	return Complete(c, c)
}

// After any loads, each is still within a cover that meets every file that it met, and that no further delete frees.
func TestAdd_ForgetsNoLoad(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for range 30 {
		labelSets, nodeCount := []int{1, 3, 1000}[rng.IntN(3)], []int{0, 100, 5000}[rng.IntN(3)]
		var added, covers []*dmtv1.Cover
		for id := range rng.IntN(500) {
			c := randomCover(rng, id, labelSets)
			added = append(added, proto.CloneOf(c))
			covers = Add(covers, c, nodeCount)

			alike := slices.DeleteFunc(slices.Clone(covers), func(o *dmtv1.Cover) bool { return !isAlike(o, c) })
			if len(covers) > maxCovers || labelSets <= 3 && nodeCount == 5000 && len(alike) > gapFactor*minCovers {
				t.Fatalf("Add for %d nodes keeps %d covers, %d of them alike", nodeCount, len(covers), len(alike))
			}
			if newest := covers[len(covers)-1]; newest.GetFile() != c.GetFile() {
				t.Fatalf("Add(%v) ends with %v, want a cover of that file", c, newest)
			}
		}

		for _, a := range added {
			if !slices.ContainsFunc(covers, func(c *dmtv1.Cover) bool { return standsFor(c, a) }) {
				t.Fatalf("no cover stands for %v", a)
			}
		}
		for _, c := range covers {
			checkEdge(t, c, c.GetFirst(), c.GetFrom(), added)
			checkEdge(t, c, c.GetLast(), c.GetTo()-1, added)
		}
	}
}

func standsFor(c, a *dmtv1.Cover) bool {
	isOwnOrSparse := c.GetFile() == a.GetFile() && c.GetFile() != 0 || c.GetFile() == 0 && c.GetIsSparse()
	hasSerial := c.GetSerial()-c.GetSerialsBefore() <= a.GetSerial() && a.GetSerial() <= c.GetSerial()
	return c.GetFrom() <= a.GetFrom() && a.GetTo() <= c.GetTo() && hasSerial &&
		HasAll(a.GetLabels(), c.GetLabels()) && (c.GetIsOther() || !a.GetIsOther()) && isOwnOrSparse
}

// checkEdge expects that an edge, if any, is that of a load with the same labels in that second.
func checkEdge(t *testing.T, c *dmtv1.Cover, e *dmtv1.Edge, second int64, added []*dmtv1.Cover) {
	t.Helper()
	if e == nil {
		return
	}

	a := added[e.GetSum()]
	isItsEdge := proto.Equal(e, a.GetFirst()) && second == a.GetFrom() || proto.Equal(e, a.GetLast()) && second == a.GetTo()-1
	if !isItsEdge || !isAlike(a, c) {
		t.Fatalf("%v has at %d an edge of %v", c, second, a)
	}
}

func TestJoin_SharedSecondHasNoEdge(t *testing.T) {
	e := &dmtv1.Edge{Count: 1}
	if c := join(&dmtv1.Cover{From: 1, To: 5, First: e, Last: e}, &dmtv1.Cover{From: 4, To: 5, First: e}); c.GetFirst() != e || c.GetLast() != nil {
		t.Errorf("join = %v, want only the first edge", c)
	}
}

func TestAdd_GrowingFileKeepsOneCoverBetweenDeletes(t *testing.T) {
	var covers []*dmtv1.Cover
	for i := range int64(10) {
		covers = Add(covers, &dmtv1.Cover{From: 10 * i, To: 10*i + 5, Source: 1, File: 1, Serial: i / 5}, 1)
	}
	if got, want := TimeOf(covers), (spanset.Set{{From: 0, To: 45}, {From: 50, To: 95}}); len(covers) != 2 || !slices.Equal(got, want) {
		t.Errorf("covers = %v, want %v", covers, want)
	}
}

func TestJoinClosest_CrossesADeleteLast(t *testing.T) {
	covers := joinClosest([]*dmtv1.Cover{{From: 1, To: 2}, {From: 1000, To: 1001}, {From: 1002, To: 1003, Serial: 1}}, 2, math.MaxInt64)
	if got, want := TimeOf(covers), (spanset.Set{{From: 1, To: 1001}, {From: 1002, To: 1003}}); !slices.Equal(got, want) {
		t.Errorf("joinClosest covers %v, want %v", got, want)
	}
}

func TestListRuns_ClosesTheShortestGaps(t *testing.T) {
	var runs spanset.Set
	for i := range int64(MaxRuns + 2) {
		runs = append(runs, window.Span{From: 10 * i * i, To: 10*i*i + 1})
	}
	got, want := ListRuns(runs), append(spanset.Set{{From: 0, To: 41}}, runs[3:]...)
	if !slices.Equal(TimeOf(got), want) || got[0].GetIsSparse() || !got[0].GetIsOther() {
		t.Errorf("ListRuns = %v, want other values in %v", got, want)
	}
}

func TestCoverage_LargestFitsIntoAMark(t *testing.T) {
	edge := &dmtv1.Edge{Count: math.MaxUint32, Sum: 1}
	c := &dmtv1.Cover{
		From: 2 * window.MaxTime, To: 2 * window.MaxTime, First: edge, Last: edge, IsOther: true, Source: 1, File: 1, FileFrom: math.MinInt64,
		FileTo: math.MinInt64, Serial: -1, Labels: make([]uint64, MaxLabels), LabelNames: 1, IsSparse: true, SerialsBefore: -1,
	}
	fields := c.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if !c.ProtoReflect().Has(fields.Get(i)) {
			t.Errorf("the largest cover lacks %s", fields.Get(i).Name())
		}
	}
	if size := proto.Size(&dmtv1.Coverage{Covers: slices.Repeat([]*dmtv1.Cover{c}, maxCovers)}); size >= storage.MaxMarkBytes {
		t.Errorf("%d covers have %d bytes, want fewer than %d", maxCovers, size, storage.MaxMarkBytes)
	}
}

func TestAdd_KeepsTheGapsOfMissingFiles(t *testing.T) {
	f := func(stepHours int64, want int) {
		t.Helper()
		var covers []*dmtv1.Cover
		for i := range int64(12) {
			start := 3600 * i * stepHours
			covers = Add(covers, &dmtv1.Cover{From: start, To: start + 3000, File: uint32(i + 1)}, 5000)
		}
		if len(covers) != want {
			t.Errorf("12 hourly files, %d hours apart, leave %d covers, want %d", stepHours, len(covers), want)
		}
	}
	f(1, minCovers)
	f(2, 12)
}
