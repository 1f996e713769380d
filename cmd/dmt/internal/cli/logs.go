package cli

import (
	"io"
	"log/slog"

	"github.com/spf13/cobra"
)

// Discard is a no-op logger, for clients whose errors the command reports itself.
var Discard = slog.New(slog.DiscardHandler)

// ProgressLogger returns a logger that prints migration progress to stderr, for commands that have
// no log.
func ProgressLogger(s Streams) *slog.Logger { return slog.New(slog.NewTextHandler(s.Err, nil)) }

// LogFlags are the level and the format of the log on stderr.
type LogFlags struct {
	level, format string
}

// Flags declares --log-level, with its default, and --log-format.
func (l *LogFlags) Flags(cmd *cobra.Command, level string) {
	cmd.Flags().StringVar(&l.level, "log-level", level, "minimum log `level`: debug, info, warn or error")
	cmd.Flags().StringVar(&l.format, "log-format", "text", "log `format`: text or json")
}

// Logger returns a logger that writes to w, or an error if a flag is invalid.
func (l *LogFlags) Logger(w io.Writer) (*slog.Logger, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(l.level)); err != nil {
		return nil, BadFlagf("log-level", "%q is not one of debug, info, warn, error", l.level)
	}
	o := &slog.HandlerOptions{Level: level}
	switch l.format {
	case "text":
		return slog.New(slog.NewTextHandler(w, o)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, o)), nil
	}
	return nil, BadFlagf("log-format", "%q is neither text nor json", l.format)
}
