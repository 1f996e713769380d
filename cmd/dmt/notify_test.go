package main

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/loopback"
)

// TestNotify_SaysWhenItWorksAndWhenItEnds plays systemd for the commands that it runs.
func TestNotify_SaysWhenItWorksAndWhenItEnds(t *testing.T) {
	t.Parallel()
	f := func(args string, want ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		dir := t.TempDir()
		place := filepath.Join(dir, "notify")
		supervisor, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: place, Net: "unixgram"})
		if err != nil {
			t.Fatal(err)
		}
		defer supervisor.Close()
		if err := supervisor.SetReadDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		var stderr lineBuffer
		cmd := exec.CommandContext(ctx, "dmt", strings.Fields(args)...)
		cmd.Dir, cmd.Stderr, cmd.Env = dir, &stderr, append(os.Environ(), "NOTIFY_SOCKET="+place)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		said := make([]byte, 1024)
		for i, next := range want {
			n, err := supervisor.Read(said)
			if got := string(said[:n]); err != nil || got != next {
				t.Errorf("%s: tells %q, %v, want %q\n%s", args, got, err, next, &stderr)
			}
			if i == len(want)-2 {
				if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
					t.Error(err)
				}
			}
		}
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v\n%s", args, err, &stderr)
		}
	}
	f("serve --addr 127.0.0.1:0", "READY=1\nSTATUS=waiting for a leader", "STATUS=ready", "STOPPING=1\nSTATUS=stopping")
	gone, err := loopback.FreeAddrs(1)
	if err != nil {
		t.Fatal(err)
	}
	f("agent --statsd 127.0.0.1:0 --node web-1 --addr "+gone[0], "READY=1", "STOPPING=1")
}
