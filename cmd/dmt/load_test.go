package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestLoad_ResumesAfterInterrupt(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := bulkCluster(t)
	rows := testenv.Rounds(80_000, 200_000)
	timeoutStep := time.Duration(testenv.Rounds(40, 100)) * time.Millisecond // in proportion to the rows
	name := writeRows(t, rows)
	load := func(ctx context.Context) (int, string) {
		var out, stderr bytes.Buffer
		code := run(ctx, []string{"load", name, "--metric", "m", "--addr", addrs, "-o", "csv"}, cli.Streams{Out: &out, Err: &stderr})
		return code, out.String() + stderr.String()
	}
	for try := range 5 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(try+1)*timeoutStep)
		code, text := load(ctx)
		cancel()
		t.Logf("exits with %d: %s", code, text)
	}
	if code, text := load(t.Context()); code != cli.ExitOK {
		t.Fatalf("exits with %d: %s", code, text)
	}
	var out bytes.Buffer
	if code := run(t.Context(), []string{"metrics", "m", "--addr", addrs, "-o", "csv"}, cli.Streams{Out: &out, Err: &out}); code != cli.ExitOK || !strings.Contains(out.String(), fmt.Sprintf("m,%d,", rows)) {
		t.Errorf("exits with %d: %s, want %d values", code, out.String(), rows)
	}
}

func TestLoad_InterruptedWhileReadingStdin(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	in, out := io.Pipe() // the pipe is never closed
	go func() {
		_, _ = io.WriteString(out, "time,node,value\n1795428000,a,1\n")
		interrupt()
	}()
	var stderr bytes.Buffer
	code := run(ctx, []string{"load", "-", "--metric", "m", "--check"}, cli.Streams{In: cli.ReaderUntil(ctx, in), Out: &stderr, Err: &stderr})
	if code != cli.ExitFailure || stderr.String() != "dmt: interrupted\n" {
		t.Errorf("exits with %d: %s", code, stderr.String())
	}
}

// writeRows creates a CSV file with rows for 50 nodes within two hours.
func writeRows(t *testing.T, rows int) (name string) {
	t.Helper()
	var text strings.Builder
	text.WriteString("time,node,value\n")
	for i := range rows {
		fmt.Fprintf(&text, "%d,web-%d,%d\n", 1795428000+i%7200, i%50, i)
	}
	name = filepath.Join(t.TempDir(), "rows.csv")
	if err := os.WriteFile(name, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
