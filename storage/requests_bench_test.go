package storage

import "testing"

// The worst case: a full ring that does not contain the request.
func BenchmarkPlaceRequest_FullRing(b *testing.B) {
	table, clockMs := make(producers), int64(1e12)
	for id := uint64(0); ; id++ {
		p := table.findIdempotencyKeySlot(RequestName{ID: id}, clockMs, clockMs)
		if p.Status != Applied {
			break
		}
		table.applyAll(p.Settle, clockMs)
	}
	for b.Loop() {
		if p := table.findIdempotencyKeySlot(RequestName{ID: 1 << 47}, clockMs, clockMs); p.Status != SeqWindow {
			b.Fatal(p.Status)
		}
	}
}
