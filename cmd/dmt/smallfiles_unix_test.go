//go:build unix

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
)

// wantShortUsageError runs a command that must fail with a short usage error that contains want.
func wantShortUsageError(t *testing.T, want string, args ...string) {
	t.Helper()
	var out strings.Builder
	code := run(t.Context(), args, cli.Streams{In: strings.NewReader(""), Out: &out, Err: &out})
	if code != cli.ExitUsage || out.Len() > 4000 || !strings.Contains(out.String(), want) {
		t.Errorf("dmt %q: exit code %d and %d bytes, %.500q; want 2 and a short error with %q", args, code, out.Len(), out.String(), want)
	}
}

func TestSmallFiles_AreRejectedPastTheirLimit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	large := filepath.Join(dir, "large")
	if err := os.WriteFile(large, []byte(strings.Repeat("x", fileops.MaxSettingsBytes+1)), 0o600); err != nil {
		t.Fatal(err)
	}
	serve := []string{"serve", "--dir", filepath.Join(dir, "data"), "--addr", "127.0.0.1:0"}
	upstream := slices.Concat(serve, []string{"--prometheus-upstream", "https://127.0.0.1:1"})
	for _, file := range []string{large, "/dev/zero"} {
		f := func(limit string, command []string, flags ...string) {
			t.Helper()
			wantShortUsageError(t, file+" is larger than the limit of "+limit, slices.Concat(command, flags, []string{file})...)
		}
		status := []string{"status", "--addr", "127.0.0.1:1"}
		f("4 MiB", []string{"agent"}, "--config")
		f("4 MiB", serve, "--config")
		f("4 MiB", serve, "--retention")
		f("4 MiB", serve, "--member-secret-file")
		f("4 MiB", status, "--ca")
		f("4 MiB", status, "--ca", file, "--key", file, "--cert")
		f("64 KiB", status, "--token-file")
		f("64 KiB", upstream, "--prometheus-upstream-token-file")
		f("64 KiB", upstream, "--prometheus-upstream-user", "u", "--prometheus-upstream-password-file")
		f("4 MiB", upstream, "--prometheus-upstream-ca")
	}
}

func TestSmallFiles_ErrorsAreBrief(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f := func(flag, content, want string) {
		t.Helper()
		path := filepath.Join(dir, "f")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		wantShortUsageError(t, want, "serve", "--dir", filepath.Join(dir, "data"), "--addr", "127.0.0.1:0", flag, path)
	}
	long := strings.Repeat("x", 60_000)
	f("--config", long+long, "f:1: the line is longer than 64 KiB")
	f("--config", long, "is not of the form name = value")
	f("--config", long+" = 1", "is not a setting")
	f("--config", "max-nodes = "+long, "must be an integer")
	f("--config", "log-level = "+long, "log-level")
	f("--config", strings.Repeat("bad\n", 100_000), "f:11: too many errors")
	f("--retention", "10s "+long[:4000], "is neither node=AGE nor fleet=AGE")
}
