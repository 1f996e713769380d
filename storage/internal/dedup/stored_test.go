package dedup

import (
	"bytes"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func TestStored_FollowsTheLiveTable(t *testing.T) {
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	tx, err := db.Begin(true)
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	w, live, stored := rows.NewWriter(tx, nil), NewTable(), NewStored(NewTable())
	read := func(key []byte) ([]byte, error) { return w.Get(rows.TableProducers, key) }
	for round := range 3 {
		// The earlier producers expire, and the clock is rewound. The new ones reuse their rows.
		changes := []Change{live.DropExpired(producerTTL.Milliseconds())}
		changes = append(changes, live.Record(Batch{Producer: idempotencyProducerID(0, round), Seq: 2}, 0, 0))
		for n := range byte(40) {
			changes = append(changes, live.Record(Batch{Producer: ProducerID{byte(round), n}, Seq: 1}, 0, 0))
		}
		stored.Replay(changes, 0)
		stored.Write(w)
		if stored, err = Load(read, func(_ string, err error) error { return err }); err != nil {
			t.Fatal(err)
		}
		loaded := stored.CloneTable()
		if got, want := loaded.Append(nil, 0), live.Append(nil, 0); !bytes.Equal(got, want) {
			t.Errorf("round %d: loaded %x, want %x", round, got, want)
		}
		if live.ClientCount() != 40 || loaded.ClientCount() != 40 || stored.RowCount() != 3 {
			t.Errorf("round %d: %d clients, %d loaded from %d rows, want 40 in 3",
				round, live.ClientCount(), loaded.ClientCount(), stored.RowCount())
		}
	}
}
