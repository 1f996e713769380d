package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// startSkewedServer starts a one-member cluster whose wall clock is ahead by the duration stored in
// ahead.
func startSkewedServer(t testing.TB) (addr string, ahead *atomic.Int64) {
	t.Helper()
	ahead = new(atomic.Int64)
	srv, err := server.Start(t.Context(), server.Options{Listen: "127.0.0.1:0", Raft: raftfsm.Options{
		Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.StandardTiers(),
		Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := srv.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
	})
	if err := srv.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	return srv.Addr(), ahead
}

// runAt runs one command against addr and returns its exit code and output.
func runAt(t testing.TB, addr string, s cli.Streams, args ...string) (code int, out, stderr string) {
	t.Helper()
	var o, e bytes.Buffer
	s.Out, s.Err = &o, &e
	if s.In == nil {
		s.In = strings.NewReader("")
	}
	code = run(t.Context(), append(args, "--addr", addr), s)
	return code, o.String(), e.String()
}

// While the wall clock is years ahead, expiry is suspended. After the operator resets the log
// clock, all values from before and during the jump are still there.
func TestClock_YearsAheadAndBack(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, ahead := startSkewedServer(t)
	want := func(code int, text string, args ...string) {
		t.Helper()
		got, out, stderr := runAt(t, addr, cli.Streams{}, args...)
		if got != code || !strings.Contains(out+stderr, text) {
			t.Fatalf("dmt %v exits with %d:\n%s%s\nwant %d and %q", args, got, out, stderr, code, text)
		}
	}
	want(cli.ExitOK, "counted 2", "add", "m", "1", "2", "--node", "a", "--at", "1h")
	ahead.Store(int64(10 * 365 * 24 * time.Hour))
	want(cli.ExitOK, "counted 1", "add", "m", "3", "--node", "a", "--at", "1h")
	want(cli.ExitOK, "held at", "clock")
	want(cli.ExitOK, "clock_held", "status")
	want(cli.ExitRefused, "correct the members' clocks first", "clock", "set", "1s")
	ahead.Store(0)
	want(cli.ExitOK, "held at", "clock") // the log clock does not move backwards on its own
	want(cli.ExitOK, "goes by the log clock", "clock", "set", "now")
	// While the member's clock is behind, the log clock stands still, however slowly this test runs.
	ahead.Store(int64(-5 * time.Minute))
	want(cli.ExitRefused, "is not earlier", "clock", "set", time.Now().Add(time.Second).UTC().Format(time.RFC3339))
	ahead.Store(0)
	want(cli.ExitOK, "counted 1", "add", "m", "4", "--node", "a")
	want(cli.ExitOK, ",4,1,4,", "query", "m", "-o", "csv")
	want(cli.ExitOK, "alarms     none", "status")

	// A correct jump is accepted instead of reset.
	ahead.Store(int64(3 * time.Hour))
	want(cli.ExitOK, "counted 1", "add", "m", "5", "--node", "a", "--at", "3h")
	want(cli.ExitOK, "held at", "clock")
	want(cli.ExitOK, "goes by the log clock", "clock", "accept")
	want(cli.ExitOK, ",5,1,5,", "query", "m", "-o", "csv")
}

func TestClockAccept_ListsTheExpiryAndRaisesAnAlarm(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr, ahead := startSkewedServer(t)
	want := func(code int, command string, patterns ...string) {
		t.Helper()
		got, out, stderr := runAt(t, addr, cli.Streams{}, strings.Fields(command)...)
		for _, pattern := range patterns {
			if got != code || !regexp.MustCompile(pattern).MatchString(stderr+out) {
				t.Fatalf("dmt %s exits with %d:\n%s%s\nwant %d and %s", command, got, stderr, out, code, pattern)
			}
		}
	}
	want(cli.ExitOK, "add debug_ms 1 --node a", "counted 1")
	want(cli.ExitOK, "retention limit debug_* 1d --yes", "debug_ms")
	want(cli.ExitOK, "clock accept", "^log clock")

	ahead.Store(int64(4 * 24 * time.Hour))
	want(cli.ExitOK, "add other 1 --node a --at 1h", "counted 1")
	listed := []string{
		`10s buckets per node expire from .* until .*in the future`, `1h buckets for the fleet expire from .* until [^,]*\n`,
		`all values of debug_ms, whose maximum age is 1d, expire from .* until .*in the future`,
	}
	want(cli.ExitOK, "clock accept --dry-run --json", append(listed, `"held":true`)...)
	want(cli.ExitOK, "query debug_ms -o csv", ",1,1,1,")
	want(cli.ExitOK, "clock accept", append(listed, "goes by the log clock")...)

	ahead.Store(0)
	want(cli.ExitOK, "clock set now", "goes by the log clock")
	want(cli.ExitOK, "retention unlimit debug_* --yes", "")
	want(cli.ExitOK, "status", `cutoff_ahead.*"debug_\*" has expired its names until 2`)
	want(cli.ExitRefused, "add debug_ms 1 --node a", "a retention rule has expired debug_ms")

	// The alarm names two ways out.
	want(cli.ExitOK, "add renamed_ms 1 --node a", "counted 1")
	want(cli.ExitOK, "query renamed_ms -o csv", ",1,1,1,")
	ahead.Store(int64(3 * 24 * time.Hour))
	want(cli.ExitOK, "add other 1 --node a", "counted 1")
	want(cli.ExitOK, "clock accept", "goes by the log clock")
	want(cli.ExitOK, "status", "alarms +none")
	want(cli.ExitOK, fmt.Sprint("add debug_ms 1 --node a --at ", time.Now().Add(3*24*time.Hour).Unix()), "counted 1")
}

func TestRetention_PromptsBeforeShortening(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	file := t.TempDir() + "/hour"
	writeFile(t, file, "10s node=1h fleet=1h\n1m node=1h fleet=1h\n10m node=1h fleet=1h\n1h node=1h fleet=1h\n1d node=1d fleet=1d\n")
	ask := func(answer string, want int, text string) {
		t.Helper()
		s := cli.Streams{In: strings.NewReader(answer), InTerminal: true, ErrTerminal: true}
		code, out, stderr := runAt(t, addr, s, "retention", "set", file)
		if code != want || !strings.Contains(out+stderr, text) || !strings.Contains(stderr, "Shorten the retention? [y/N]") {
			t.Errorf("answer %q: exits with %d:\n%s%s\nwant %d and %q", answer, code, out, stderr, want, text)
		}
	}
	ask("", cli.ExitFailure, "nothing was changed")
	ask("no\n", cli.ExitFailure, "nothing was changed")
	ask("\n", cli.ExitFailure, "nothing was changed")
	if _, out, _ := runAt(t, addr, cli.Streams{}, "retention"); !strings.Contains(out, "730d") {
		t.Errorf("after no: %s", out)
	}
	ask("Yes\n", cli.ExitOK, "10s   1h     1h ")
}

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
