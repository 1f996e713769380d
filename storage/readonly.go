package storage

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// OpenReadOnly opens a file that nobody writes, a backup perhaps, for questions. The
// file stays as it is, byte for byte. What would change it fails with ErrReadOnly:
// questions too, where a delete was under way that the file has not carried out yet.
// A file of an earlier release is read through a converted, temporary copy.
func OpenReadOnly(path string) (*DB, error) {
	g, err := boltfile.OpenToRead(path)
	if err == nil {
		err = g.Check()
	}
	converted := ""
	if err == nil && hasOldLayout(g) {
		g, converted, err = openConverted(g)
	}
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	l, err := loadFile(g)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), g.Close(), removeConverted(converted))
	}
	db := emptyDB(path, Options{FlushEvery: -1}, os.OpenFile)
	db.readOnly, db.convertedPath = true, converted
	db.installFile(g, l)
	return db, nil
}

// openConverted closes a file of an earlier release, and opens a converted copy. It returns the path
// of that unless the system has allowed to remove it while it is open.
func openConverted(old *boltfile.File) (g *boltfile.File, path string, err error) {
	path, err = temporaryCopy(newConversion(context.Background(), old))
	if err = errors.Join(err, old.Close()); err == nil {
		g, err = boltfile.OpenToRead(path)
	}
	if err != nil {
		return nil, "", errors.Join(err, removeConverted(path))
	}
	if os.Remove(path) == nil {
		path = ""
	}
	return g, path, nil
}

func removeConverted(path string) error {
	if path == "" {
		return nil
	}
	return os.Remove(path)
}
