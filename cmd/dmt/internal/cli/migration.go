package cli

import (
	"log/slog"

	"github.com/distributed-median-tracker/dmt/storage"
)

// AnnounceConversion prints a notice if path is a state file from an earlier release. Such a file
// is first converted into a temporary copy, which is slow.
func AnnounceConversion(s Streams, path string) {
	if bytes := storage.MigrationBytes(path); bytes > 0 {
		Notef(s.Err, "the file is from an earlier release: reading it through a temporary copy of up to %d MiB", bytes>>20+1)
	}
}

// ProgressLogger returns a logger that prints migration progress to stderr, for commands that have
// no log.
func ProgressLogger(s Streams) *slog.Logger { return slog.New(slog.NewTextHandler(s.Err, nil)) }
