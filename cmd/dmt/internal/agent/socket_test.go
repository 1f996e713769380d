package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestListenUDP_RequiresLoopback(t *testing.T) {
	f := func(address string, insecure bool, want int) {
		t.Helper()
		a := &options{statsdAddr: address, insecure: insecure, socketBufferBytes: minBufferBytes}
		sockets, err := a.listen(t.Context(), slog.New(slog.DiscardHandler))
		if err == nil {
			err = closeSockets(sockets)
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
func TestResolveUDP_UnresolvedNameIsNoUsageError(t *testing.T) {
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
		_, _, err := resolveUDP(t.Context(), address, true)
		if got := cli.ExitCode(err); got != want {
			t.Errorf("listen on %q: exit code %d (%v), want %d", address, got, err, want)
		}
	}
}

// parseIPs parses addresses that are separated by spaces.
func parseIPs(list string) (ips []net.IP) {
	for _, text := range strings.Fields(list) {
		ips = append(ips, net.ParseIP(text))
	}
	return ips
}

func skipWithoutIPv6(t *testing.T) {
	t.Helper()
	conn, err := net.ListenPacket("udp", "[::1]:0")
	if err != nil {
		t.Skipf("needs ::1: %v", err)
	}
	conn.Close()
}

// A name with both loopback addresses receives at both, on one port. The output and the log are those of one socket.
func TestListenUDP_ReceivesInBothFamilies(t *testing.T) {
	skipWithoutIPv6(t)
	f := func(ips []net.IP) {
		t.Helper()
		var log, out strings.Builder
		logger := slog.New(slog.NewTextHandler(&log, nil))
		var sockets []*socket
		var err error
		for try := 0; try < 5 && len(sockets) < 2; try++ { // another process may have the port in the other family
			log.Reset()
			if sockets, err = listenUDP(t.Context(), ips, "0", minBufferBytes, logger); err != nil {
				t.Fatal(err)
			}
			defer closeSockets(sockets)
		}
		if len(sockets) != 2 {
			t.Fatalf("listen on %v: %d sockets, want 2; log: %s", ips, len(sockets), &log)
		}

		_, port, _ := net.SplitHostPort(sockets[0].addr)
		for i, s := range sockets {
			if want := net.JoinHostPort(ips[i].String(), port); s.addr != want {
				t.Fatalf("socket %d is at %s, want %s", i, s.addr, want)
			}
			conn, err := net.Dial("udp", s.addr)
			if err != nil {
				t.Fatal(err)
			}
			_, writeErr := conn.Write([]byte("a:1|ms"))
			deadlineErr := s.conn.SetReadDeadline(time.Now().Add(time.Minute))
			_, readErr := s.conn.Read(make([]byte, maxPacket))
			if err := errors.Join(writeErr, deadlineErr, readErr, conn.Close()); err != nil {
				t.Errorf("datagram to %s: %v", s.addr, err)
			}
			if s.drops.log != logger {
				t.Errorf("drops at %s are not logged", s.addr)
			}
		}

		err = announceSockets(cli.Streams{Out: &out}, append(sockets, &socket{addr: "statsd.sock"}))
		if want := "ready\n" + sockets[0].addr + ",statsd.sock\n"; err != nil || out.String() != want {
			t.Errorf("announceSockets prints %q, %v, want %q", &out, err, want)
		}
		if strings.Count(log.String(), "UDP receive buffer") != 1 {
			t.Errorf("log = %s, want the receive buffer once", &log)
		}
	}
	f(parseIPs("::1 127.0.0.1"))
	f(parseIPs("127.0.0.1 ::1"))
}

func TestListenUDP_WarnsIfTheSecondSocketFails(t *testing.T) {
	skipWithoutIPv6(t)
	taken, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	_, port, _ := net.SplitHostPort(taken.LocalAddr().String())

	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	sockets, err := listenUDP(t.Context(), parseIPs("::1 127.0.0.1"), port, minBufferBytes, logger)
	if err != nil || len(sockets) != 1 {
		t.Fatalf("listenUDP = %d sockets, %v, want 1", len(sockets), err)
	}
	defer closeSockets(sockets)
	if !strings.Contains(log.String(), "level=WARN") || !strings.Contains(log.String(), taken.LocalAddr().String()) {
		t.Errorf("log = %s, want a warning that names %s", &log, taken.LocalAddr())
	}
}

func TestOtherLoopback_IsNeverPublic(t *testing.T) {
	for ips, want := range map[string]string{
		"::1 127.0.0.1":             "127.0.0.1",
		"127.0.0.1 127.0.1.1 ::1":   "::1",
		"::1 192.0.2.1 127.0.1.1":   "127.0.1.1",
		"127.0.0.1":                 "",
		"127.0.0.1 127.0.1.1":       "",
		"::1 192.0.2.1":             "",
		"2001:db8::1 127.0.0.1":     "",
		"2001:db8::1 192.0.2.1":     "",
		"127.0.0.1 ::ffff:7f00:101": "",
	} {
		if got := otherLoopback(parseIPs(ips)); !got.Equal(net.ParseIP(want)) {
			t.Errorf("otherLoopback(%s) = %v, want %q", ips, got, want)
		}
	}
}

func TestNewUDPResult_AddsUpTheDrops(t *testing.T) {
	unix := &socket{}
	udp := func(dropped uint64) *socket {
		return &socket{drops: &dropMonitor{droppedDatagrams: dropped, grantedBufferBytes: minBufferBytes}}
	}
	if r := newUDPResult([]*socket{udp(3), udp(4), unix}); *r.KernelDropped != 7 || r.ReceiveBuffer != minBufferBytes {
		t.Errorf("%d drops and a buffer of %d bytes, want 7 and %d", *r.KernelDropped, r.ReceiveBuffer, minBufferBytes)
	}
	if r := newUDPResult([]*socket{unix}); r != nil {
		t.Errorf("result without UDP = %v, want nil", r)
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

func TestListenUnix_LeavesTheSocketsOfOthers(t *testing.T) {
	path := testenv.SocketPath(t)
	agent, err := listenUnix(path)
	if err != nil {
		t.Fatal(err)
	}

	// Another program takes the path while the agent runs.
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	other, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	if err := closeSockets([]*socket{agent}); err != nil {
		t.Errorf("closeSockets = %v, want nil", err)
	}
	if _, err := listenUnix(path); cli.ExitCode(err) != cli.ExitFailure {
		t.Errorf("listenUnix at a live stream socket = %v, want a failure", err)
	}
}
