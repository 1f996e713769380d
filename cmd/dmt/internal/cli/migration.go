package cli

import (
	"log/slog"

	"github.com/distributed-median-tracker/dmt/storage"
)

// AnnounceConversion says why a command will take long and use disk, if it is about to read a
// state file of an earlier release.
func AnnounceConversion(s Streams, path string) {
	if bytes := storage.MigrationBytes(path); bytes > 0 {
		Say(s.Err, "the file is of an earlier release: reading it through a temporary copy of up to %d MiB", bytes>>20+1)
	}
}

// ProgressLogger writes the progress of a migration to stderr, for commands that have no log.
func ProgressLogger(s Streams) *slog.Logger { return slog.New(slog.NewTextHandler(s.Err, nil)) }
