package server_test

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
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

// The jump is listed once, by the leader, until it counts.
func TestHeldValues_MoveToTheNextLeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		d := doubtfulTarget{t, c, "native", asNative, time.Now().Add(-time.Hour)}
		d.jump()

		for range 3 {
			if _, err := c.Client().Transfer(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			time.Sleep(assemblyTime) // the members exchange their problems
			d.want(10, "loss:jump:50000")
		}

		time.Sleep(settlingTime)
		d.want(50_010, "suspect:unexplained_jump:50000")
	})
}

func TestHeldValues_AreDeleted(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		remove := func(selector string, nodes []string, span window.Span) {
			d.t.Helper()
			deletion := client.Deletion{Metric: d.name + selector, Nodes: nodes, Span: span, Outward: true}
			if _, err := d.cluster.Client().Delete(d.t.Context(), deletion); err != nil {
				d.t.Fatalf("Delete(%+v): %v", deletion, err)
			}
		}

		d.jump()
		remove(`{route="error"}`, nil, window.Span{})
		remove("{*}", []string{"other-*"}, window.Span{})
		remove("{*}", nil, window.Between(d.at.Add(time.Minute), d.at.Add(2*time.Minute)))
		time.Sleep(settlingTime)
		d.wantCount(50_010)

		d.scrape(51_020, 0, 0)
		d.scrape(9_051_020, 0, 0)
		d.wantCount(50_020)
		remove("{*}", nil, window.Span{})
		time.Sleep(settlingTime)
		d.wantCount(0)

		d.scrape(9_051_027, 0, 0)
		d.wantCount(7)
		for _, o := range outcomesOf(d.t, d.cluster.Client(), d.name) {
			if o.Effect == "loss" {
				d.t.Errorf("%s still lists %+v after the delete", d.name, o)
			}
		}
	})
}

func TestHeldValues_OfAnAbandonedFirstPointAreDeletedWhateverTheirTime(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		d := doubtfulTarget{t, c, "native", asNative, time.Now().Add(-time.Hour)}
		d.scrape(100, 0, 0)
		d.scrape(100, 900_000, 0)

		for _, want := range []int{1, 0} {
			deletion := client.Deletion{Metric: "native{*}", Span: window.Last(time.Minute), Outward: true}
			if _, err := c.Client().Delete(t.Context(), deletion); err != nil {
				t.Fatal(err)
			}

			if got := c.Server(0).Node().Store().HoldingStreams(stream.HoldsForPoint); len(got) != want {
				t.Errorf("%d checkpoints name their series, want %d", len(got), want)
			}
			time.Sleep(storage.StreamSilence + time.Minute)
		}
	})
}

// A new series is a baseline until a point of its sibling shows that it has not replaced that one.
func TestHeldValues_OfAFirstPointCountAfterACrash(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		d := doubtfulTarget{t, c, "native", asNative, time.Now().Add(-time.Hour)}
		send := func(route string, after time.Duration, total uint64) {
			t.Helper()
			point := fleetPoint{fleetMetric: fleetMetric{d.name, route}, start: time.Unix(0, 0), at: d.at.Add(after), bins: fleetBins{total}}
			if status, response := asNative(t, point).post(t, c.Addr(0)); status/100 != 2 {
				t.Fatalf("request = %d %q, want it accepted", status, response)
			}
		}

		send("old", 0, 1)
		send("new", 45*time.Second, 50)
		c.Kill(0)
		time.Sleep(time.Hour)
		c.Restart(0)
		c.WaitReady()
		time.Sleep(time.Minute)
		d.wantCount(0)

		send("old", 45*time.Second, 1)
		time.Sleep(2 * time.Second)
		d.wantCount(50)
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

		countNamed := func() int { return len(leader.Node().Store().HoldingStreams(stream.HoldsForSilence)) }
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
