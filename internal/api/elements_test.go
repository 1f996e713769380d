package api

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestElements_CountsNestedLists(t *testing.T) {
	batch := &dmtv1.Batch{Entries: []*dmtv1.Entry{{}, {}, {}}}
	m := &dmtv1.PeerIngestRequest{Requests: []*dmtv1.IngestRequest{{Batches: []*dmtv1.Batch{batch, batch}}}}
	if got := Elements(m.ProtoReflect()); got != 1+2+6 {
		t.Errorf("Elements = %d, want 9", got)
	}
}
