package client

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestFilterProducers_KeepsAllWithoutACompleteResult(t *testing.T) {
	for _, matches := range []*dmtv1.ProducerMatches{nil, {Total: 1000}} {
		m := &scriptedMember{matches: matches}
		if got, err := clienthook.Of(m.connect(t)).FilterProducers(t.Context(), make([][16]byte, 100)); err != nil || len(got) != 100 {
			t.Errorf("FilterProducers with %v = %d IDs, %v, want all 100", matches, len(got), err)
		}
	}
}
