package storage

import (
	"fmt"
	"os"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// TableSpace is the space that one table takes in a database file.
type TableSpace struct {
	Name      string // table name, for display only; it depends on the file format
	UsedBytes int64  // keys, values and their headers
	PageBytes int64  // size of the table's pages, including unused space
}

// MeasureFile returns the space of each table in a database file of any format. Free pages
// belong to no table. It does not verify the file, and returns ErrLocked if a process has it open.
func MeasureFile(path string) ([]TableSpace, error) {
	var tables []TableSpace
	err := boltfile.View(path, func(tx *bbolt.Tx, _ *os.File) error {
		return tx.ForEach(func(name []byte, table *bbolt.Bucket) error {
			s := table.Stats()
			t := TableSpace{Name: string(name), UsedBytes: int64(s.BranchInuse + s.LeafInuse), PageBytes: int64(s.BranchAlloc + s.LeafAlloc)}
			if t.PageBytes == 0 { // a small table is stored inside its parent's page
				t.UsedBytes, t.PageBytes = int64(s.InlineBucketInuse), int64(s.InlineBucketInuse)
			}
			tables = append(tables, t)
			return nil
		})
	})
	if err != nil {
		return nil, fmt.Errorf("measure %s: %w", path, err)
	}
	return tables, nil
}
