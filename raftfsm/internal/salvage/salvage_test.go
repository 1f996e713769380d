package salvage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage"
)

// salvageSeeds is the number of seeds in a full run of TestSalvage_CountsEveryBatchOnce. Ten seeds
// have an even chance of detecting a salvage that does not claim derived producer IDs.
const salvageSeeds = 10

// TestSalvage_CountsEveryBatchOnce forks a cluster. Clients write to the first fork and then
// continue with the second. Meanwhile the first is salvaged repeatedly, with kills and lost
// responses. Every batch has its own node, which must end up with one value. Only batches truncated
// from the log may be missing, and the salvage must report their number.
func TestSalvage_CountsEveryBatchOnce(t *testing.T) {
	t.Parallel()
	first, seeds := testenv.Seed(t), uint64(testenv.Rounds(3, salvageSeeds))
	if testing.Short() {
		seeds = 2
	}
	for seed := first; seed < first+seeds; seed++ {
		w := newSalvageWorld(t, seed)
		w.run(t)
		if t.Failed() {
			t.Fatalf("seed %d", seed)
		}
	}
}

// With this seed, the stopped member has processed a sequence number above a gap, its log entry is
// truncated, and the client has resent the batch under its derived producer ID.
func TestSalvage_ResentBatchAboveAGapIsNotReportedLost(t *testing.T) {
	t.Parallel()
	newSalvageWorld(t, 5124040615157344441).run(t)
}

// Requests with an idempotency key take the next free sequence number. A cluster that has lost such
// requests reuses their numbers, which must not be mistaken for having ingested them.
func TestSalvage_RequestsWithReusedNumbers(t *testing.T) {
	t.Parallel()
	w := newSalvageWorld(t, 1)
	w.quiet = true
	add := func(h *clusterFork, id uint64) {
		t.Helper()
		p := h.db.PlaceRequest(storage.RequestName{ID: id})
		if p.Status != storage.Applied {
			t.Fatalf("request %d is %v", id, p.Status)
		}
		b := p.Settle[0]
		b.Deltas = oneValue(fmt.Sprint("r", id))
		h.apply(t, storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{b}})
	}
	for id := range uint64(20) {
		if id < 5 || id >= 15 {
			add(&w.now, id)
		}
		if id < 15 {
			add(&w.old, id)
		}
	}
	w.old.sync(t)
	if err := errors.Join(w.old.db.Kill(), w.old.logs.Close()); err != nil {
		t.Fatal(err)
	}
	w.old.db = nil
	for range 2 {
		if left := w.salvage(); left.Merged != 0 {
			t.Errorf("%d batches are only merged, want none", left.Merged)
		}
	}
	got := countsByNode(t, w.now.db)
	for id := range 20 {
		if n := got[fmt.Sprint("r", id)]; n != 1 {
			t.Errorf("request %d is counted %d times, want once", id, n)
		}
	}
	if left := w.salvage(); left.Missing != 0 {
		t.Errorf("%d batches are missing after a salvage, want none", left.Missing)
	}
}

// TestSalvage_ReadsCorruptDirectory corrupts a directory with thirty batches, half of them in
// raft.db and half in a journal.
func TestSalvage_ReadsCorruptDirectory(t *testing.T) {
	t.Parallel()
	f := func(desc string, damage func(group string) error, want int, said string) {
		t.Helper()
		w := newSalvageWorld(t, 1)
		group := filepath.Join(w.dir, "group-0")
		w.forked = true
		for i := range 30 {
			b := storage.Batch{Producer: storage.ProducerID{1}, Seq: uint64(i + 1), SeenMs: 1 << 50, Deltas: oneValue(fmt.Sprint("b", i))}
			w.old.apply(t, storage.Entry{Kind: storage.KindBatches, Batches: []storage.Batch{b}})
			w.old.sync(t)
			if i == 14 { // reopening drains the journal into raft.db
				if err := w.old.logs.Close(); err != nil {
					t.Fatal(err)
				}
				w.old.logs = testLog(t, group)
			}
		}
		if err := errors.Join(w.old.db.Flush(t.Context()), w.old.db.Kill(), w.old.logs.Abandon()); err != nil {
			t.Fatal(err)
		}
		w.old.db, w.quiet = nil, true
		if err := damage(group); err != nil {
			t.Fatal(err)
		}
		s, err := Open(t.Context(), w.dir, nil)
		if err != nil {
			t.Errorf("%s: %v", desc, err)
			return
		}
		defer s.Close()
		if err := s.Compare(t.Context(), w); err != nil {
			t.Errorf("%s: Compare: %v", desc, err)
		}
		if got := fmt.Sprint(s.Unreadable); s.Missing != want || !strings.Contains(got, said) || (said == "") != (len(s.Unreadable) == 0) {
			t.Errorf("%s: %d batches, unreadable %v, want %d and %q", desc, s.Missing, got, want, said)
		}
		if s.dedupTable != nil && !s.logHasGaps && s.Merged != uint64(30-want) {
			t.Errorf("%s: %d batches are only merged, want %d", desc, s.Merged, 30-want)
		}
	}
	remove := func(name string) func(string) error {
		return func(group string) error { return os.Remove(filepath.Join(group, name)) }
	}
	overwrite := func(name string, at int64) func(string) error {
		return func(group string) error {
			file, err := os.OpenFile(filepath.Join(group, name), os.O_RDWR, 0)
			if err != nil {
				return err
			}
			_, err = file.WriteAt(make([]byte, 8192), at)
			return errors.Join(err, file.Close())
		}
	}
	f("whole", func(string) error { return nil }, 30, "")
	f("no state", remove("state.db"), 30, "state.db")
	f("no identity", remove("../member.json"), 30, "member.json")
	f("no raft.db", remove("raft.db"), 15, "raft.db")
	f("no head of raft.db", overwrite("raft.db", 0), 15, "raft.db")
	f("no entries after the state", func(group string) error {
		db, err := storage.Open(filepath.Join(group, "older.db"), storage.Options{FlushEvery: -1})
		if err != nil {
			return err
		}
		if err := errors.Join(db.Close(), os.Rename(filepath.Join(group, "older.db"), filepath.Join(group, "state.db"))); err != nil {
			return err
		}
		logs := testLog(t, group)
		return errors.Join(logs.DeleteRange(1, 11), logs.Close())
	}, 20, "log entry 1: the entry is missing: the log begins at index 12")
	f("no first page of a journal", overwrite("raft.journal-0", 0), 15, "raft.journal-0")
	f("a page in the middle of a journal", overwrite("raft.journal-0", 16<<10), 18, "raft.journal-0")
}
