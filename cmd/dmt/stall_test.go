package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestRestore_WaitsForAPipeUntilItStalls(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "restored")
	synctest.Test(t, func(t *testing.T) {
		stdin, backup := io.Pipe()
		defer backup.Close()
		go func() {
			time.Sleep(time.Hour) // the backup is being verified
			for range 10 {
				backup.Write(make([]byte, 1<<10))
				time.Sleep(50 * time.Second)
			}
		}()

		a := &restoreArgs{file: "standard input", dir: dir, stdin: true, stall: cli.StallLimit{Timeout: time.Minute}}
		err := runRestore(t.Context(), cli.Streams{In: stdin, Out: io.Discard, Err: io.Discard}, a)

		want := fmt.Sprintf("no progress for 1m (%s: 10.0 KiB written)", dir)
		if fmt.Sprint(err) != want || cli.ExitCode(err) != cli.ExitFailure {
			t.Errorf("restore = %v, exit code %d, want %s and %d", err, cli.ExitCode(err), want, cli.ExitFailure)
		}
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("after the stall, Stat(%s) = %v, want no directory", dir, err)
		}
	})
}

func TestCompact_WaitsWhileTheCopyGrows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := func(member string, copiedBytes func(poll int64) int64, want string) {
			t.Helper()
			limit := cli.StallLimit{Timeout: time.Minute}
			err := limit.Run(t.Context(), cli.Streams{Err: io.Discard}, func(ctx context.Context, op *cli.Operation) error {
				report := compactionReporter(op, member)
				for poll := int64(0); poll < 100 && ctx.Err() == nil; poll++ {
					report(copiedBytes(poll))
					time.Sleep(3 * time.Second)
				}
				return ctx.Err()
			})
			if fmt.Sprint(err) != want {
				t.Errorf("compacting the %s member = %v, want %s", member, err, want)
			}
		}
		f("working", func(poll int64) int64 { return poll / 10 }, "<nil>")
		f("hung", func(int64) int64 { return 1 << 20 }, "no progress for 1m (hung: 1.0 MiB copied)")
	})
}
