package datacmd

import (
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// AnnounceConversion prints a notice if path is a state file from an earlier release. Such a file
// is first converted into a temporary copy, which is slow.
func AnnounceConversion(s cli.Streams, path string) {
	if bytes := storage.MigrationBytes(path); bytes > 0 {
		cli.Notef(s.Err, "the file is from an earlier release: reading it through a temporary copy of up to %d MiB", bytes>>20+1)
	}
}

// OpenBackup opens a backup, or the state file of a stopped member, read-only.
func OpenBackup(path string) (*storage.DB, storage.Cluster, error) {
	db, err := storage.OpenReadOnly(path)
	if err != nil {
		return nil, storage.Cluster{}, dirError(err)
	}
	cluster, ok := db.Cluster()
	if !ok {
		return nil, cluster, errors.Join(cli.Failuref("%s contains no cluster data", path), db.Close())
	}
	return db, cluster, nil
}

// BackupError adds a suggested next step to an error from querying a backup.
func BackupError(path string, err error) error {
	switch {
	case errors.Is(err, window.ErrUnknownMetric):
		return cli.NoDataError(fmt.Sprintf("%v; \"dmt inspect %s\" lists the metrics", err, shell.Quote(path)))
	case errors.Is(err, storage.ErrReadOnly):
		return cli.Failuref("%s was copied from a member during a delete; run that member until the delete completes, or restore the file", path)
	}
	return err
}

// dirError wraps an error from opening a data directory as a Failure. It adds advice if a running
// member has locked the directory.
func dirError(err error) error {
	if errors.Is(err, storage.ErrLocked) {
		return cli.Failuref("%w: the member is running; stop it first", err)
	}
	return cli.Failure{Err: err}
}
