package agent

import (
	"context"
	"errors"
	"net"
	"os"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestListenUDP_RequiresLoopback(t *testing.T) {
	f := func(address string, insecure bool, want int) {
		t.Helper()
		s, err := listenUDP(t.Context(), address, insecure)
		if err == nil {
			err = closeSockets([]*socket{s})
		}
		if cli.ExitCode(err) != want {
			t.Errorf("listen on %q: %v, want exit code %d", address, err, want)
		}
	}
	f("127.0.0.1:0", false, cli.ExitOK)
	f("localhost:0", false, cli.ExitOK)
	f(":0", false, cli.ExitUsage)
	f("0.0.0.0:0", false, cli.ExitUsage)
	f("[::]:0", false, cli.ExitUsage)
	f("192.0.2.1:0", false, cli.ExitUsage)
	f("127.0.0.1", false, cli.ExitUsage)
	f("127.0.0.1:99999", false, cli.ExitFailure)
}

// The agent's unit retries a failure, but not a usage error. Only a well-formed name can resolve later.
func TestListenUDP_UnresolvedNameIsNoUsageError(t *testing.T) {
	original := net.DefaultResolver
	t.Cleanup(func() { net.DefaultResolver = original })
	net.DefaultResolver = &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("network is unreachable")
	}}

	for address, want := range map[string]int{
		"web-1.invalid:8125":  cli.ExitFailure,
		"1st_node.test.:8125": cli.ExitFailure,
		"web-1.invalid":       cli.ExitUsage,
		"web 1:8125":          cli.ExitUsage,
		"udp://web-1:8125":    cli.ExitUsage,
		"127.0.0.256:8125":    cli.ExitUsage,
		"[::g]:8125":          cli.ExitUsage,
	} {
		_, err := listenUDP(t.Context(), address, true)
		if got := cli.ExitCode(err); got != want {
			t.Errorf("listen on %q: exit code %d (%v), want %d", address, got, err, want)
		}
	}
}

func TestListenUnix_ReplacesOnlyStaleSockets(t *testing.T) {
	path := testenv.SocketPath(t)
	first, err := listenUnix(path)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o722 {
		t.Errorf("mode %v, %v, want that other users may write", info.Mode(), err)
	}
	if _, err := listenUnix(path); cli.ExitCode(err) != cli.ExitFailure {
		t.Errorf("a socket in use: %v, want exit code 1", err)
	}
	if err := first.conn.Close(); err != nil { // like a killed agent, this leaves the socket file behind
		t.Fatal(err)
	}
	second, err := listenUnix(path)
	if err != nil {
		t.Fatalf("a socket left behind: %v", err)
	}
	if err := closeSockets([]*socket{second}); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := listenUnix(path); cli.ExitCode(err) != cli.ExitUsage {
		t.Errorf("a file that is no socket: %v, want exit code 2", err)
	}
}
