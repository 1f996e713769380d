package server_test

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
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
