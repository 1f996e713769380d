package sketch

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestRiceTable_AgreesWithTheReference(t *testing.T) {
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	var tmp scratchBuffers
	for range 2000 {
		var bins []bin
		var index int32
		for range 1 + random.IntN(4) {
			maxGap, maxCount := int32(1)<<max(0, random.IntN(12)-4), uint64(1)<<random.IntN(9)
			for range 1 + random.IntN(40) {
				index += 1 + random.Int32N(maxGap)
				bins = append(bins, bin{index, 1 + random.Uint64N(maxCount)})
			}
		}

		// The span, the count or the input may end too early, or a bit may flip.
		count, span := totalCount(bins), uint32(index)
		fault := random.IntN(6)
		switch fault {
		case 0:
			span = random.Uint32N(span)
		case 1:
			count = 1 + random.Uint64N(count)
		}
		b := appendRice(nil, bins, count, 0, span)
		switch fault {
		case 2:
			b = b[:random.IntN(len(b))]
		case 3:
			b[random.IntN(len(b))] ^= 1 << random.IntN(8)
		}

		reference := referenceBitsOf(b)
		want, wantOK := reference.readBins(count, 0, span)
		wantOK = wantOK && reference.readBits(uint(-reference.readPos&7)) == 0
		wantOK = wantOK && bytes.HasPrefix(b, appendRice(nil, want, count, 0, span)) // the reference accepts needless escapes
		for _, forMerge := range []bool{false, true} {
			p := decodedSignBins{valueCount: count + 2, encodedIndexSpan: span}
			_, ok := p.readRice(&tmp, b, forMerge)

			got := p.bins
			if forMerge {
				small := make([]bin, len(p.smallCounts)+1)
				got = sortBins(append(small[:listBins(small, p.smallCounts, int32(p.firstSmallCountIndex))], got...))
			}
			if ok != wantOK || ok && !slices.Equal(got, want) {
				t.Fatalf("readRice(%x, %d, %d, %v) = %v, %v, want %v, %v", b, count, span, forMerge, got, ok, want, wantOK)
			}
		}
	}
}
