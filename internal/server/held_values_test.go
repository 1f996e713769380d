package server_test

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

// jump sends 10 values, and then 50,000 that the checkpoint holds.
func (d *doubtfulTarget) jump() {
	d.t.Helper()
	d.scrape(1000, 0, 0)
	d.scrape(1010, 0, 0)
	d.scrape(51_010, 0, 0)
}

func (d *doubtfulTarget) wantCount(want uint64) {
	d.t.Helper()
	if got := countsByName(d.t, d.cluster.Client())[d.name]; got != want {
		d.t.Errorf("%s has %d values, want %d", d.name, got, want)
	}
}

func TestHeldValues_OfASilentSeriesCountOnceAfterACrash(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.jump()
		crash := func() {
			d.cluster.Kill(0)
			d.cluster.Restart(0)
			d.cluster.WaitReady()
		}

		crash()
		time.Sleep(time.Minute) // a second sender may still return
		d.wantCount(10)

		for range 2 {
			time.Sleep(settlingTime)
			d.wantCount(50_010)
			crash()
		}
	})
}

func TestHeldValues_CountAfterAChangeOfLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		d := doubtfulTarget{t, c, "native", asNative, time.Now().Add(-time.Hour)}
		d.jump()

		c.Kill(c.Leader())
		time.Sleep(time.Minute + settlingTime)
		d.wantCount(50_010)
	})
}

// The leader has held values at format 9, and the format rises when the last member that holds the upgrade is removed.
func TestHeldValues_GetTheirNamesWhenTheFormatRises(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		start := func(o raftfsm.Options) *server.Server {
			o.Dir, o.MinFreeDisk = t.TempDir(), -1
			s, err := startServer(t, server.Options{Listen: "127.0.0.1:0", Raft: o})
			must(err)
			t.Cleanup(s.Kill)
			must(s.WaitReady(t.Context()))
			return s
		}

		holder := start(raftfsm.Options{ID: "holder", HoldUpgrade: true})
		leader := start(raftfsm.Options{ID: "leader", Join: []string{holder.Addr()}})
		waitFor(t.Context(), t, "the transfer", func() bool { return holder.Node().Transfer(t.Context(), "leader") == nil })

		at := time.Now().Add(-time.Hour)
		for _, total := range []uint64{1000, 1010, 51_010} {
			at = at.Add(15 * time.Second)
			point := fleetPoint{fleetMetric: fleetMetric{"native", "ok"}, start: time.Unix(0, 0), at: at, bins: fleetBins{total}}
			if status, response := asNative(t, point).post(t, leader.Addr()); status/100 != 2 {
				t.Fatalf("request = %d %q, want it accepted", status, response)
			}
		}

		countNamed := func() int {
			return len(leader.Node().Store().HoldingStreams(func(h stream.Holding, _ time.Duration) bool { return h == stream.HoldsForSilence }))
		}
		if n := countNamed(); n != 0 {
			t.Errorf("%d checkpoints have names at format 9, want none", n)
		}

		must(leader.Node().Remove(t.Context(), "holder"))
		waitFor(t.Context(), t, "format 10", func() bool { return leader.Node().FormatEnabled(storage.ClusterFormat10) })
		time.Sleep(2 * time.Second)
		if n := countNamed(); n != 1 {
			t.Errorf("%d checkpoints have names at format 10, want 1", n)
		}
	})
}
