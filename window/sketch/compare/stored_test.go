//go:build unix

package compare

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/DataDog/sketches-go/ddsketch"
	"github.com/DataDog/sketches-go/ddsketch/mapping"
	"github.com/DataDog/sketches-go/ddsketch/store"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// BenchmarkMergeStored compares the CPU time of decoding and merging one stored sketch with that of DDSketch, whose
// bins are equally wide. The sizes are those of the buckets of a node with one value a second.
func BenchmarkMergeStored(b *testing.B) {
	equalBins, err := mapping.NewLogarithmicMapping(0.0027)
	if err != nil {
		b.Fatal(err)
	}
	newPeer := func() *ddsketch.DDSketch {
		return ddsketch.NewDDSketch(equalBins, store.NewDenseStore(), store.NewDenseStore())
	}

	for _, values := range []int{10, 60, 600, 3600, 86400} {
		b.Run(fmt.Sprint("values=", values), func(b *testing.B) {
			random := rand.New(rand.NewPCG(1, 2))
			var own, peers [256][]byte
			for i := range own {
				s, peer := sketch.New(sketch.DefaultPrecision), newPeer()
				for range values {
					v := math.Round(1000*math.Exp(3+random.NormFloat64())) / 1000
					_, _ = s.Add(v), peer.Add(v) // it is finite
				}
				encoded, _ := s.MarshalBinary()
				own[i], _ = sketch.AppendCompact(nil, encoded) // a failure would fail the merge
				peer.Encode(&peers[i], true)
			}

			timeOf := func(all [][]byte, merge func([]byte) error) time.Duration {
				began := processCPUTime(b)
				for range 1 + 1000/values {
					for _, encoded := range all {
						if err := merge(encoded); err != nil {
							b.Fatal(err)
						}
					}
				}
				return (processCPUTime(b) - began) / time.Duration((1+1000/values)*len(all))
			}

			sum, peerSum := sketch.NewAccumulator(sketch.DefaultPrecision), newPeer()
			var ownTime, peerTime time.Duration
			for b.Loop() {
				ownTime += timeOf(own[:], sum.MergeCompact)
				peerTime += timeOf(peers[:], peerSum.DecodeAndMergeWith)
			}
			b.ReportMetric(float64(ownTime)/float64(b.N), "ns/op")
			b.ReportMetric(float64(ownTime)/float64(peerTime), "x-ddsketch")
		})
	}
}
