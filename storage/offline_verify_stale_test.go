package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// applyRound changes records of every kind: it adds current and late values, gaps and checkpoints.
func applyRound(t testing.TB, db *DB, round int64) {
	t.Helper()
	index, _ := db.Applied()
	now := 100_000 + 70*round
	var deltas []Delta
	for _, age := range []int64{0, 400, 9000, 90_000} {
		deltas = append(deltas, fleetDeltas(now-age)...)
	}
	deltas[0].GapSeconds = 300
	mustApply(t, db, batches(index+1, now*1000, batch(1, uint64(round+1), now*1000, deltas...)))
	key := MarkKey{1}
	mark := Mark{Key: key, Before: MarkHash(marksOf(t, db, key)[0]), Value: fmt.Append(nil, "round ", round)}
	mustApply(t, db, marked(index+2, now*1000, Marked{Marks: []Mark{mark}}))
	mustFlush(t, db)
	if err := db.buildTotals(5); err != nil {
		t.Fatal(err)
	}
}

// newUpgradedDB returns a store with short retention that was upgraded to the latest format after
// its first round.
func newUpgradedDB(t testing.TB, rounds int64) *DB {
	t.Helper()
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t))
	cluster := &Cluster{ID: "test", Precision: testPrecision, Tiers: tierSets[2], Format: ClusterFormat6}
	mustApply(t, db, &Entry{Index: 1, Term: 1, ClockMs: 100_000_000, Kind: KindInit, Cluster: cluster})
	applyRound(t, db, 0)
	mustApply(t, db, &Entry{Index: 4, Term: 1, Kind: KindFormat, Format: latestClusterFormat})
	for round := int64(1); round < rounds; round++ {
		applyRound(t, db, round)
	}
	return db
}

type storedKey struct{ table, key string }

func storedValues(t failer, path string) map[storedKey][]byte {
	t.Helper()
	values := make(map[storedKey][]byte)
	err := boltfile.View(path, func(tx *bbolt.Tx, _ *os.File) error {
		return tx.ForEach(func(name []byte, table *bbolt.Bucket) error {
			return table.ForEach(func(key, value []byte) error {
				values[storedKey{string(name), string(key)}] = bytes.Clone(value)
				return nil
			})
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return values
}

// overwrite changes a value as a faulty disk would, without updating the digest.
func overwrite(t *testing.T, path string, k storedKey, value []byte) {
	t.Helper()
	editFile(t, path, func(w *rows.Writer) error { return w.Table(k.table).Put([]byte(k.key), value) })
}

func TestVerify_FindsAnOutdatedValueInEveryTable(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newUpgradedDB(t, 3)
	before := storedValues(t, streamTo(t, db))
	applyRound(t, db, 3)
	tested := make(map[string]bool)
	for k, value := range storedValues(t, streamTo(t, db)) {
		if before[k] == nil || bytes.Equal(before[k], value) {
			continue
		}
		tested[k.table] = true
		path := streamTo(t, db)
		overwrite(t, path, k, before[k])
		if _, err := VerifyFile(path); !errors.As(err, new(*DamagedError)) {
			t.Errorf("%q is outdated: VerifyFile = %v, want a *DamagedError", k, err)
		}
		if rows.HoldsSketches(k.table) {
			continue
		}
		if _, err := Open(path, manualFlush(t)); !errors.As(err, new(*DamagedError)) {
			t.Errorf("%q is outdated: Open = %v, want a *DamagedError", k, err)
		}
	}
	for _, table := range []string{rows.TableMarks, rows.TableProducers, rows.TableLiveness, rows.TableSeries, rows.TableMeta} {
		if !tested[table] {
			t.Errorf("no value of %s has changed", table)
		}
	}
}

func TestDigests_WaitForFormat7(t *testing.T) {
	editFile(t, streamTo(t, newFleetDB(t, manualFlush(t), ClusterFormat6, 1).DB), func(w *rows.Writer) error {
		return w.Tx.ForEach(func(name []byte, table *bbolt.Bucket) error {
			if table.Sequence() != 0 {
				t.Errorf("%s has a digest, want none before format 7", name)
			}
			return nil
		})
	})
}

func TestCheck_FindsNothingInABusyStore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newUpgradedDB(t, 2)
	db.maintenanceRowsPerTx = 100
	done := make(chan struct{})
	var checker sync.WaitGroup
	defer checker.Wait()
	defer close(done)
	checker.Go(func() {
		for {
			if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
				t.Errorf("Check = %v, %v, want no damage", r.Damaged, err)
				return
			}
			select {
			case <-done:
				return
			default:
			}
		}
	})
	for round := int64(2); round < 14; round++ {
		index, _ := db.Applied()
		d := fleetDeltas(0)[round]
		mustApply(t, db, deletion(index+1, 0, d.Metric, window.Span{From: 90_000, To: 108_000}, d.Node))
		applyRound(t, db, round)
		if round%5 == 0 {
			if err := db.Compact(ctx); err != nil {
				t.Fatal(err)
			}
		}
	}
}
