package boltfile

import (
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

func TestReleaseMapped_KeepsContent(t *testing.T) {
	g, err := Open(filepath.Join(t.TempDir(), "any.db"), os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	err = g.Update(func(tx *bbolt.Tx) error {
		table, err := tx.CreateBucket([]byte("table"))
		if err != nil {
			return err
		}
		return table.Put([]byte("key"), make([]byte, 1<<20))
	})
	if err != nil {
		t.Fatal(err)
	}
	if mapped, ok := mappedBytes(); !ok || mapped <= 0 {
		t.Fatalf("mapped: %d, %v", mapped, ok)
	}
	size := func() (n int) {
		_ = g.View(func(tx *bbolt.Tx) error {
			n = len(tx.Bucket([]byte("table")).Get([]byte("key")))
			return nil
		})
		return n
	}
	if got := size(); got != 1<<20 {
		t.Fatalf("%d bytes", got)
	}
	if err := g.View(adviseDontNeed); err != nil {
		t.Fatal(err)
	}
	if got := size(); got != 1<<20 {
		t.Errorf("%d bytes after the pages are gone, want %d", got, 1<<20)
	}
}
