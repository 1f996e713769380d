package storage

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// OpenReadOnly opens a state file, such as a backup, for queries. No process may be writing it, and
// it is never modified. Writes fail with ErrReadOnly, and so do queries of a metric with an
// unfinished delete. A file of an earlier release is read through a temporary converted copy.
func OpenReadOnly(path string) (*DB, error) {
	g, err := boltfile.OpenToRead(path)
	if err == nil {
		err = g.Check()
	}
	converted := ""
	if err == nil && hasOldLayout(g) {
		g, converted, err = openMigratedCopy(g)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l, err := loadFile(g)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), g.Close(), removeMigratedCopy(converted))
	}
	db := newDBWithoutFile(path, Options{FlushEvery: -1}, os.OpenFile)
	db.readOnly, db.migratedCopyPath = true, converted
	db.installFile(g, l)
	return db, nil
}

// openMigratedCopy closes a file of an earlier release and opens a converted copy. It returns the
// copy's path, or "" if the open copy could already be unlinked.
func openMigratedCopy(old *boltfile.File) (g *boltfile.File, path string, err error) {
	path, err = migrateToTempFile(newLayoutMigration(context.Background(), old))
	if err = errors.Join(err, old.Close()); err == nil {
		g, err = boltfile.OpenToRead(path)
	}
	if err != nil {
		return nil, "", errors.Join(err, removeMigratedCopy(path))
	}
	if os.Remove(path) == nil {
		path = ""
	}
	return g, path, nil
}

func removeMigratedCopy(path string) error {
	if path == "" {
		return nil
	}
	return os.Remove(path)
}
