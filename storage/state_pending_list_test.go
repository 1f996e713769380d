package storage

import (
	"encoding/hex"
	"errors"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

func newDBOfFormat10(t testing.TB) *DB {
	t.Helper()
	db := newDB(t)
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindFormat, Format: ClusterFormat10})
	return db
}

func pendingEntry(index uint64, r PendingRecord) *Entry {
	return &Entry{Index: index, Term: 1, Kind: KindPending, WriterTerm: 1, Pending: r}
}

// One member flushes and restarts at random, and another never does. Both list the last complete base and its tail.
func TestPendingList_MatchesAModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		db, unflushed := newDBOfFormat10(t), newDBOfFormat10(t)
		defer func() { _, _ = db.Close(), unflushed.Close() }()

		var want, openBase []PendingRecord
		for i := range uint64(rapid.IntRange(1, 20).Draw(rt, "records")) {
			r := PendingRecord{BeginsBase: rapid.IntRange(0, 3).Draw(rt, "begins") == 0, Data: []byte{byte(i)}}
			r.EndsBase = (r.BeginsBase || openBase != nil) && rapid.Bool().Draw(rt, "ends")
			switch {
			case r.BeginsBase:
				openBase = []PendingRecord{r}
			case openBase != nil:
				openBase = append(openBase, r)
			default:
				want = append(want, r)
			}
			if r.EndsBase {
				want, openBase = openBase, nil
			}

			mustApply(t, db, pendingEntry(3+i, r))
			mustApply(t, unflushed, pendingEntry(3+i, r))
			if rapid.IntRange(0, 3).Draw(rt, "restarts") == 0 {
				old := db
				mustFlush(t, old)
				db = reopen(t, old)
				_ = old.Close()
			}
			if got := db.PendingRecords(); len(got)+len(want) > 0 && !reflect.DeepEqual(got, want) {
				rt.Fatalf("PendingRecords = %v, want %v", got, want)
			}
		}

		if hashOf(t, db) != hashOf(t, unflushed) {
			rt.Error("the content hashes differ")
		}
		mustFlush(t, db)
		if _, err := VerifyFile(streamTo(t, db)); err != nil {
			rt.Error(err)
		}
	})
}

func TestPendingList_RejectsAnotherTermAndFormat(t *testing.T) {
	e := pendingEntry(3, PendingRecord{Data: []byte("a")})
	if _, err := newDB(t).Apply(e); err == nil {
		t.Error("Apply succeeded below format 10")
	}

	db := newDBOfFormat10(t)
	e.Term = 2
	if got := mustApply(t, db, e)[0].Status; got != Moved || len(db.PendingRecords()) > 0 {
		t.Errorf("Apply in another term = %v with the records %v, want Moved and none", got, db.PendingRecords())
	}
}

func TestPendingList_IsHashedUntilAnEmptyBase(t *testing.T) {
	db, without := newDBOfFormat10(t), newDBOfFormat10(t)
	mustApply(t, db, pendingEntry(3, PendingRecord{Data: []byte("a")}))
	mustFlush(t, db)
	if hashOf(t, db) == hashOf(t, without) {
		t.Error("the content hash lacks the list")
	}

	mustApply(t, db, pendingEntry(4, PendingRecord{BeginsBase: true, EndsBase: true}))
	mustFlush(t, db)
	if _, err := VerifyFile(streamTo(t, db)); err != nil || hashOf(t, db) != hashOf(t, without) {
		t.Errorf("an empty base left something behind: VerifyFile = %v", err)
	}
}

func TestPendingList_RowIsPinned(t *testing.T) {
	row := pendingRow{0x0102, PendingRecord{EndsBase: true, Data: []byte("ab")}}
	if got, want := hex.EncodeToString(row.Append(row.key())), "0000000000000102"+"026162"; got != want {
		t.Errorf("key and payload = %s, want %s", got, want)
	}
}

func TestPendingList_DamageIsReportedAndRebuildDropsTheList(t *testing.T) {
	db := newDBOfFormat10(t)
	mustApply(t, db, pendingEntry(3, PendingRecord{Data: []byte("a")}))
	mustApply(t, db, pendingEntry(4, PendingRecord{Data: []byte("b")}))
	mustFlush(t, db)

	for _, change := range []func([]byte) []byte{flipBit, removeValue} {
		path := streamTo(t, db)
		edit(t, path, rows.TablePending, pendingRow{index: 4}.key(), change)
		_, opened := Open(path, manualFlush(t))
		_, verified := VerifyFile(path)
		for _, err := range []error{opened, verified} {
			if damaged, ok := errors.AsType[*DamagedError](err); !ok || damaged.Table != rows.TablePending {
				t.Errorf("%v, want damage in the pending table", err)
			}
		}
	}

	rebuilt, kinds := rebuiltWithout(t, db, rows.TablePending)
	if got := rebuilt.PendingRecords(); len(got) > 0 || !slices.Equal(kinds, []LossKind{LossOfPending}) {
		t.Errorf("Rebuild kept %v with the losses %v, want no records and their loss", got, kinds)
	}
	rebuilt, _ = rebuiltWithout(t, db, rows.TableProducers)
	if got := rebuilt.PendingRecords(); len(got) != 2 {
		t.Errorf("Rebuild kept %v of an intact list, want both records", got)
	}
}
