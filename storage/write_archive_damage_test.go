package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// archiveDamage is one way to damage a table of the archive.
type archiveDamage struct {
	table, name string
	inflict     func(path string)
}

func (d archiveDamage) String() string { return d.table + " with " + d.name }

// damagedCopy returns the path of a damaged copy of a file.
func (d archiveDamage) damagedCopy(t *testing.T, clean string) string {
	path := filepath.Join(testenv.MemoryDir(t), "state.db")
	copyFile(t, clean, path)
	d.inflict(path)
	return path
}

// storedBlocks returns the keys and values of a table as bbolt stores them.
func storedBlocks(t *testing.T, db *DB, table string) (keys, values [][]byte) {
	t.Helper()
	err := db.file.Read(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(table)).ForEach(func(key, value []byte) error {
			keys = append(keys, bytes.Clone(key))
			values = append(values, bytes.Clone(value))
			return nil
		})
	})
	if err != nil {
		t.Fatal(err)
	}
	return keys, values
}

// listArchiveDamage flips a bit in up to four blocks of each table, and removes these blocks and the table.
func listArchiveDamage(t *testing.T, db *DB) (list []archiveDamage) {
	for _, table := range archive.Tables() {
		keys, _ := storedBlocks(t, db, table)
		for i := 0; i < len(keys); i += (len(keys) + 3) / 4 {
			list = append(list,
				archiveDamage{table, fmt.Sprint("a flipped bit in block ", i), func(path string) { edit(t, path, table, keys[i], flipBit) }},
				archiveDamage{table, fmt.Sprint("no block ", i), func(path string) { edit(t, path, table, keys[i], removeValue) }})
		}

		list = append(list, archiveDamage{table, "no table", func(path string) {
			editFile(t, path, func(w *rows.Writer) error { return w.Tx.DeleteBucket([]byte(table)) })
		}})
	}
	return list
}

func hasDamagedError(values []any) bool {
	return slices.ContainsFunc(values, func(v any) bool {
		err, _ := v.(error)
		return errors.As(err, new(*DamagedError))
	})
}

func TestDamage_InTheArchiveNeverChangesAResult(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 4)
	clean := streamTo(t, f.db)

	seed := testenv.Seed(t)
	read := func(db *DB) map[string][]any { return describeReads(db, rand.New(rand.NewPCG(seed, 2)), f.day) }
	want := read(f.plain)

	// This entry recalls a label set and a node.
	late := marked(f.index+1, f.now*1000, Marked{Deltas: []Delta{newDelta(podMetric(0, 1, 0), podName(0, 1), f.now-day, 5)}})
	mustApply(t, f.plain, late)
	wantHash := hashOf(t, f.plain)

	isNoticed := make(map[string]bool)
	for _, d := range listArchiveDamage(t, f.db) {
		path := d.damagedCopy(t, clean)
		if _, err := VerifyFile(path); !errors.As(err, new(*DamagedError)) {
			t.Errorf("%v: VerifyFile = %v, want a DamagedError", d, err)
		}

		db, err := Open(path, Options{FlushEvery: -1, OnFatal: func(error) {}})
		if err == nil {
			for kind, got := range read(db) {
				if !hasDamagedError(got) && !reflect.DeepEqual(got, want[kind]) {
					t.Errorf("%v: %s:\n got %.500s\nwant %.500s", d, kind, fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want[kind]))
				}
			}

			err = applyAndCompare(db, late, wantHash)
			_ = db.Kill() // repeats any failure
		}

		if err != nil && !errors.As(err, new(*DamagedError)) {
			t.Errorf("%v: %v, want a DamagedError or the right content", d, err)
		}
		if d.name != "no table" {
			isNoticed[d.table] = isNoticed[d.table] || err != nil
		}
	}

	for table, ok := range isNoticed {
		if !ok {
			t.Errorf("no damaged block of %s made Open, Apply or Flush fail: the test does not reach it", table)
		}
	}
}

func applyAndCompare(db *DB, e *Entry, wantHash [32]byte) error {
	if _, err := db.Apply(e); err != nil {
		return err
	}
	if err := db.Flush(ctx); err != nil {
		return err
	}

	hash, _, err := db.Hash(ctx)
	if err == nil && hash != wantHash {
		return errors.New("the hash differs after Apply")
	}
	return err
}

