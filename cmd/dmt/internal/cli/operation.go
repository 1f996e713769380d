package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
)

const (
	// DefaultStallTimeout is the default of --stall-timeout. It must exceed the steps that cannot report
	// progress, such as the sync of a large file. A smaller value notices a hung disk sooner.
	DefaultStallTimeout = 30 * time.Minute

	// cleanUpTimeout is how long a stalled operation may take to return, and to remove its temporary files.
	// It is then abandoned, because a call that blocks on a disk or a pipe cannot be cancelled.
	cleanUpTimeout = 5 * time.Second

	// dirPollInterval is the time between two measurements of a directory that an operation writes to.
	dirPollInterval = time.Second
)

// StallLimit holds the flag --stall-timeout of a command whose duration grows with the state file.
type StallLimit struct{ Timeout time.Duration }

// Flags declares --stall-timeout.
func (l *StallLimit) Flags(cmd *cobra.Command) {
	DurationVar(cmd.Flags(), &l.Timeout, "stall-timeout", DefaultStallTimeout, "fail after this time without progress")
}

// Validate returns a usage error if the flag is invalid.
func (l *StallLimit) Validate() error {
	if l.Timeout <= 0 {
		return BadFlagf("stall-timeout", "%v is not positive", l.Timeout)
	}
	return nil
}

// Run calls f and returns its error. If f reports no progress for the timeout, Run cancels its context and
// returns an error that wraps a *progress.StallError. f may then still be running, so the caller must not
// read any variable that f sets.
func (l *StallLimit) Run(ctx context.Context, s Streams, f func(context.Context, *Operation) error) error {
	if err := l.Validate(); err != nil {
		return err
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := make(chan error, 1)
	op := &Operation{lines: ProgressLines{Streams: s}}
	op.watchdog = progress.NewWatchdog(l.Timeout, func(err error) { stalled <- err })
	defer op.watchdog.Stop()

	returned := make(chan error, 1)
	go func() { returned <- f(ctx, op) }()

	var stall error
	select {
	case err := <-returned:
		return err
	case stall = <-stalled:
		stall = op.withLastReport(stall)
		cancel(stall)
	}

	select {
	case err := <-returned:
		// An error that also wraps the cancellation would be reported as an interrupt by the user.
		addsDetails := errors.Is(err, stall) && !errors.Is(err, context.Canceled)
		if err == nil || addsDetails {
			return err
		}
	case <-time.After(cleanUpTimeout):
	}
	return stall
}

// RunOffline is Run for an operation on local files. A stall has exit code 1, since no cluster is involved.
func (l *StallLimit) RunOffline(ctx context.Context, s Streams, f func(context.Context, *Operation) error) error {
	err := l.Run(ctx, s, f)
	if IsStall(err) {
		return Failure{Err: err}
	}
	return err
}

// IsStall reports whether an operation has failed because it made no progress.
func IsStall(err error) bool { return errors.As(err, new(*progress.StallError)) }

// Operation receives the progress of a long operation, and prints it to stderr as ProgressLines does. It is
// safe for concurrent use.
type Operation struct {
	watchdog *progress.Watchdog

	linesMu sync.Mutex // guards lines; apart from mu, because a write to stderr may block
	lines   ProgressLines

	mu         sync.Mutex // guards lastReport
	lastReport string
}

// Advance records progress without printing it.
func (op *Operation) Advance() { op.watchdog.Advance() }

// Report records progress, even if the text is unchanged, and may print it.
func (op *Operation) Report(task, text string) {
	op.watchdog.Advance()

	op.mu.Lock()
	op.lastReport = task + ": " + text
	op.mu.Unlock()

	op.linesMu.Lock()
	defer op.linesMu.Unlock()
	op.lines.Update(task, text)
}

// Pause suspends the timeout until the next progress. Use it while another program may take any time.
func (op *Operation) Pause() { op.watchdog.Pause() }

// RecordCounter returns a progress callback for the check of a file.
func (op *Operation) RecordCounter(task string) func(records uint64) {
	return func(records uint64) { op.Report(task, WithThousands(records)+" records checked") }
}

// ByteCounter returns a writer that reports the number of bytes written to it. total is 0 if unknown.
func (op *Operation) ByteCounter(task string, total int64) io.Writer {
	var count int64
	return writerFunc(func(p []byte) (int, error) {
		count += int64(len(p))
		text := Size(count)
		if total > 0 {
			text += " of " + Size(total)
		}
		op.Report(task, text)
		return len(p), nil
	})
}

// WatchDir reports the growth of the files in a data directory as progress, until stop is called.
func (op *Operation) WatchDir(dir string) (stop func()) {
	var written int64
	previous := dirSizeBytes(dir, 1)
	return progress.Every(dirPollInterval, func() {
		size := dirSizeBytes(dir, 1)
		if size > previous {
			written += size - previous
			op.Report(dir, Size(written)+" written")
		}
		previous = size
	})
}

// dirSizeBytes returns the total size of the files in dir, and in depth levels of directories below it. It skips
// files that vanish or are inaccessible.
func dirSizeBytes(dir string, depth int) (total int64) {
	entries, _ := os.ReadDir(dir) // the directory need not exist yet
	for _, entry := range entries {
		info, err := os.Stat(filepath.Join(dir, entry.Name()))
		switch {
		case err != nil:
		case !info.IsDir():
			total += info.Size()
		case depth > 0:
			total += dirSizeBytes(filepath.Join(dir, entry.Name()), depth-1)
		}
	}
	return total
}

func (op *Operation) withLastReport(stall error) error {
	op.mu.Lock()
	defer op.mu.Unlock()
	if op.lastReport == "" {
		return stall
	}
	return fmt.Errorf("%w (%s)", stall, op.lastReport)
}
