package rows

import (
	"bytes"
	"slices"
	"testing"
)

func TestCorrectFlippedBit_RestoresAnyOneBitButNotTwo(t *testing.T) {
	want := slices.Concat([]byte("key"), AppendChecksum("table", []byte("key"), []byte("some payload")))
	for first := range 8 * len(want) {
		bad := bytes.Clone(want)
		bad[first/8] ^= 1 << (first % 8)
		if got := slices.Concat(correctFlippedBit("table", bad[:3], bad[3:])); !bytes.Equal(got, want) {
			t.Errorf("bit %d: corrected to %x, want %x", first, got, want)
		}
		for second := range first {
			worse := bytes.Clone(bad)
			worse[second/8] ^= 1 << (second % 8)
			if got := slices.Concat(correctFlippedBit("table", worse[:3], worse[3:])); !bytes.Equal(got, worse) {
				t.Errorf("bits %d and %d: corrected to %x, want no change", first, second, got)
			}
		}
	}
}
