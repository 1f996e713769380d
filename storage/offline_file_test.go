package storage

import (
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

func TestMeasureFile_CountsUsedBytesAndPages(t *testing.T) {
	path := filepath.Join(t.TempDir(), "state.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: 4096, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		for name, size := range map[string]int{"large": 5000, "small": 10} {
			table, err := tx.CreateBucket([]byte(name))
			if err != nil {
				return err
			}
			if err := table.Put([]byte("k"), make([]byte, size)); err != nil {
				return err
			}
		}
		return nil
	})
	if closeErr := db.Close(); err != nil || closeErr != nil {
		t.Fatal(err, closeErr)
	}
	const overhead = 16 + 16 + len("k") // the headers of the page and of the element
	want := [2]TableSpace{{"large", int64(5000 + overhead), 8192}, {"small", int64(10 + overhead), int64(10 + overhead)}}
	if got, err := MeasureFile(path); err != nil || len(got) != 2 || [2]TableSpace(got) != want {
		t.Errorf("MeasureFile = %v, %v, want %v", got, err, want)
	}
}
