package load

import (
	"encoding/hex"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Clusters store these IDs, so they must not change.
func TestContentID_IsPinned(t *testing.T) {
	idOf := func(metric string, count uint64) contentID {
		var names rowNames
		hash := newContentHash(&names, "m")
		hash.add(new(names.convert(&datafile.Row{Unix: 1795428000, Node: "a", Value: sketch.Int(7), Metric: metric, Count: count})))
		return hash.id()
	}
	plain := idOf("", 0)
	if got := idOf("", 1); got != plain {
		t.Errorf("ID with the count 1 = %x, want %x", got, plain)
	}
	for want, got := range map[string][16]byte{
		"be0cf5467f170fa26109ae4b2011b49d": plain,
		"4113aaa6537f32a215bf5d1833ffdc06": idOf("", 3),
		"d68cc2b060b0f273b14d25987b9aecfa": idOf(`m{k="v"}`, 0),
		"81949115cdfe75eb427a4a6b19fd4763": deriveID("rest", plain),
		"721d32e94bc4f521fb045efc3d484a30": deriveID("cut", plain),
		"8b1fca6d079cd48f72f0f5d676777358": deriveID("cut rest", plain),
		"05ab33be2a8051b356879a3c744c5fba": deriveID("done", plain),
		"e8d74829a012f3142d8d1891b80a2295": deriveID("block", plain),
		"69f1dd810abbcc9e852179802c0a01fb": deriveID("rejected", plain),
		"b0bdc4fbf518ff80a6d893f504fa4630": deriveID("reloaded", plain),
	} {
		if hex.EncodeToString(got[:]) != want {
			t.Errorf("ID %x, want %s", got, want)
		}
	}
}

func TestRowSet_EqualsItsRuns(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		var set rowSet
		var numbers []int
		for n := 1 + random.IntN(200); n <= 400; n += 1 + random.IntN(3)/2*random.IntN(100) {
			set.add(n)
			numbers = append(numbers, n)
		}

		limit := random.IntN(500)
		copied := rowSetOfRuns(set.start, set.runs(), limit)
		for n := range 500 {
			if want := slices.Contains(numbers, n); set.has(n) != want || copied.has(n) != (want && n <= limit) {
				t.Fatalf("has(%d) = %v, and %v after the runs up to %d, for the set %v", n, set.has(n), copied.has(n), limit, numbers)
			}
		}
	}
}
