package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
)

func TestStallLimit_RunsAsLongAsThereIsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr strings.Builder
		limit := StallLimit{Timeout: time.Minute}
		err := limit.Run(t.Context(), Streams{Err: &stderr, ProgressInterval: 2 * time.Second}, func(ctx context.Context, op *Operation) error {
			op.Pause()
			time.Sleep(time.Hour)

			received, checked := op.ByteCounter("receiving", 200<<10), op.RecordCounter("file")
			for range 200 {
				received.Write(make([]byte, 1<<10))
				time.Sleep(59 * time.Second)
			}
			for range 200 {
				checked(4096) // a stage that counts no records
				time.Sleep(59 * time.Second)
			}
			return ctx.Err()
		})

		if want := "receiving: 200.0 KiB of 200.0 KiB\nfile: 4,096 records checked\n"; err != nil || !strings.HasSuffix(stderr.String(), want) {
			t.Errorf("Run = %v with the output\n%s\nwant success, and at the end\n%s", err, &stderr, want)
		}
	})
}

func TestStallLimit_FailsWithoutProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limit := StallLimit{Timeout: time.Minute}
		f := func(name string, run func(context.Context, Streams, func(context.Context, *Operation) error) error,
			block func(context.Context), wantTook time.Duration, wantCode int,
		) {
			t.Helper()
			began := time.Now()
			err := run(t.Context(), Streams{Err: io.Discard}, func(ctx context.Context, op *Operation) error {
				op.Report("checking", "7 records")
				block(ctx)
				return fmt.Errorf("gave up: %w; last try: %w", context.Cause(ctx), ctx.Err()) // as the client does
			})

			var report strings.Builder
			ReportError(&report, nil, err)
			took, text := time.Since(began), report.String()
			isClear := strings.HasPrefix(text, "dmt: no progress for 1m (checking: 7 records)\n") && strings.Contains(text, "--stall-timeout")
			if took != wantTook || ExitCode(err) != wantCode || !isClear {
				t.Errorf("%s: exit code %d after %v with %q, want %d after %v", name, ExitCode(err), took, text, wantCode, wantTook)
			}
		}

		disk := make(chan struct{})
		defer close(disk)
		f("cancellable", limit.Run, func(ctx context.Context) { <-ctx.Done() }, time.Minute, ExitUnavailable)
		f("hung disk", limit.RunOffline, func(context.Context) { <-disk }, time.Minute+cleanUpTimeout, ExitFailure)
	})
}

func TestOperation_GrowingFilesAreProgress(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		limit := StallLimit{Timeout: time.Minute}
		err := limit.Run(t.Context(), Streams{Err: io.Discard}, func(ctx context.Context, op *Operation) error {
			defer op.WatchDir(dir)()
			Must(os.Mkdir(filepath.Join(dir, "group-0"), 0o700))
			for i := range 10 {
				Must(os.WriteFile(filepath.Join(dir, "group-0", fmt.Sprint(i)), make([]byte, 1<<10), 0o600))
				time.Sleep(50 * time.Second)
			}
			<-ctx.Done()
			return ctx.Err()
		})

		if want := fmt.Sprintf("no progress for 1m (%s: 10.0 KiB written)", dir); fmt.Sprint(err) != want {
			t.Errorf("Run = %v, want %s", err, want)
		}
	})
}

func TestConnection_LongCommandHasOnlyAnExplicitTimeout(t *testing.T) {
	var c Connection
	cmd := new(cobra.Command)
	c.Flags(cmd)
	c.RemoveDefaultTimeout(cmd)
	if c.Timeout != NoTimeout {
		t.Errorf("default timeout = %v, want none", c.Timeout)
	}

	if err := cmd.ParseFlags([]string{"--timeout", "30m"}); err != nil || c.Timeout != 30*time.Minute {
		t.Errorf("--timeout 30m = %v, %v", c.Timeout, err)
	}
}
