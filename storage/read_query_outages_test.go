package storage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// interruption describes a series that is scraped, is silent from the second 3600 on, and returns with a gap.
type interruption struct {
	liveSeconds, intervalSeconds int64
	usual                        func() int // the values of a scrape
	hasMarker                    bool
	gapSeconds                   int64
	inGap                        int
}

func eachScrape(n int) func() int { return func() int { return n } }

// entry returns the points of the series, and its scrapes in the ten minutes after the gap.
func (x interruption) entry(metric, node string) *Entry {
	var m Marked
	add := func(at int64, count int, gapSeconds int64) {
		if count == 0 {
			m.Reports = append(m.Reports, SeriesReport{metric, node, at / 10 * 10, false})
			return
		}
		d := newDelta(metric, node, at/10*10, slices.Repeat([]int64{1}, count)...)
		d.GapSeconds = uint32(gapSeconds)
		m.Deltas = append(m.Deltas, d)
	}

	const silence = 3600
	for at := silence - x.liveSeconds; at < silence; at += x.intervalSeconds {
		add(at, x.usual(), 0)
	}
	if x.hasMarker {
		m.Reports = append(m.Reports, SeriesReport{metric, node, silence, true})
	}

	back := silence - x.intervalSeconds + x.gapSeconds
	add(back, x.inGap, x.gapSeconds)
	for at := back + x.intervalSeconds; at < back+600; at += x.intervalSeconds {
		add(at, x.usual(), 0)
	}
	return marked(0, 0, m)
}

// nodesWithGaps returns the nodes whose gaps an estimate would spread.
func (db *liveDB) nodesWithGaps(omitsOutages bool) (nodes []string) {
	db.t.Helper()
	q := WindowsQuery{Name: "m", Windows: []window.Span{spanOf(3600, 3660)}, Query: window.Query{ByNode: true}}
	q.OnGap = func(r *window.Result) error {
		nodes = append(nodes, r.Node)
		return nil
	}
	n := evaluate.Numbers{OmitOutages: omitsOutages, OnSeries: func(evaluate.Series) error { return nil }}
	if _, err := db.QueryNumbers(ctx, q, n); err != nil {
		db.t.Fatal(err)
	}
	slices.Sort(nodes)
	return nodes
}

func TestOutages_NeedAMarkerAndAboutOneScrapeAtEveryAge(t *testing.T) {
	cases := map[string]struct {
		interruption
		isOutage bool
	}{
		"restart":               {interruption{3000, 15, eachScrape(300), true, 600, 300}, true},
		"longer first scrape":   {interruption{3000, 15, eachScrape(300), true, 600, 450}, true},
		"fast sender":           {interruption{3000, 5, eachScrape(100), true, 600, 100}, true},
		"slow sender":           {interruption{3000, 120, eachScrape(300), true, 720, 300}, true},
		"crash loop":            {interruption{30, 15, eachScrape(300), true, 600, 300}, true},
		"first errors":          {interruption{3000, 15, eachScrape(0), true, 600, 2}, true},
		"no marker":             {interruption{3000, 15, eachScrape(300), false, 600, 300}, false},
		"few without a marker":  {interruption{3000, 15, eachScrape(0), false, 600, 2}, false},
		"kept running":          {interruption{3000, 15, eachScrape(300), true, 600, 12000}, false},
		"briefly unreachable":   {interruption{3000, 60, eachScrape(300), true, 240, 1200}, false},
		"young and unreachable": {interruption{30, 15, eachScrape(300), true, 600, 12000}, false},
		"many errors":           {interruption{3000, 15, eachScrape(0), true, 600, 40}, false},
	}

	const week = 7 * 86400
	db := newLiveDB(t, ClusterFormat7, window.Tiers{
		{Width: window.TenSeconds, KeepNode: 7200, KeepFleet: week}, {Width: window.Minute, KeepNode: 14400, KeepFleet: week},
		{Width: window.TenMinutes, KeepNode: 21600, KeepFleet: week}, {Width: window.Hour, KeepNode: week, KeepFleet: week},
	})
	db.wait(4200)
	var all, spread []string
	for node, c := range cases {
		db.apply(c.entry("m", node))
		all = append(all, node)
		if !c.isOutage {
			spread = append(spread, node)
		}
	}
	slices.Sort(all)
	slices.Sort(spread)

	// The steps pass through the times at which the scrapes before the marker have mixed widths.
	for _, seconds := range []int64{0, 5300, 1800, 5400, 1800, 5400, 7200} {
		db.wait(seconds)
		db.checkAcrossRestart(func() {
			if got := db.nodesWithGaps(true); !slices.Equal(got, spread) {
				t.Errorf("at %d, estimates spread the gaps of %q, want %q", db.now, got, spread)
			}
			if got := db.nodesWithGaps(false); !slices.Equal(got, all) {
				t.Errorf("at %d, bounds have the gaps of %q, want all", db.now, got)
			}
		})
	}
}

