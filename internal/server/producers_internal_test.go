package server

import (
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestProducerMatcher_BoundsResponsesAndScans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 1_000_000
		scan := func(fn func(storage.ProducerID) bool) int {
			for range total {
				if !fn(storage.ProducerID{}) {
					break
				}
			}
			return total
		}

		var m producerMatcher
		if got := m.match(&dmtv1.ProducerFilter{}, scan); got.GetComplete() || got.GetTotal() != total {
			t.Errorf("an empty filter yields %d fingerprints of %d, want only the total", len(got.GetFingerprints()), got.GetTotal())
		}

		none := &dmtv1.ProducerFilter{Bits: []byte{0}, Hashes: 1}
		for i := range 6 {
			if got := m.match(none, scan); got.GetComplete() != (i < 5) {
				t.Errorf("scan %d = %v, want five results and then none", i, got)
			}
		}
		time.Sleep(time.Second)
		if m.match(none, scan) == nil {
			t.Error("match = nil after a pause, want a result")
		}
	})
}
