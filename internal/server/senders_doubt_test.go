package server_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// doubtfulTarget sends one scrape of a metric name every 15 s, beginning an hour ago.
type doubtfulTarget struct {
	t       *testing.T
	cluster *clustertest.Cluster
	name    string
	form    fleetForm
	at      time.Time
}

// forEachForm runs a test with a target of each protocol, without start times.
func forEachForm(t *testing.T, test func(*doubtfulTarget)) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		waitForStreamFormat(t, c.Server(0))
		for name, form := range map[string]fleetForm{"native": asNative, "classic": asClassic, "otlp": asOTLP} {
			test(&doubtfulTarget{t, c, name, form, time.Now().Add(-time.Hour)})
		}
	})
}

// scrape sends the totals of the routes "ok" and "error". The second is absent if it is 0.
func (d *doubtfulTarget) scrape(ok, failed uint64, sum float64) {
	d.t.Helper()
	d.at = d.at.Add(15 * time.Second)
	points := []fleetPoint{{fleetMetric: fleetMetric{d.name, "ok"}, start: time.Unix(0, 0), at: d.at, bins: fleetBins{ok}, sum: sum}}
	if failed > 0 {
		points = append(points, fleetPoint{fleetMetric: fleetMetric{d.name, "error"}, start: time.Unix(0, 0), at: d.at, bins: fleetBins{7: failed}})
	}

	if status, response := d.form(d.t, points...).post(d.t, d.cluster.Addr(0)); status/100 != 2 {
		d.t.Fatalf("%s: request = %d %q, want it accepted", d.name, status, response)
	}
	if d.name == "classic" {
		time.Sleep(assemblyTime)
	}
}

// want checks the count, the problems that are listed as effect:reason:values, and that a query
// warns of them.
func (d *doubtfulTarget) want(count uint64, problems ...string) {
	d.t.Helper()
	c := d.cluster.Client()
	var got []string
	for _, o := range outcomesOf(d.t, c, d.name) {
		if o.Effect != "expected" {
			got = append(got, fmt.Sprint(o.Effect, ":", o.Reason, ":", o.Values))
		}
	}
	if gotCount := countsByName(d.t, c)[d.name]; gotCount != count || !slices.Equal(got, problems) {
		d.t.Errorf("%s has %d values and the problems %v, want %d and %v", d.name, gotCount, got, count, problems)
	}

	answer, err := c.Query(d.t.Context(), window.Query{Metric: window.Metric(d.name + "{*}")})
	if warns := strings.Contains(fmt.Sprint(answer.Warnings), "dmt senders"); err != nil || warns != (len(problems) > 0) {
		d.t.Errorf("Query(%s) has the warnings %q, %v, want one for each of %v", d.name, answer.Warnings, err, problems)
	}
}

func TestSenders_JumpIsALossUntilItIsConfirmed(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.scrape(1000, 0, 0)
		d.scrape(1010, 0, 0)
		d.scrape(51_010, 0, 0)
		d.want(10, "loss:jump:50000")

		d.scrape(101_010, 0, 0)
		d.want(100_010)
	})
}

func TestSenders_FirstRiseOfABusySeriesIsNoProblem(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.scrape(1000, 0, 0)
		d.scrape(51_000, 0, 0)
		if got := outcomesOf(d.t, d.cluster.Client(), d.name); got[0].Effect != "expected" {
			d.t.Errorf("%s has the outcomes %+v, want no problem", d.name, got)
		}

		d.scrape(101_000, 0, 0)
		d.want(100_000)
	})
}

func TestSenders_LastJumpCountsAfterASilence(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.scrape(1000, 0, 0)
		d.scrape(1010, 0, 0)
		d.scrape(51_010, 0, 0)
		time.Sleep(time.Minute) // a second sender may still return
		d.want(10, "loss:jump:50000")

		time.Sleep(settlingTime)
		d.want(50_010, "suspect:unexplained_jump:50000")
	})
}

func TestSenders_ReportsADoubtfulBurst(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.scrape(1000, 0, 0)
		d.scrape(1010, 0, 0)
		d.scrape(1020, 50_000, 0)
		d.scrape(1030, 50_001, 0)
		d.want(31, "suspect:ambiguous:50000")

		d.scrape(1040, 100_001, 0) // the outage goes on, and explains its first scrape
		d.scrape(1050, 150_001, 0)
		d.want(150_051)
	})
}

func TestSenders_ReportsRunsThatReplaceEachOther(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		d.scrape(1, 0, 1.5)
		d.scrape(2, 0, 1.5)
		d.scrape(2, 0, 3.1) // the previous scrape has read the sum before the update
		d.scrape(2, 0, 3.1)
		d.scrape(3, 0, 3.1)
		d.scrape(3, 0, 4.4)
		d.want(2)

		d.scrape(3, 0, 4.7)
		d.want(2, "suspect:replaced:0")
	})
}

// A sparse series, such as one of errors, may restart with about as many values as it had before.
func TestSenders_OneRestartIsNoReplacedRun(t *testing.T) {
	testenv.Long(t)
	forEachForm(t, func(d *doubtfulTarget) {
		idleAt := func(total uint64) {
			for range 12 {
				d.scrape(total, 0, 0)
			}
		}

		idleAt(8)
		idleAt(6)
		d.want(6)

		idleAt(5)
		d.want(11, "suspect:replaced:5")
	})
}

func TestSenders_ReportsRestartsThatWereHeld(t *testing.T) {
	forEachForm(t, func(d *doubtfulTarget) {
		for _, total := range []uint64{900_000, 50_000, 40_000, 30_000, 20_000, 40_000} {
			d.scrape(total, 0, 0)
		}
		d.want(160_000, "suspect:keeps_restarting:20000")
	})
}

// The leader commits the first scrapes of a classic histogram together, after it has waited for
// further buckets.
func TestClassic_CountsFirstBurstsInABacklog(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, begin := startCluster(t, 1), time.Now().Add(-time.Hour)
		waitForStreamFormat(t, c.Server(0))
		for n := range uint64(30) {
			point := func(name, route string, total uint64) fleetPoint {
				return fleetPoint{fleetMetric: fleetMetric{name, route}, at: begin.Add(time.Duration(n) * 15 * time.Second), bins: fleetBins{total}}
			}

			points := []fleetPoint{point("busy", "ok", 9_000_000+15_000*n), point("quiet", "ok", 10+n)}
			if n >= 25 {
				points = append(points, point("busy", "error", 40_000), point("quiet", "error", 20_000*(n-24)))
			}
			if status, response := asClassic(t, points...).post(t, c.Addr(0)); status != 204 {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}

		time.Sleep(settlingTime)
		if got := countsByName(t, c.Client()); got["busy"] != 475_000 || got["quiet"] != 100_029 {
			t.Errorf("the counts are %v, want 475000 for busy and 100029 for quiet", got)
		}
	})
}
