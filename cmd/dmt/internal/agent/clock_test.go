package agent

import (
	"io"
	"log/slog"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// spyOnClockChecks returns a channel that receives, for each clock check, the number of values that
// c has recorded before it.
func spyOnClockChecks(t *testing.T, c *client.Client) chan uint64 {
	checks := make(chan uint64, 100)
	checkClock := clienthook.CheckClock
	t.Cleanup(func() { clienthook.CheckClock = checkClock })
	clienthook.CheckClock = func(recorder any) {
		checkClock(recorder)
		checks <- c.Stats().Values
	}
	return checks
}

func wantClockChecks(t *testing.T, checks chan uint64, want ...uint64) {
	t.Helper()
	var got []uint64
	for len(checks) > 0 {
		got = append(got, <-checks)
	}
	if !slices.Equal(got, want) {
		t.Errorf("values recorded before each clock check = %v, want %v", got, want)
	}
}

func TestReadLines_ChecksTheClockForEachRead(t *testing.T) {
	k, c := testSink(t, 1)
	checks := spyOnClockChecks(t, c)
	if err := k.readLines(io.MultiReader(strings.NewReader("a 1\na 2\n"), strings.NewReader("a 3\n")), ""); err != nil {
		t.Fatal(err)
	}
	wantClockChecks(t, checks, 0, 2, 3)
}

func TestSocket_ChecksTheClockForEachDatagram(t *testing.T) {
	f := func(network string, s *socket, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		defer closeSockets([]*socket{s})
		k, c := testSink(t, 1)
		checks := spyOnClockChecks(t, c)
		conn, err := net.Dial(network, s.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		for _, datagram := range []string{"a:1|ms\na:2|ms", "a:3|ms"} {
			if _, err := conn.Write([]byte(datagram)); err != nil {
				t.Fatal(err)
			}
		}

		done := make(chan error)
		go func() { done <- s.read(k) }()
		for c.Stats().Values < 3 {
			time.Sleep(time.Millisecond)
		}
		if err := s.stop(); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		wantClockChecks(t, checks, 0, 2)
	}

	udp, err := openUDP(t.Context(), net.IPv4(127, 0, 0, 1), "0", minBufferBytes, slog.New(slog.DiscardHandler))
	f("udp", udp, err)
	if runtime.GOOS != "windows" {
		unix, err := listenUnix(testenv.SocketPath(t))
		f("unixgram", unix, err)
	}
}
