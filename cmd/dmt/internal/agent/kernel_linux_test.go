package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// floodedSocket returns an unread socket with a small buffer, after sending it the given number of
// datagrams.
func floodedSocket(t *testing.T, datagrams int, log *strings.Builder) *socket {
	t.Helper()
	a := &options{statsdAddr: "127.0.0.1:0", socketBufferBytes: minBufferBytes}
	sockets, err := a.listen(t.Context(), slog.New(slog.NewTextHandler(log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("udp", sockets[0].addr)
	if err != nil {
		t.Fatal(err)
	}
	for range datagrams {
		if _, err := conn.Write([]byte("a:1|ms")); err != nil {
			t.Fatal(err)
		}
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
	return sockets[0]
}

func TestSocket_CountsEveryDatagramAsReadOrDropped(t *testing.T) {
	const sent = 2000
	var log strings.Builder
	s := floodedSocket(t, sent, &log)
	k, _ := testSink(t, 1)
	// Simulate an agent that was paused past its drain deadline, with no datagram after the drops.
	if err := s.conn.SetReadDeadline(time.Now().Add(-time.Second)); err != nil {
		t.Fatal(err)
	}
	if err := s.read(k); err != nil {
		t.Fatal(err)
	}
	if err := closeSockets([]*socket{s}); err != nil {
		t.Fatal(err)
	}
	if errors.Is(s.drops.err, syscall.ENOPROTOOPT) {
		t.Skip("this kernel or emulator has no counter of drops")
	}
	dropped := sent - k.packetCount
	got, err := json.Marshal(summary{udpResult: newUDPResult([]*socket{s})})
	want := fmt.Sprintf(`"kernel_dropped":"%d","receive_buffer":"65536"`, dropped)
	if err != nil || k.packetCount == 0 || dropped == 0 || !strings.Contains(string(got), want) {
		t.Errorf("%d of %d read, summary = %s, %v, want %s", k.packetCount, sent, got, err, want)
	}
	for _, want := range []string{"level=WARN", fmt.Sprint("total=", dropped), "--statsd-buffer 262144", "net.core.rmem_max=262144"} {
		if strings.Count(log.String(), want) != 1 {
			t.Errorf("log = %s, want %s once", &log, want)
		}
	}
}

func TestReadInputs_ReportsTheLastDropsOnce(t *testing.T) {
	s := floodedSocket(t, 2000, new(strings.Builder))
	k, _ := testSink(t, 1)
	r := new(lossRecorder)
	k.client = r

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := new(options).readInputs(ctx, cli.Streams{Out: io.Discard}, k, []*socket{s}); err != nil {
		t.Fatal(err)
	}
	if errors.Is(s.drops.err, syscall.ENOPROTOOPT) {
		t.Skip("this kernel or emulator has no counter of drops")
	}

	s.drops.reportDrops(k)
	if got, want := strings.Join(r.losses, ","), fmt.Sprint(" kernel_dropped ", 2000-k.packetCount); got != want {
		t.Errorf("reported %q, want %q", got, want)
	}
}

func TestDropMonitor_SurvivesTheWrapOfTheCounter(t *testing.T) {
	s := floodedSocket(t, 0, new(strings.Builder))
	s.drops.kernelDropCounter, s.drops.droppedDatagrams = math.MaxUint32-1, math.MaxUint32-1
	s.drops.checkDrops()
	err := closeSockets([]*socket{s})
	if errors.Is(s.drops.err, syscall.ENOPROTOOPT) {
		t.Skip("this kernel or emulator has no counter of drops")
	}
	if err != nil || s.drops.droppedDatagrams != 1<<32 {
		t.Errorf("dropped = %d, %v, want 2^32", s.drops.droppedDatagrams, err)
	}
}

func TestDropMonitor_AdvisesRaisingTheSysctl(t *testing.T) {
	m := &dropMonitor{requestedBufferBytes: 4 << 20, grantedBufferBytes: 212992}
	if got := m.bufferAdvice(); !strings.HasSuffix(got, "sysctl -w net.core.rmem_max=4194304") || strings.Contains(got, bufferFlag) {
		t.Errorf("advice = %q, want only the sysctl", got)
	}
}

func TestSummary_ReportsUncountableDrops(t *testing.T) {
	r := summary{udpResult: newUDPResult([]*socket{{drops: &dropMonitor{err: net.ErrClosed}}})}
	for output, want := range map[*cli.Output]string{{Format: "table"}: "cannot be counted", {Format: "json"}: `"kernel_dropped":null`} {
		var out strings.Builder
		if err := r.write(cli.Streams{Out: &out}, output); err != nil || !strings.Contains(out.String(), want) {
			t.Errorf("summary = %s, %v, want %s", &out, err, want)
		}
	}
}

func TestSocket_ChecksTheClockWhileDraining(t *testing.T) {
	s := floodedSocket(t, 2, new(strings.Builder))
	defer closeSockets([]*socket{s})
	k, c := testSink(t, 1)
	checks := spyOnClockChecks(t, c)
	if err := s.drain(k, make([]byte, maxPacket+1)); err != nil {
		t.Fatal(err)
	}
	wantClockChecks(t, checks, 0, 1)
}
