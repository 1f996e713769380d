package boltfile

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// CheckPages must accept everything that bbolt writes: branch pages, overflow pages, freed pages,
// inline and large tables, and keys inserted at the front.
func TestCheckPages_AgreesWithBbolt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "any.db")
	b, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: 4096})
	if err != nil {
		t.Fatal(err)
	}
	for round := range 20 {
		err := b.Update(func(tx *bbolt.Tx) error {
			for _, name := range []string{"large", "small", fmt.Sprint("round-", round%7)} {
				table, err := tx.CreateBucketIfNotExists([]byte(name))
				if err != nil {
					return err
				}
				n := 300
				if name == "small" {
					n = 1
				}
				for i := range n {
					key := fmt.Appendf(nil, "%05d-%d", (i*7919+round*31)%10007, round%3)
					if err := table.Put(key, make([]byte, (i*37+round)%900)); err != nil {
						return err
					}
				}
				if err := table.Put([]byte("!long"), make([]byte, 40_000*(round%3))); err != nil {
					return err
				}
			}
			if round%7 == 4 {
				return tx.DeleteBucket([]byte("round-1"))
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := b.Close(); err != nil {
		t.Fatal(err)
	}
	err = View(path, func(tx *bbolt.Tx, file *os.File) error {
		for err := range tx.Check() {
			t.Errorf("bbolt: %v", err)
		}
		return CheckPages(tx, file, nil)
	})
	if err != nil {
		t.Errorf("checkPages of a file that bbolt finds right = %v", err)
	}
}
