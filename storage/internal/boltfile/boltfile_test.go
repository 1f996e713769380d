package boltfile

import (
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"go.etcd.io/bbolt"
)

// Without a large mapping, bbolt maps a growing file again. Its method Info faults meanwhile.
func TestFile_FreeBytesDuringARemap(t *testing.T) {
	defer func(sizes []int64) { mmapSizes = sizes }(mmapSizes)
	mmapSizes = []int64{0}
	f, err := Open(filepath.Join(t.TempDir(), "db"), os.OpenFile)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	var isDone atomic.Bool
	var reader sync.WaitGroup
	defer reader.Wait()
	defer isDone.Store(true)
	reader.Go(func() {
		for !isDone.Load() {
			f.FreeBytes()
		}
	})

	for i := range 8 {
		err := f.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists([]byte("b"))
			if err != nil {
				return err
			}
			return b.Put([]byte("key"), make([]byte, 16<<10<<i))
		})
		if err != nil {
			t.Fatal(err)
		}
	}

	if reusable, pending := f.FreeBytes(); reusable+pending < 1<<20 {
		t.Errorf("FreeBytes = %d, %d, want at least the 1 MiB of the replaced value", reusable, pending)
	}
}
