package storage

import (
	"bytes"
	"errors"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// layoutFixture is a flushed store of cluster format 9 with two layout records and a checkpoint.
type layoutFixture struct {
	*DB
	keys   []MarkKey
	values [][]byte
}

func newLayoutFixture(t *testing.T) layoutFixture {
	t.Helper()
	var edges layout.Record
	edges.Add("node", 0, []float64{1, 2, 3})
	f := layoutFixture{
		DB:     newDB(t),
		keys:   []MarkKey{layout.Key("a"), layout.Key("b"), {1}},
		values: [][]byte{edges.Encode(), edges.Encode(), []byte("checkpoint")},
	}

	mustApply(t, f.DB, &Entry{Index: 2, Term: 1, Kind: KindFormat, Format: ClusterFormat9})
	var write Marked
	for i, key := range f.keys {
		write.Marks = append(write.Marks, Mark{Key: key, Value: f.values[i]})
	}
	mustApply(t, f.DB, marked(3, 2000, write))
	mustFlush(t, f.DB)
	return f
}

func enableFormat10(t *testing.T, db *DB) {
	t.Helper()
	mustApply(t, db, &Entry{Index: 4, Term: 1, Kind: KindFormat, Format: ClusterFormat10})
}

// check expects a valid file with the fixture's marks, and their layout records in the given table.
func (f layoutFixture) check(t *testing.T, db *DB, wantTable string) {
	t.Helper()
	if got := marksOf(t, db, f.keys...); !reflect.DeepEqual(got, f.values) {
		t.Errorf("Marks = %x, want %x", got, f.values)
	}

	path := streamTo(t, db)
	if _, err := VerifyFile(path); err != nil {
		t.Error(err)
	}
	var tables []string
	for k := range storedValues(t, path) {
		if k.key == string(f.keys[0][:]) || k.key == string(f.keys[1][:]) {
			tables = append(tables, k.table)
		}
	}
	if !slices.Equal(tables, []string{wantTable, wantTable}) {
		t.Errorf("the layout records are in %q, want both in %s", tables, wantTable)
	}
}

// A member that is killed before the flush of the format has the old file, and moves the records when it replays
// its log.
func TestLayouts_MoveWithTheFormat(t *testing.T) {
	f := newLayoutFixture(t)
	killedBefore := reopen(t, f.DB)
	f.check(t, killedBefore, rows.TableMarks)

	enableFormat10(t, f.DB)
	f.check(t, f.DB, rows.TableLayouts)
	f.check(t, reopen(t, f.DB), rows.TableLayouts)

	enableFormat10(t, killedBefore)
	f.check(t, killedBefore, rows.TableLayouts)
	if hashOf(t, killedBefore) != hashOf(t, f.DB) {
		t.Error("the content hashes differ")
	}
}

func TestLayouts_AreReadAcrossTheMove(t *testing.T) {
	f := newLayoutFixture(t)
	f.testHookOpenView = func() {
		f.testHookOpenView = nil
		enableFormat10(t, f.DB)
	}
	f.check(t, f.DB, rows.TableLayouts)
}

func TestLayouts_TablesOutliveTheirRecords(t *testing.T) {
	f := newLayoutFixture(t)
	enableFormat10(t, f.DB)

	var removal Marked
	for i, key := range f.keys {
		removal.Marks = append(removal.Marks, Mark{Key: key, Before: MarkHash(f.values[i])})
	}
	mustApply(t, f.DB, marked(5, 2000, removal))
	mustFlush(t, f.DB)
	if r, err := f.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		t.Errorf("Check = %v, %v, want no damage", r.Damaged, err)
	}

	path := streamTo(t, f.DB)
	editFile(t, path, func(w *rows.Writer) error { return w.Tx.DeleteBucket([]byte(rows.TableLayouts)) })
	if _, err := VerifyFile(path); !errors.Is(err, rows.ErrNoTable) {
		t.Errorf("VerifyFile without the table = %v, want %v", err, rows.ErrNoTable)
	}
}

func TestLayouts_DamageIsReported(t *testing.T) {
	f := newLayoutFixture(t)
	enableFormat10(t, f.DB)
	key := f.keys[0][:]

	check := func(wantTable string, damage func(w *rows.Writer, value []byte)) {
		t.Helper()
		path := streamTo(t, f.DB)
		editFile(t, path, func(w *rows.Writer) error {
			damage(w, bytes.Clone(w.Table(rows.TableLayouts).Get(key)))
			return w.Err
		})

		_, opened := Open(path, manualFlush(t))
		_, verified := VerifyFile(path)
		for _, err := range []error{opened, verified} {
			if damaged, ok := errors.AsType[*DamagedError](err); !ok || damaged.Table != wantTable {
				t.Errorf("%v, want damage in %s", err, wantTable)
			}
		}
	}
	check(rows.TableLayouts, func(w *rows.Writer, value []byte) { w.PutSealed(rows.TableLayouts, key, flipBit(value)) })
	check(rows.TableMarks, func(w *rows.Writer, value []byte) {
		w.Delete(rows.TableLayouts, key)
		w.Put(rows.TableMarks, key, value[:len(value)-4])
	})
}

func TestLayouts_CorruptRecordGetsNoNewChecksum(t *testing.T) {
	f := newLayoutFixture(t)
	path := streamTo(t, f.DB)
	edit(t, path, rows.TableMarks, f.keys[0][:], flipBit)

	editFile(t, path, func(w *rows.Writer) error {
		marks.SeparateLayouts(w)
		if !isDamage(w.Err) {
			t.Errorf("SeparateLayouts = %v, want damage", w.Err)
		}
		w.Err = nil
		return nil
	})
}

func TestLayouts_SurviveARebuild(t *testing.T) {
	f := newLayoutFixture(t)
	enableFormat10(t, f.DB)

	path := filepath.Join(t.TempDir(), "state.db")
	if losses, err := Rebuild(ctx, streamTo(t, f.DB), path); err != nil || len(losses) > 0 {
		t.Fatalf("Rebuild = %v, %v, want no loss", losses, err)
	}
	f.check(t, mustOpen(t, path, manualFlush(t)), rows.TableLayouts)

	for table, wantLayouts := range map[string]int{rows.TableMarks: 2, rows.TableLayouts: 1} {
		rebuilt, kinds := rebuiltWithout(t, f.DB, table)
		kept := slices.DeleteFunc(marksOf(t, rebuilt, f.keys...), func(value []byte) bool { return value == nil })
		if len(kept) != wantLayouts || !slices.Equal(kinds, []LossKind{LossOfCheckpoints}) {
			t.Errorf("damage in %s: Rebuild kept %x with the losses %v, want %d layout records", table, kept, kinds, wantLayouts)
		}
	}
}
