package server_test

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

func hashedIDs(n int) (ids [][16]byte) {
	for i := range n {
		sum := sha256.Sum256(fmt.Append(nil, i))
		ids = append(ids, [16]byte(sum[:]))
	}
	return ids
}

func TestFilterProducers_KeepsExactlyTheKnownOnes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		tracker := dial(t, c.Addr(0)).tracker()
		ids := hashedIDs(9000)

		registered := 0
		for _, total := range []int{50, 5000} {
			for chunk := range slices.Chunk(ids[registered:total], api.MaxBatchesPerRequest) {
				req := ingestRequest()
				for _, id := range chunk {
					b := batchOf(1, 1)
					b.Producer = id[:]
					req.Batches = append(req.Batches, b)
				}
				if _, err := tracker.Ingest(t.Context(), req); err != nil {
					t.Fatal(err)
				}
			}
			registered = total

			got, err := clienthook.Of(c.Client()).FilterProducers(t.Context(), ids[total-40:total+4000])
			if err != nil || !slices.Equal(got, ids[total-40:total]) {
				t.Errorf("FilterProducers among %d = %d IDs, %v, want the 40 known ones", total, len(got), err)
			}
		}
	})
}