// A lost write leaves the blocks of an earlier pass, whose checksums and links are valid.
func TestVerify_FindsAnOutdatedTableOfTheArchive(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 2)
	var list []archiveDamage
	for _, table := range archive.Tables() {
		keys, values := storedBlocks(t, f.db, table)
		list = append(list, archiveDamage{table, "outdated blocks", func(path string) {
			editFile(t, path, func(w *rows.Writer) error {
				err := w.Tx.DeleteBucket([]byte(table))
				bucket := w.Table(table)
				for i := range keys {
					err = errors.Join(err, bucket.Put(keys[i], values[i]))
				}
				return err
			})
		}})
	}

	// These keep the digest of their table valid too.
	for _, table := range archive.Tables() {
		list = append(list, archiveDamage{table, "no first record", func(path string) {
			editFile(t, path, func(w *rows.Writer) error {
				first, err := w.Blocks(table).First(rows.Key{}, 1)
				w.Blocks(table).Delete(first.Key)
				return err
			})
		}})
	}

	f.runDay()
	f.settle()
	clean := streamTo(t, f.db)
	for _, d := range list {
		if _, err := VerifyFile(d.damagedCopy(t, clean)); !errors.As(err, new(*DamagedError)) {
			t.Errorf("%v: VerifyFile = %v, want a DamagedError", d, err)
		}
	}
}

// Only the records of the metrics hold anything that the other tables of the file do not.
func TestRebuild_DamagedArchiveKeepsAllValues(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 3)
	clean := streamTo(t, f.db)
	wantHash, wantValues := hashOf(t, f.plain), countStoredValues(t, f.plain)

	for _, d := range listArchiveDamage(t, f.db) {
		holdsRecords := d.table == rows.TableArchivedMetrics
		if !holdsRecords && d.name != "a flipped bit in block 0" {
			continue
		}

		path := d.damagedCopy(t, clean)
		losses, err := Rebuild(ctx, path, path+".new")
		if err != nil {
			t.Errorf("%v: Rebuild: %v", d, err)
			continue
		}

		db := openAged(t, path+".new", true)
		if got := countStoredValues(t, db); got != wantValues {
			t.Errorf("%v: the new file has %d values, want %d; losses: %v", d, got, wantValues, losses)
		}

		lostNames := slices.ContainsFunc(losses, func(l Loss) bool { return l.Kind == LossOfName })
		if isSame := hashOf(t, db) == wantHash; isSame == lostNames || !holdsRecords && len(losses) > 0 {
			t.Errorf("%v: the content is the same: %v, but the losses are %v", d, isSame, losses)
		}
	}
}

// countStoredValues adds up the node rows of all metrics and tiers.
func countStoredValues(t *testing.T, db *DB) (count uint64) {
	t.Helper()
	_, err := db.Walk(ctx, func(r Row) error {
		if r.Node != window.AllNodes {
			count += countValues(r.Sketch)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return count
}

// Real collisions of 64 bits are too hard to find, so the test adds the entries that they would leave.
// Metric 0 has no layout record, which DB.Hash would list under both hashes.
func TestArchive_NameWithTheHashOfAnotherIsNew(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 4)
	path := streamTo(t, f.db)

	const metric, node = `lat{pod="new"}`, "new"
	editFile(t, path, func(w *rows.Writer) error {
		a := newArchive(&w.Reader)
		return errors.Join(
			a.AddHash(archive.KindMetric, archive.HashedName{Hash: archive.HashOf(metric), Number: 0}),
			a.AddHash(archive.KindNode, archive.HashedName{Hash: archive.HashOf(node), Number: 1}))
	})

	f.db = openAged(t, path, false)
	if knowsMetric, knowsNode, _ := f.db.Knows(metric, node); knowsMetric || knowsNode {
		t.Errorf("Knows = %v for the metric and %v for the node, want neither", knowsMetric, knowsNode)
	}

	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(metric, node, f.now, 1)}}))
	f.check()
}
