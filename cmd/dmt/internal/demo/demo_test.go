package demo

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func startDemo(t *testing.T, duration time.Duration) *demo {
	t.Helper()
	a := &options{nodeCount: 200, duration: duration, seed: 1}
	d := &demo{args: a, dir: t.TempDir(), screen: newScreen(cli.Streams{Out: io.Discard, Err: io.Discard}), fleet: newFleet(a)}
	t.Cleanup(func() {
		if err := d.stop(); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	if err := d.start(t.Context()); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestStream_RestartsTheLeaderAfterTheDuration(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := startDemo(t, 40*time.Millisecond) // the duration ends before the first tick
	if err := d.runSimulation(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := d.checkFinalState(t.Context()); err != nil || d.failoverDuration == 0 {
		t.Errorf("verdict: %v, failover in %v; want success after a failover", err, d.failoverDuration)
	}
}

func TestIncident_IsFoundForEverySeed(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := startDemo(t, time.Second)
	began := time.Now()
	// The quick run has each route and each zone, and the full run each pair. Further seeds repeat these incidents.
	for seed := range uint64(testenv.Rounds(len(routes), len(routes)*len(zones))) {
		in := newIncident(seed, began.Add(-time.Duration(seed+1)*time.Hour))
		if err := errors.Join(in.plant(t.Context(), d.addrs), in.find(t.Context(), d.client, d.screen)); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
	}
	d.incident = newIncident(d.args.seed+1, d.incident.start.Add(incidentLength))
	d.fleet.advance(time.Second)
	if err := d.compareWithExactMedian(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := d.checkFinalState(t.Context()); err == nil || !strings.Contains(err.Error(), "did not find") {
		t.Errorf("verdict when another incident is expected = %v, want a failure", err)
	}
}

func TestRestartMember_MovesIfThePortIsTaken(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := startDemo(t, time.Second)
	d.servers[0].Kill()
	if other, err := net.Listen("tcp", d.addrs[0]); err == nil {
		defer other.Close()
		go func() {
			for conn, err := other.Accept(); err == nil; conn, err = other.Accept() {
				conn.Close()
			}
		}()
	} else if !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatal(err)
	}
	d.fleet.advance(time.Second)
	if err := d.restartMember(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.compareWithExactMedian(t.Context()), d.checkFinalState(t.Context())); err != nil {
		t.Error(err)
	}
}
