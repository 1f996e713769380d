package cli

import (
	"errors"
	"fmt"
	"os"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// OpenBackup opens a backup, or the state file of a stopped member, read-only.
func OpenBackup(path string) (*storage.DB, storage.Cluster, error) {
	db, err := storage.OpenReadOnly(path)
	if err != nil {
		return nil, storage.Cluster{}, DirError(err)
	}
	cluster, ok := db.Cluster()
	if !ok {
		return nil, cluster, errors.Join(Failuref("%s contains no cluster data", path), db.Close())
	}
	return db, cluster, nil
}

// BackupError adds a suggested next step to an error from querying a backup.
func BackupError(path string, err error) error {
	switch {
	case errors.Is(err, window.ErrUnknownMetric):
		return NoDataError(fmt.Sprintf("%v; \"dmt inspect %s\" lists the metrics", err, shell.Quote(path)))
	case errors.Is(err, storage.ErrReadOnly):
		return Failuref("%s was copied from a member during a delete; run that member until the delete completes, or restore the file", path)
	}
	return err
}

// WriteFile writes a file. An error from write keeps its own exit code; any other error is wrapped in a Failure.
func WriteFile(file fileops.Output, write func(*os.File) error) error {
	var writeErr error
	err := file.Write(func(f *os.File) error {
		writeErr = write(f)
		return writeErr
	})
	if err != nil && writeErr == nil {
		return Failure{Err: err}
	}
	return err
}
