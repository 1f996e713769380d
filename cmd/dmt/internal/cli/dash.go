package cli

import (
	"errors"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// In place of a file, "-" means standard input or output. Where no stream can serve, it is refused, so that no command
// reads or creates a file of that name.

var (
	// pathPlaceholders are the words by which the help of a flag says that it takes a path.
	pathPlaceholders = []string{"file", "directory", "path"}

	// stdinFlags take "-" for standard input, and stdoutFlags for standard output.
	stdinFlags = []string{
		"ca", "cert", "cluster-ca", "config", "key", "member-secret-file", "retention", "secret-file", "token-file",
		"prometheus-upstream-ca", "prometheus-upstream-cert", "prometheus-upstream-key",
		"prometheus-upstream-password-file", "prometheus-upstream-token-file",
	}
	stdoutFlags = []string{"audit-log", "save"}
)

// readsStdin reports whether a flag takes "-" for standard input. --file does so where it names a backup.
func readsStdin(f *pflag.Flag) bool {
	placeholder, _ := pflag.UnquoteUsage(f)
	return slices.Contains(stdinFlags, f.Name) || placeholder == "backup"
}

// checkDashes returns a usage error if "-" stands where no stream can serve, or if standard input has two readers.
func checkDashes(cmd *cobra.Command, args []string) error {
	const remedy = "write ./- for one of that name"
	if _, rest, _ := strings.Cut(cmd.Use, " "); strings.HasPrefix(rest, "DIR") && slices.Contains(args, fileops.Stream) {
		return Usagef("DIR must be a directory, and cannot be a standard stream; %s", remedy)
	}

	var err error
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		placeholder, _ := pflag.UnquoteUsage(f)
		takesStream := readsStdin(f) || slices.Contains(stdoutFlags, f.Name)
		if err == nil && slices.Contains(pathPlaceholders, placeholder) && !takesStream && f.Value.String() == fileops.Stream {
			err = BadFlagf(f.Name, "needs a %s on disk, and cannot be a standard stream; %s", placeholder, remedy)
		}
	})
	if err != nil {
		return err
	}

	// The only argument that can be standard output is that of a backup.
	stdin := cmd.Flags().Lookup("stdin")
	readsData := slices.Contains(args, fileops.Stream) && cmd.Name() != "backup" || stdin != nil && stdin.Value.String() == "true"
	return CheckStdinReaders(cmd, readsData)
}

// CheckStdinReaders returns a usage error if standard input has more than one reader among the flags and the command.
func CheckStdinReaders(cmd *cobra.Command, commandReads bool) error {
	var readers []string
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if readsStdin(f) && f.Value.String() == fileops.Stream {
			readers = append(readers, "--"+f.Name)
		}
	})
	if commandReads {
		readers = append(readers, "the command itself")
	}

	if len(readers) > 1 {
		return Usagef("%s and %s would both read standard input: name a file for %[1]s", readers[0], readers[1])
	}
	return nil
}

// WithFileOnDisk calls use with path. For "-", it passes a private temporary copy of standard input instead.
func WithFileOnDisk(s Streams, path string, use func(path string) error) (err error) {
	if path != fileops.Stream {
		return use(path)
	}
	if s.InTerminal {
		return Usagef("- needs a pipe or a file, but standard input is a terminal")
	}

	f, err := os.CreateTemp("", "dmt-stdin-*")
	if err != nil {
		return Failuref("copy standard input: %w; choose a directory with TMPDIR", err)
	}
	defer func() { err = errors.Join(err, os.Remove(f.Name())) }()

	_, err = io.Copy(f, s.In)
	if err = errors.Join(err, f.Close()); err != nil {
		return Failuref("copy standard input: %w", err)
	}
	return use(f.Name())
}
