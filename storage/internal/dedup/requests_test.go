package dedup

import (
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// applyAll applies batches to a deduplication table as an entry does, and returns the last outcome.
func (t *Table) applyAll(batches []Batch, clockMs int64) (last Status) {
	for _, b := range batches {
		last, _ = t.Classify(b, clockMs, clockMs-SeenHorizon.Milliseconds())
		if last == Applied {
			t.Record(b, clockMs, clockMs)
		}
	}
	return last
}

// Each request has up to four concurrent attempts, and proposals from a stale state are applied
// late and in any order. All requests share one ring, which fills and empties many times.
func TestPlaceRequest_IngestsOnceDespiteLateProposals(t *testing.T) {
	seed := testenv.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	const (
		requests = 12_000
		every    = 3 // ticks between new requests; the ring applies one proposal per tick
		tickMs   = 1000
		lateMost = 60 // maximum delay in ticks, for one proposal in 50
	)
	type proposal struct {
		id    uint64
		place []Batch
	}
	table := NewTable()
	counted := make([]int, requests)
	late := make(map[int][]proposal) // keyed by the tick at which the proposal is applied
	clockMs := int64(1e12)
	full := 0
	try := func(tick int, id uint64) {
		switch status, batches := table.PlaceRequest(Request{ID: id}, clockMs, clockMs); status {
		case Applied:
			at := tick + 1
			if r.IntN(50) == 0 {
				at += r.IntN(lateMost)
			}
			late[at] = append(late[at], proposal{id, batches})
		case SeqWindow:
			full++
			late[tick+1] = append(late[tick+1], proposal{id: id})
		case Duplicate:
			if counted[id] != 1 {
				t.Fatalf("seed %d: request %d is a duplicate, and was counted %d times", seed, id, counted[id])
			}
		default:
			t.Fatalf("seed %d: request %d: %v", seed, id, status)
		}
	}
	for tick := 0; tick < requests*every || len(late) > 0; tick++ {
		clockMs += tickMs
		if tick%every == 0 && tick < requests*every {
			for range 1 + r.IntN(4) {
				try(tick, uint64(tick/every))
			}
		}
		now := late[tick]
		delete(late, tick)
		for _, p := range now {
			if p.place != nil && table.applyAll(p.place, clockMs) == Applied {
				counted[p.id]++
			} else {
				try(tick, p.id)
			}
		}
	}
	for id, n := range counted {
		if n != 1 {
			t.Fatalf("seed %d: request %d was counted %d times, want once", seed, id, n)
		}
	}
	emptied := uint64(0)
	for _, p := range table.producers {
		emptied += p.lastContiguousSeq / WindowSize
	}
	if emptied < 3*producersPerRing || len(table.producers) > producersPerRing {
		t.Errorf("seed %d: emptied producers %d times, %d producers, %d times full: the test does not go round the ring",
			seed, emptied, len(table.producers), full)
	}
}

func TestPlaceRequest_RejectsRatherThanExpiringEarly(t *testing.T) {
	table, clockMs := NewTable(), int64(1e12)
	id := uint64(0)
	fill := func(want int) {
		t.Helper()
		for n := 0; ; n++ {
			status, batches := table.PlaceRequest(Request{ID: id}, clockMs, clockMs)
			if status != Applied {
				if n != want || status != SeqWindow {
					t.Errorf("%d more requests, then %v; want %d", n, status, want)
				}
				return
			}
			if got := table.applyAll(batches, clockMs); got != Applied {
				t.Fatalf("request %d = %v", id, got)
			}
			id++
		}
	}
	f := func(id uint64, content uint16, want Status) {
		t.Helper()
		if got, _ := table.PlaceRequest(Request{ID: id, Content: content}, clockMs, clockMs); got != want {
			t.Errorf("request %d = %v, want %v", id, got, want)
		}
	}
	fill((producersPerRing - 1) * slotsPerProducer)
	f(0, 0, Duplicate)
	f(0, 1, Conflict)
	clockMs += RequestMemory.Milliseconds() - 1
	fill(0)
	f(0, 0, Duplicate)
	clockMs++
	f(0, 0, Duplicate) // the key is remembered until its slot is needed
	if status, batches := table.PlaceRequest(Request{ID: id}, clockMs, clockMs); status != Applied || len(batches) != 2 {
		t.Errorf("a request after %v = %+v", RequestMemory, batches)
	}
}

// The worst case: a full ring that does not contain the request.
func BenchmarkPlaceRequest_FullRing(b *testing.B) {
	table, clockMs := NewTable(), int64(1e12)
	for id := uint64(0); ; id++ {
		status, batches := table.PlaceRequest(Request{ID: id}, clockMs, clockMs)
		if status != Applied {
			break
		}
		table.applyAll(batches, clockMs)
	}
	for b.Loop() {
		if status, _ := table.PlaceRequest(Request{ID: 1 << 47}, clockMs, clockMs); status != SeqWindow {
			b.Fatal(status)
		}
	}
}
