package load

import (
	"encoding/hex"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Clusters store these IDs, so they must not change.
func TestLoad_IDsArePinned(t *testing.T) {
	sumOf := func(metric string) [16]byte {
		sum := newContentHash("m")
		sum.add(datafile.Row{Unix: 1795428000, Node: "a", Value: sketch.Int(7), Metric: metric})
		return sum.id()
	}
	plain := sumOf("")
	withCount := func(n uint64) [16]byte {
		sum := newContentHash("m")
		sum.add(datafile.Row{Unix: 1795428000, Node: "a", Value: sketch.Int(7), Count: n})
		return sum.id()
	}
	if got := withCount(1); got != plain {
		t.Errorf("ID with the count 1 = %x, want %x", got, plain)
	}
	for want, got := range map[string][16]byte{
		"be0cf5467f170fa26109ae4b2011b49d": plain,
		"4113aaa6537f32a215bf5d1833ffdc06": withCount(3),
		"d68cc2b060b0f273b14d25987b9aecfa": sumOf(`m{k="v"}`),
		"81949115cdfe75eb427a4a6b19fd4763": deriveProducerID(restID, plain),
		"721d32e94bc4f521fb045efc3d484a30": deriveProducerID(cutID, plain),
		"8b1fca6d079cd48f72f0f5d676777358": deriveProducerID(cutRestID, plain),
		"05ab33be2a8051b356879a3c744c5fba": deriveProducerID(doneID, plain),
		"e8d74829a012f3142d8d1891b80a2295": deriveProducerID(blockID, plain),
		"1719ae178360b48e6952b85ce4a9b870": deriveProducerID(trackedID, plain),
		"69f1dd810abbcc9e852179802c0a01fb": deriveProducerID(rejectedID, plain),
		"2b069312f14375d37e2b07dbe972c6e5": deriveCountBitID(5, plain),
		"5d71e5138115aa95d6782beca2d98991": deriveProducerID(countedID, plain),
		"b0bdc4fbf518ff80a6d893f504fa4630": deriveProducerID(reloadedID, plain),
	} {
		if hex.EncodeToString(got[:]) != want {
			t.Errorf("ID %x, want %s", got, want)
		}
	}
	if blockRows != 800 {
		t.Errorf("blockRows = %d, want 800", blockRows)
	}
}
