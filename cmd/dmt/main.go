// Dmt is the Distributed Median Tracker: a member of a cluster, a client of
// one, and a demonstration of both, in one binary.
//
// Results go to stdout, everything else to stderr. The exit code says what
// kind of end it was, see the constants in exit.go. Flags have twins in the
// environment: --addr is DMT_ADDR. Which command takes which is in flags.go.
package main

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"
	_ "time/tzdata" // for machines without zone files

	"golang.org/x/term"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func main() {
	// By default a panic or a fatal runtime error exits with code 2, which means a usage
	// error here and which the systemd units do not restart. Die of SIGABRT instead.
	debug.SetTraceback("crash")

	// The first signal asks for a clean stop; a second one ends the process at
	// once, because the handler is gone by then.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop)
	code := run(ctx, os.Args[1:], cli.Streams{
		In:          cli.Until(ctx, os.Stdin),
		Out:         os.Stdout,
		Err:         os.Stderr,
		OutTerminal: term.IsTerminal(int(os.Stdout.Fd())),
		ErrTerminal: term.IsTerminal(int(os.Stderr.Fd())),
		InTerminal:  term.IsTerminal(int(os.Stdin.Fd())),
	})
	stop()
	os.Exit(code)
}

// run executes one command line and returns the exit code.
func run(ctx context.Context, args []string, s cli.Streams) int {
	root := newRootCmd(s)
	root.SetArgs(shieldNegatives(args))
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return cli.ExitOK
	}
	if errors.Is(err, syscall.EPIPE) {
		// Whoever read the output, "head" for one, has seen enough.
		return cli.ExitOK
	}
	if errors.Is(err, context.Canceled) {
		err = cli.Failuref("interrupted")
	}
	err = cli.NameFlag(cmd, err)
	code := cli.ExitCode(err)
	cli.Report(s.Err, err)
	return code
}
