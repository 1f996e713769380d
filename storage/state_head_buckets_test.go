package storage

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestHead_ViewsAreInOrderOfTimeAndArrival(t *testing.T) {
	type arrival struct {
		start int64
		node  uint32
	}
	const perHead = 12 * maxBucketsPerPage
	random := rand.New(rand.NewPCG(1, 2))
	d := newDelta("m", "a", 0, 1)

	for name, startOf := range map[string]func(i int64) int64{
		"ascending":  func(i int64) int64 { return i / 2 },
		"descending": func(i int64) int64 { return -i / 2 },
		"random":     func(int64) int64 { return random.Int64N(perHead / 2) },
	} {
		var want []arrival
		var views []bucketView
		buckets := make(map[[3]int64]bool)
		for ordinal := range int64(2) {
			h := newHead()
			for i := range int64(perHead) {
				if i == perHead/2 {
					h.splitAtRemovals(&removalRun{counts: new(removalCounts)}, nil)
				}
				a := arrival{startOf(i), uint32(len(want))}
				h.add(7, a.start, a.node, &d, false)
				want = append(want, a)
				buckets[[3]int64{ordinal, 2 * i / perHead, a.start}] = true
			}

			// These deltas are newer than the snapshot.
			h.add(7, want[len(want)-1].start, 0, &d, false)
			h.add(7, -perHead, 0, &d, false)
			views = h.addBucketViews(views, 7, perHead)
		}

		var got []arrival
		for _, v := range views {
			for _, d := range v.deltas {
				got = append(got, arrival{v.start, d.nodeNumber})
			}
		}
		slices.SortStableFunc(want, func(a, b arrival) int { return cmp.Compare(a.start, b.start) })
		if !slices.Equal(got, want) || len(views) != len(buckets) {
			t.Errorf("%s: %d views have %v, want %d with %v", name, len(views), got, len(buckets), want)
		}
	}
}
