package client

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// captureLoad returns the batches of a load in the order of their sequence numbers.
func captureLoad(t *testing.T, chunkValues int, add func(*testing.T, *Load) error) (batches []*dmtv1.Batch) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		bySeq := make(map[uint64]*dmtv1.Batch)
		l, _ := startLoad(t, LoadOptions{}, func(b *dmtv1.Batch) error {
			mu.Lock()
			defer mu.Unlock()
			bySeq[b.GetSeq()] = b
			return nil
		})
		clienthook.PinLoad(l, l.clusterClockMs, chunkValues, false)

		if err := add(t, l); err != nil {
			t.Fatal(err)
		}
		if err := l.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, seq := range slices.Sorted(maps.Keys(bySeq)) {
			batches = append(batches, bySeq[seq])
		}
	})
	return batches
}

// addMixedInput adds integers, floats and sketches of all precisions, often to the same bucket.
func addMixedInput(t *testing.T, l *Load) (err error) {
	r := rand.New(rand.NewPCG(1, 2))
	for i := 0; i < 150_000 && err == nil; i++ {
		metric, node := []string{"m", `m{b="1",a="2"}`}[r.IntN(2)], fmt.Sprint("n", r.IntN(1+i/30))
		at := time.Unix(946_684_800-3600+int64(i/4000), 0)

		switch kind := r.IntN(100); {
		case kind == 0:
			s := sketch.New(sketch.MinPrecision + r.IntN(4))
			for range r.IntN(300) + 1 {
				s.AddInt(r.Int64N(1<<r.IntN(60)) - 5)
			}
			err = l.AddSketch(t.Context(), metric, node, at, time.Duration(r.IntN(2))*time.Minute, s)
		case kind < 50:
			err = l.AddInt(t.Context(), metric, node, at, r.Int64N(1<<r.IntN(60))-5)
		default:
			err = l.Add(t.Context(), metric, node, at, float64(r.Int64N(1<<r.IntN(50)))/1024)
		}
	}
	return err
}

// A resumed load skips batches by their numbers, so a change of these hashes makes it repeat or lose values.
func TestLoad_BatchesNeverChange(t *testing.T) {
	for chunkValues, want := range map[int]string{
		20_000:  "0b69b2b5864d2961", // as in 0.11.0
		1 << 17: "bb8046f257f60ae0",
	} {
		hash := sha256.New()
		for _, b := range captureLoad(t, chunkValues, addMixedInput) {
			for _, e := range b.GetEntries() {
				fmt.Fprintf(hash, "%d %s %s %d %d %d\n", b.GetSeq(), e.GetMetric(), e.GetNode(), e.GetStart(), e.GetWidthS(), e.GetSketch())
			}
		}
		if got := fmt.Sprintf("%x", hash.Sum(nil)[:8]); got != want {
			t.Errorf("hash of the batches with chunks of %d values = %s, want %s", chunkValues, got, want)
		}
	}
}

func TestLoad_ChunkEndsWithItsBucket(t *testing.T) {
	const nodes, seconds = 3000, 30
	addRows := func(t *testing.T, l *Load) (err error) {
		for i := 0; i < nodes*seconds && err == nil; i++ {
			err = l.AddInt(t.Context(), "m", fmt.Sprint(i%nodes), time.Unix(946_684_800+int64(i/nodes), 0), 1)
		}
		return err
	}

	for maxValues, want := range map[int][]int{
		20_000:  {3000, 6000, 3000, 3000, 3000},
		25_000:  {3000, 6000, 6000, 3000},
		1 << 17: {3000, 3000, 3000},
	} {
		got := lists.Map(captureLoad(t, maxValues, addRows), func(b *dmtv1.Batch) int { return len(b.GetEntries()) })
		if !slices.Equal(got, want) {
			t.Errorf("sketches in the batches of at most %d values = %v, want %v", maxValues, got, want)
		}
	}
}

// A sketch may take thousands of times the memory of a value.
func TestLoad_SketchesDoNotExtendAChunk(t *testing.T) {
	batches := captureLoad(t, 1<<17, func(t *testing.T, l *Load) (err error) {
		var s sketch.Sketch
		s.AddInt(1)
		for i := 0; i < 2500 && err == nil; i++ {
			err = l.AddSketch(t.Context(), "m", fmt.Sprint(i), time.Unix(946_684_800, 0), 0, &s)
		}
		return err
	})

	got := lists.Map(batches, func(b *dmtv1.Batch) int { return len(b.GetEntries()) })
	if want := []int{1000, 1000, 500}; !slices.Equal(got, want) {
		t.Errorf("sketches in the batches = %v, want %v", got, want)
	}
}
