package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

// A read-only DB gives the same results as the original. Its file is not modified, even if it is
// more than half empty, and can be opened several times.
func TestOpenReadOnly_QueriesWithoutModifying(t *testing.T) {
	db := newDB(t)
	for i := range int64(400) {
		mustApply(t, db, batches(uint64(2+i), 1000, batch(1, uint64(i)+1, 0, newDelta("m", "a", 10*i, i), newDelta("n", "b", 10*i, i, -i))))
	}
	mustFlush(t, db)
	mustApply(t, db, deletion(500, 1000, "n", allTime))
	mustFlush(t, db)
	path := streamTo(t, db)
	if err := os.Chmod(path, 0o400); err != nil {
		t.Fatal(err)
	}
	before, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		r, err := OpenReadOnly(path)
		if err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := r.Close(); err != nil {
				t.Error(err)
			}
		}()
		if got, want := mustQuery(t, r, window.Query{Metric: "m"}), mustQuery(t, db, window.Query{Metric: "m"}); got.Count() != 400 || got.Results[0].Estimates[0] != want.Results[0].Estimates[0] {
			t.Errorf("result %+v, want %+v", got, want)
		}
		if hashOf(t, r) != hashOf(t, db) {
			t.Error("the hashes differ")
		}
		_, applyErr := r.Apply(batches(501, 1000))
		if flushErr := r.Flush(ctx); !errors.Is(flushErr, ErrReadOnly) || !errors.Is(applyErr, ErrReadOnly) {
			t.Errorf("Flush = %v, Apply = %v, want ErrReadOnly", flushErr, applyErr)
		}
	}
	if after, err := os.ReadFile(path); err != nil || !bytes.Equal(after, before) {
		t.Errorf("the file has changed, %v", err)
	}
}

func TestOpenReadOnly_Errors(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	if _, err := OpenReadOnly(db.path); !errors.Is(err, ErrLocked) {
		t.Errorf("the file of a DB that is open: %v, want ErrLocked", err)
	}
	if _, err := Hold(db.path); !errors.Is(err, ErrLocked) {
		t.Errorf("Hold = %v, want ErrLocked", err)
	}
	whole, err := os.ReadFile(streamTo(t, db))
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string][]byte{"empty": nil, "text": []byte("when,who\n"), "half": whole[:len(whole)/2]} {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenReadOnly(path); err == nil {
			t.Errorf("%s is opened", name)
		}
		if after, err := os.ReadFile(path); err != nil || !bytes.Equal(after, content) {
			t.Errorf("%s has changed, %v", name, err)
		}
		release, err := Hold(path)
		if err != nil {
			t.Fatalf("Hold(%s) = %v", name, err)
		}
		if _, err := Open(path, manualFlush(t)); !errors.Is(err, ErrLocked) {
			t.Errorf("%s is opened while Hold locks it: %v", name, err)
		}
		if err := release(); err != nil {
			t.Error(err)
		}
	}
	if _, err := OpenReadOnly(filepath.Join(t.TempDir(), "none")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
}

func TestSetClusterID(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 0, newDelta("m", "a", 0, 1))))
	mustFlush(t, db)
	path := streamTo(t, db)
	if err := SetClusterID(path, "other"); err != nil {
		t.Fatal(err)
	}
	if f, err := VerifyFile(path); err != nil || f.Cluster.ID != "other" || f.Index != 2 {
		t.Errorf("the file holds %+v, %v", f, err)
	}
	if err := SetClusterID(path, ""); err == nil {
		t.Error("no id is taken")
	}
	if err := SetClusterID(db.path, "x"); !errors.Is(err, ErrLocked) {
		t.Errorf("SetClusterID of an open file = %v, want ErrLocked", err)
	}
}
