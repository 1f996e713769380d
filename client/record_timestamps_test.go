package client

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Timestamped values land in the right bucket, in any order of arrival and however often the
// buckets are spilled.
func TestHandle_TimestampedValuesAreExactInAnyOrder(t *testing.T) {
	orders := map[string]func(*rand.Rand, int) int64{
		"one bucket":   func(*rand.Rand, int) int64 { return 0 },
		"in order":     func(_ *rand.Rand, i int) int64 { return int64(i / 20) },
		"nearly":       func(r *rand.Rand, i int) int64 { return int64(i/20) + r.Int64N(40) },
		"scattered":    func(r *rand.Rand, _ int) int64 { return r.Int64N(100_000) },
		"by the hour":  func(r *rand.Rand, _ int) int64 { return r.Int64N(600) * 3600 },
		"before 1970":  func(r *rand.Rand, _ int) int64 { return -3_000_000_000 + r.Int64N(2000) },
		"a value each": func(_ *rand.Rand, i int) int64 { return int64(i) * bucketSeconds },
	}
	for name, order := range orders {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(7, 7))
			c, _, _ := newTestClient(t, Options{})
			c.sender.cancel() // stop background sending, so that all deltas stay queued
			h := c.Recorder("n", RecorderOptions{}).Metric("m")
			want, got := make(map[int64]*sketch.Sketch), make(map[int64]*sketch.Sketch)
			for i := range 20_000 {
				at := 1_790_000_000 + order(r, i)
				start := window.Width(bucketSeconds).Floor(at)
				if want[start] == nil {
					want[start] = new(sketch.Sketch)
				}
				v := int64(r.ExpFloat64() * 1000)
				switch i % 4 {
				case 0:
					h.AddIntNAt(time.Unix(at, 0), v, 3)
					want[start].AddIntN(v, 3)
				case 1:
					if err := h.AddAt(time.Unix(at, 0), float64(v)/8); err != nil {
						t.Fatal(err)
					}
					_ = want[start].Add(float64(v) / 8)
				default:
					h.AddIntAt(time.Unix(at, 0), v)
					want[start].AddInt(v)
				}
			}
			out := newDeltaList(&h.recorder.sourceState)
			h.drainTimestamped(out.addSketch)
			for _, d := range append(h.recorder.deltasAwaitingFlush, append(c.sender.queue.readyDeltas, out.deltas...)...) {
				var s sketch.Sketch
				if err := s.UnmarshalBinary(d.encodedSketch); err != nil {
					t.Fatal(err)
				}
				if got[d.bucketStart] == nil {
					got[d.bucketStart] = new(sketch.Sketch)
				}
				got[d.bucketStart].Merge(&s)
			}
			if len(got) != len(want) {
				t.Fatalf("%d buckets, want %d", len(got), len(want))
			}
			for start, s := range want {
				a, _ := s.MarshalBinary()
				if b, _ := got[start].MarshalBinary(); !bytes.Equal(a, b) {
					t.Fatalf("bucket %d holds %s, want %s", start, describe(got[start]), describe(s))
				}
			}
			if n := c.sender.timestampedBucketCount.Load(); n != 0 {
				t.Errorf("%d buckets are open after all were drained", n)
			}
		})
	}
}

func describe(s *sketch.Sketch) string {
	return fmt.Sprintf("%d values from %v to %v", s.Count(), s.Min(), s.Max())
}
