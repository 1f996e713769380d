package intake

import (
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestSampleWeigher_WeightsMatchTheSampleRate(t *testing.T) {
	const least = 1e-6
	seed := testenv.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	for range 200 {
		rate := least + (1-least)*random.Float64()
		if random.IntN(2) == 0 {
			rate = max(least, rate/1e4)
		}
		var c SampleWeigher
		var sum uint64
		n := 1 + random.IntN(500)
		for range n {
			w := c.Weight(rate)
			if w < 1 {
				t.Fatalf("seed %d: weight 0 at rate %v", seed, rate)
			}
			sum += w
		}
		if exact := float64(n) / rate; float64(sum) < exact-0.51 || float64(sum) > exact+0.51 {
			t.Errorf("seed %d: %d values at rate %v weigh %d, want %.2f to within a half", seed, n, rate, sum, exact)
		}
	}
	var c SampleWeigher
	if w := c.Weight(1); w != 1 {
		t.Errorf("weight %d without sampling", w)
	}
}