func TestOutages_AnEarlierMarkerSaysNothingOfALaterGap(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "a", 1000)
	db.report("m", "a", true, 1010)

	// Another stream keeps the series live throughout the gap.
	for at := int64(3000); at < 4400; at += 100 {
		db.values("m", "a", at)
	}
	db.gap("m", "a", 3500, 4400)
	if got := db.nodesWithGaps(true); len(got) != 1 {
		t.Errorf("estimates spread the gaps of %q, want that of a", got)
	}
}

// randomArrivals returns the values in a scrape of a Poisson process.
func randomArrivals(rng *rand.Rand, mean float64) (n int) {
	for at := rng.ExpFloat64(); at < mean; at += rng.ExpFloat64() {
		n++
	}
	return n
}

func TestOutages_AllowForRandomArrivals(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for _, mean := range []float64{0.2, 8, 50} {
		db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
		usual := func() int { return randomArrivals(rng, mean) }
		const nodes = endedGapsPerScan + 50
		for node := range nodes {
			db.apply(interruption{600, 30, usual, true, 600, max(1, usual())}.entry("m", fmt.Sprint(node)))
		}
		if got := len(db.nodesWithGaps(true)); got > nodes/50 {
			t.Errorf("with %v values in a scrape, %d of %d outages are spread; want at most 2 %%", mean, got, nodes)
		}
	}
}

func TestOutages_MetricsShareBuffersButNotCounts(t *testing.T) {
	testenv.Long(t)
	const nodes, routes = 50, 20
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	for node := range nodes {
		for route := range routes {
			// The gap is about one scrape only for the busy routes.
			usual := eachScrape(5 + route%2*35)
			db.apply(interruption{600, 15, usual, true, 600 + 30*int64(route), 40}.entry(fmt.Sprintf(`m{route="%d"}`, route), fmt.Sprint(node)))
		}
	}
	db.restart()

	if got := len(db.nodesWithGaps(true)); got != nodes*routes/2 {
		t.Errorf("estimates spread %d gaps, want %d", got, nodes*routes/2)
	}

	allocations := func(omitsOutages bool) float64 {
		return testing.AllocsPerRun(2, func() { db.nodesWithGaps(omitsOutages) }) / (nodes * routes)
	}
	if got := allocations(true) - allocations(false); got > 6 {
		t.Errorf("a decision takes %.1f allocations, want at most 6", got)
	}
}

// BenchmarkOutages reads the gaps of 10,000 busy series, with and without finding that all are outages.
func BenchmarkOutages(b *testing.B) {
	db := newLiveDB(b, ClusterFormat7, window.ForeverTiers())
	for node := range 100 {
		for route := range 100 {
			db.apply(interruption{600, 15, eachScrape(20), true, 600, 20}.entry(fmt.Sprintf(`m{route="%d"}`, route), fmt.Sprint(node)))
		}
	}
	db.restart()
	for name, omitsOutages := range map[string]bool{"estimate": true, "bound": false} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				db.nodesWithGaps(omitsOutages)
			}
		})
	}
}
