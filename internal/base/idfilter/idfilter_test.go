package idfilter

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math"
	"testing"
)

func hashedIDs(n int) (ids [][16]byte) {
	for i := range n {
		sum := sha256.Sum256(fmt.Append(nil, i))
		ids = append(ids, [16]byte(sum[:]))
	}
	return ids
}

func TestFilter_PassesItsIDsAndFewOthers(t *testing.T) {
	ids := hashedIDs(65_000)
	for _, n := range []int{48, 500, 4096} {
		f := New(ids[:n], uint64(len(ids)))
		others := 0
		for i, id := range ids {
			if passes := f.Passes(id); i < n && !passes {
				t.Fatalf("a filter of %d IDs lacks ID %d", n, i)
			} else if i >= n && passes {
				others++
			}
		}
		if others > 2*FalseMatches || len(f.Bits) > 2*n {
			t.Errorf("a filter of %d IDs has %d bytes and passes %d others, want at most %d and %d", n, len(f.Bits), others, 2*n, 2*FalseMatches)
		}
	}
}

func TestFilter_BitsArePinned(t *testing.T) {
	const want = "3194b52cd1989432e6f2"
	if got := hex.EncodeToString(New(hashedIDs(4), 1e6).Bits); got != want {
		t.Errorf("bits = %s, want %s", got, want)
	}
}

func TestFilter_ToleratesAnyNumberOfHashes(t *testing.T) {
	ids := hashedIDs(1)
	for _, bits := range [][]byte{nil, New(ids, math.MaxUint64).Bits} {
		if !(Filter{Bits: bits, Hashes: math.MaxUint32}).Passes(ids[0]) {
			t.Errorf("Passes = false with the bits %x, want true", bits)
		}
	}
}
