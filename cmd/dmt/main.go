// Dmt is the Distributed Median Tracker: the server, the command-line client and a demo in one
// binary.
//
// Results go to stdout, everything else to stderr. Exit codes are defined in internal/cli/exit.go.
// Flags can also be set in the environment (--addr is DMT_ADDR); internal/cli/env.go defines which
// ones.
package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"syscall"
	"time"
	_ "time/tzdata" // for machines without zone files

	"golang.org/x/term"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/suggest"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

func main() { runProcess(2 * time.Second) }

// runProcess runs the command line of the process, and exits.
func runProcess(progressInterval time.Duration) {
	// Make a panic or a fatal runtime error abort with SIGABRT. By default it exits with code 2,
	// which dmt uses for usage errors. The systemd units do not restart after that code.
	debug.SetTraceback("crash")

	cli.AdoptPOSIXZone()

	// The first signal starts a clean shutdown and removes the handler, so a second signal kills
	// the process immediately.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	code := run(ctx, os.Args[1:], cli.Streams{
		In:          cli.ReaderUntil(ctx, os.Stdin),
		Out:         os.Stdout,
		Err:         os.Stderr,
		OutTerminal: term.IsTerminal(int(os.Stdout.Fd())),
		ErrTerminal: term.IsTerminal(int(os.Stderr.Fd())),
		InTerminal:  term.IsTerminal(int(os.Stdin.Fd())),

		ProgressInterval: progressInterval,
	})
	stop()
	os.Exit(code)
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string, s cli.Streams) int {
	if slices.Equal(args, []string{"--version"}) {
		args = []string{"version"}
	}

	root := newRootCmd(s, subcommandsFor(args))
	root.SetArgs(moveNegativeNumbersAfterFlags(args))
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return cli.ExitOK
	}
	if fileops.IsErrno(err, syscall.EPIPE) {
		// The reader of stdout, such as "head", has closed the pipe. That is not a failure.
		return cli.ExitOK
	}
	if errors.Is(err, context.Canceled) {
		err = cli.Failuref("interrupted")
	}
	err = cli.NameFlag(cmd, err)
	code := cli.ExitCode(err)
	cli.ReportError(s.Err, cmd, err)
	suggest.Report(ctx, s.Err, cmd, args, err)
	return code
}
