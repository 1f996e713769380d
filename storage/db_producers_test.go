package storage

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestPlaceRequest_IsDurableAndNotCountedAsProducer(t *testing.T) {
	db := newDB(t)
	name := NameRequest(1<<60+7, 9)
	p := db.PlaceRequest(name)
	b := p.Settle[0]
	b.Deltas = []Delta{newDelta("m", "n", 0, 1)}
	mustApply(t, db, &Entry{Index: 2, Term: 1, ClockMs: 2000, Kind: KindBatches, Batches: []Batch{b}})
	f := func(db *DB) {
		t.Helper()
		if got := db.PlaceRequest(name).Status; got != Duplicate {
			t.Errorf("the request again = %v, want %v", got, Duplicate)
		}
		if n := db.Census().Producers; n != 0 {
			t.Errorf("%d producers are counted, want 0", n)
		}
	}
	f(db)
	mustFlush(t, db)
	path := db.path
	if err := db.Kill(); err != nil {
		t.Fatal(err)
	}
	again := mustOpen(t, path, manualFlush(t))
	f(again)
}

// Books must agree with Apply for random batches: repeated, reordered, beyond the window, and from
// expired producers.
func TestBooks_AgreeWithApply(t *testing.T) {
	seed := testenv.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	db := newDB(t)
	clock := int64(100 * 24 * 3600_000)
	var books *Books
	var early []Batch // batches applied before the replay starts
	seen := map[Status]int{}
	for index := uint64(2); index < 3000; index++ {
		clock += r.Int64N(20 * 60_000)
		e := batches(index, clock)
		for range r.IntN(4) {
			p := r.IntN(5)
			known, _ := db.ProducersOf([]ProducerID{producerID(p)})
			seq := max(1, int(known[producerID(p)].Low)+3-r.IntN(12))
			if r.IntN(50) == 0 {
				seq += 70
			}
			seenMs := clock - r.Int64N(60_000)
			if r.IntN(50) == 0 {
				seenMs -= SeenHorizon.Milliseconds()
			}
			e.Batches = append(e.Batches, batch(p, uint64(seq), seenMs, newDelta("m", "a", 0, int64(r.IntN(20)/19))))
		}
		if index%500 == 0 {
			e = &Entry{Index: index, Term: 1, ClockMs: clock + 3*24*3600_000, Kind: KindAcceptClock}
		}
		outcomes := mustApply(t, db, e)
		if index < 1000 {
			for i, o := range outcomes {
				if o.Status == Applied {
					early = append(early, e.Batches[i])
				}
			}
			continue
		}
		if books == nil {
			books = db.Books()
			for i := range early {
				if !books.Has(&early[i]) && db.KnowsProducer(early[i].Producer) {
					t.Fatalf("seed %d: batch %d of %v is not in the replayed table", seed, early[i].Seq, early[i].Producer)
				}
			}
			continue
		}
		for i, status := range books.Follow(e) {
			seen[status]++
			if status != outcomes[i].Status {
				t.Fatalf("seed %d: entry %d, batch %d: Books.Follow = %v, Apply = %v", seed, index, i, status, outcomes[i].Status)
			}
		}
	}
	want, got := map[ProducerID]ProducerState{}, map[ProducerID]ProducerState{}
	db.Books().Producers(func(id ProducerID, p ProducerState) { want[id] = p })
	books.Producers(func(id ProducerID, p ProducerState) { got[id] = p })
	if !reflect.DeepEqual(got, want) || len(want) == 0 {
		t.Errorf("seed %d: producers %v, want %v", seed, got, want)
	}
	for _, status := range []Status{Applied, Duplicate, Conflict, SeqWindow, TooOldToDeduplicate} {
		if seen[status] == 0 {
			t.Errorf("seed %d: no batch was %v", seed, status)
		}
	}
}
