package testenv

import (
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Seed logs and returns the seed for a randomised test: DMT_TEST_SEED if it is set, as in
// .ci/run, and a random one otherwise.
func Seed(t testing.TB) uint64 {
	t.Helper()
	seed := rand.Uint64()
	if text := os.Getenv("DMT_TEST_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("DMT_TEST_SEED: %v", err)
		}
	}
	t.Logf("DMT_TEST_SEED=%d", seed)
	return seed
}
