package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
)

// A file with the table layout of earlier releases (layout 1) is never read in place. It is
// converted into a new file, which is synced and then renamed over it. Until that rename the old
// file is unchanged, so a crash costs only time.

// migrationSuffix is added to the name of a file for its converted copy.
const migrationSuffix = ".migrate"

// migrationLogInterval is the time between two log messages about progress.
const migrationLogInterval = 5 * time.Second

// ErrNoRoom is returned if there is not enough free disk space to migrate a file of an earlier
// release.
var ErrNoRoom = errors.New("not enough free disk")

// MigrationBytes returns an upper bound on the free disk that Migrate needs. It is 0 for a file
// of the current layout, and for one that is missing, unreadable or open for writing.
func MigrationBytes(path string) int64 {
	g, err := boltfile.OpenToRead(path)
	if err != nil || g.Check() != nil { // a failed Check closes the file
		return 0
	}
	defer func() { _ = g.Close() }() // the file was only read
	if !hasOldLayout(g) {
		return 0
	}
	size, free := g.SizeAndFree()
	return maxMigratedSizeBytes(size - free)
}

// Migrate converts a state file of an earlier release to the current layout. The file must not be
// open. A current file is left unchanged. Open and Replace migrate automatically.
//
// It needs free disk space of about the size of the file, and checks that first. After an error or
// a crash the file is either unchanged or fully converted. Earlier releases reject a converted
// file. log receives the progress, and may be nil.
func Migrate(ctx context.Context, path string, log *slog.Logger) error {
	if _, err := os.Stat(path); err != nil {
		return err
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	g, err := boltfile.Open(path, os.OpenFile)
	if err == nil {
		g, err = migrateIfNeeded(ctx, g, os.OpenFile, log)
	}
	if err != nil {
		return err
	}
	return g.Close()
}

// migrateIfNeeded returns g if it has the current layout, and otherwise the converted file that has
// replaced it. It closes g unless it returns it.
func migrateIfNeeded(ctx context.Context, g *boltfile.File, open boltfile.OpenFunc, log *slog.Logger) (*boltfile.File, error) {
	path := g.Path()
	if err := removeMigrationCopies(path); err != nil {
		log.Warn("cannot remove the temporary file of an interrupted migration", "path", path, "error", err)
	}
	if !hasOldLayout(g) {
		return g, nil
	}
	began, logged := time.Now(), time.Now()
	c := newLayoutMigration(ctx, g)
	c.onProgress = func() {
		if time.Since(logged) >= migrationLogInterval {
			logged = time.Now()
			log.Info("migrating the state file", "path", path, "table", c.currentTable, "percent", c.percentDone())
		}
	}
	var into *boltfile.File
	err := checkFreeSpace(filepath.Dir(path), c.usedBytes)
	if err == nil {
		log.Info("migrating the state file; earlier releases cannot open it once this is done", "path", path, "bytes", c.usedBytes)
		into, err = boltfile.Rewrite(path, path+migrationSuffix, open, c.run)
	}
	switch {
	case errors.As(err, new(*DamagedError)):
		err = fmt.Errorf("%w; the file is unchanged: continue with the previous release, or start this member from a backup or an empty directory", err)
		fallthrough
	case err != nil:
		return nil, errors.Join(fmt.Errorf("migrate %s: %w", path, err), g.Close())
	}
	after, _ := into.SizeAndFree()
	log.Info("migrated the state file", "path", path, "before", c.usedBytes, "after", after, "took", time.Since(began))
	if err := g.Close(); err != nil {
		return nil, errors.Join(err, into.Close())
	}
	return into, nil
}

// removeMigrationCopies removes the converted copies that killed processes have left beside a file.
func removeMigrationCopies(path string) error {
	dir, name := filepath.Split(path)
	entries, err := os.ReadDir(filepath.Clean(dir))
	for _, e := range entries {
		rest, mine := strings.CutPrefix(e.Name(), name)
		number, isCopy := strings.CutSuffix(rest, migrationSuffix)
		if mine && isCopy && strings.Trim(number, ".0123456789") == "" {
			err = errors.Join(err, boltfile.RemoveCopy(dir+e.Name()))
		}
	}
	return err
}

// hasOldLayout reports whether a file needs migration. It is false if the format cannot be read;
// loading the file then reports the error.
func hasOldLayout(g *boltfile.File) (old bool) {
	err := g.Read(func(tx *bbolt.Tx) error {
		f, err := readFormat(tx)
		old = f.layout == layoutUnpacked
		return err
	})
	return err == nil && old
}

// freeDiskBytes returns the bytes available in a directory, or -1. Tests replace it.
var freeDiskBytes = func(dir string) int64 {
	free, _ := fileops.DiskSpace(dir)
	return free
}

const mebibyte = 1 << 20

// maxMigratedSizeBytes returns an upper bound on the size of the converted copy of a file with
// usedBytes of data. Large sketches do not shrink, and may fill their pages a little less.
func maxMigratedSizeBytes(usedBytes int64) int64 { return usedBytes + usedBytes/10 + mebibyte }

// checkFreeSpace returns ErrNoRoom unless dir has enough free space for the converted copy of
// usedBytes.
func checkFreeSpace(dir string, usedBytes int64) error {
	need := maxMigratedSizeBytes(usedBytes)
	if free := freeDiskBytes(dir); free >= 0 && free < need {
		return fmt.Errorf("%w: a converted copy needs up to %d MiB in %s, and %d MiB are free; the file is unchanged: free some space or enlarge the volume",
			ErrNoRoom, (need+mebibyte-1)/mebibyte, dir, free/mebibyte)
	}
	return nil
}

// migrateToTempFile converts the file of c into a temporary file, and returns its path. The copy is
// placed beside the original if possible, and otherwise in the system's temporary directory. The
// caller removes it.
func migrateToTempFile(c *layoutMigration) (path string, err error) {
	var file *os.File
	var dirErrs []error
	for _, dir := range []string{filepath.Dir(c.sourceFile.Path()), os.TempDir()} {
		if err = checkFreeSpace(dir, c.usedBytes); err == nil {
			file, err = os.CreateTemp(dir, filepath.Base(c.sourceFile.Path())+".*"+migrationSuffix)
		}
		if dirErrs = append(dirErrs, err); err == nil {
			break
		}
	}
	if err != nil {
		return "", fmt.Errorf("create a temporary converted copy to read a file of an earlier release (set TMPDIR to use another directory): %w",
			errors.Join(dirErrs...))
	}
	path = file.Name()
	var into *boltfile.File
	if err = file.Close(); err == nil {
		into, err = boltfile.Open(path, os.OpenFile)
	}
	if err == nil {
		into.NoSync = true
		err = errors.Join(fileops.Guard(func() error { return c.run(into) }), into.Close())
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}
