package server_test

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// pastSeries describes a series with log-normal values in each past minute.
type pastSeries struct {
	metric, node string
	minutes      int // the age of the first values; 0 means 90
	sigma        float64
	median       func(age int) float64
	edges        func(age int) []float64 // nil unless it is a classic histogram
}

// slowerSince returns a median that rises by a factor at an age, in minutes.
func slowerSince(since int, median, factor float64) func(int) float64 {
	return func(age int) float64 {
		if age <= since {
			return median * factor
		}
		return median
	}
}

func steadyAt(median float64) func(int) float64 { return slowerSince(0, median, 1) }

func minutesAgo(minutes int) time.Time {
	return time.Now().Truncate(time.Minute).Add(-time.Duration(minutes) * time.Minute)
}

func (s pastSeries) sketchAt(t *testing.T, rng *rand.Rand, age int) *sketch.Sketch {
	values := make([]float64, 120)
	result := sketch.New(sketch.DefaultPrecision)
	sum := 0.0
	for i := range values {
		values[i] = s.median(age) * math.Exp(max(s.sigma, 0.02)*rng.NormFloat64())
		sum += values[i]
		if err := result.Add(values[i]); err != nil {
			t.Fatal(err)
		}
	}
	if s.edges == nil {
		return result
	}

	h := sketch.Explicit{Edges: s.edges(age), Sum: &sum}
	h.Counts = make([]uint64, len(h.Edges)+1)
	for _, v := range values {
		h.Counts[sort.SearchFloat64s(h.Edges, v)]++
	}
	result, err := h.Sketch(sketch.DefaultPrecision)
	if err != nil {
		t.Fatal(err)
	}
	return result
}

func addPast(t *testing.T, cluster *clustertest.Cluster, list ...pastSeries) {
	t.Helper()
	c := cluster.Client()
	rng := rand.New(rand.NewPCG(1, 2))

	for _, s := range list {
		if s.node == "" {
			s.node = "web-1"
		}
		if s.minutes == 0 {
			s.minutes = 90
		}

		handle := c.Recorder(s.node, client.RecorderOptions{}).Metric(s.metric)
		for age := s.minutes; age > 0; age-- {
			if err := handle.AddSketchAt(minutesAgo(age), s.sketchAt(t, rng, age)); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// describeChanges returns a line for each change, with its age in minutes.
func describeChanges(c window.Changes) []string {
	return lists.Map(c.Changes, func(m window.MetricChange) string {
		text := fmt.Sprintf("%s %s %s %d", m.Metric, m.Statistic, m.Change, (minutesAgo(0).Unix()-m.Since())/60)
		if m.HasEnded {
			text += " ended"
		}
		if conditions, change := display.MovedMost(m, true); conditions != "" {
			text += " " + conditions + " " + change
		}
		return text
	})
}

func wantChanges(t *testing.T, c *client.Client, q window.ChangesQuery, want ...string) window.Changes {
	t.Helper()
	got, err := c.Changes(t.Context(), q)
	if err != nil || !slices.Equal(describeChanges(got), want) {
		t.Fatalf("Changes(%+v) = %q, %v; want %q", q, describeChanges(got), err, want)
	}
	return got
}

func connectTo(t *testing.T, address, token string) *client.Client {
	t.Helper()
	httpClient := &http.Client{Transport: &http.Transport{DialContext: memnet.Shared.DialContext}}
	c, err := client.New([]string{address}, client.Options{HTTPClient: httpClient, Token: token})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(t.Context()) }) // it has no values to send
	return c
}

func TestChanges_RanksNamesAndFindsTimeAndLabel(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := cluster.Client()
		if got, err := c.Changes(t.Context(), window.ChangesQuery{}); !errors.Is(err, client.ErrNoData) {
			t.Errorf("Changes of an empty cluster = %+v, %v; want %v", got, err, client.ErrNoData)
		}

		hourly := func(age int) float64 { return slowerSince(10, 20, 3)(age % 60) }
		addPast(t, cluster,
			pastSeries{metric: `pay_ms{route="/a"}`, sigma: 0.3, median: steadyAt(20)},
			pastSeries{metric: `pay_ms{route="/b"}`, sigma: 0.3, median: steadyAt(20)},
			pastSeries{metric: `pay_ms{route="/c"}`, sigma: 0.3, median: slowerSince(17, 20, 50)},
			pastSeries{metric: "db_ms", sigma: 0.3, median: slowerSince(58, 5, 2)},
			pastSeries{metric: "cache_ms", sigma: 0.3, median: slowerSince(30, 5, 0.1)},
			pastSeries{metric: "older_ms", sigma: 0.3, median: slowerSince(64, 5, 4)},
			pastSeries{metric: "steady_ms", sigma: 0.3, median: steadyAt(5)},
			pastSeries{metric: "hourly_ms", minutes: 300, sigma: 0.3, median: hourly},
			pastSeries{metric: "new_ms", minutes: 3, median: steadyAt(5)},
		)

		const pay = `pay_ms{*} p99 slower 17 route="/c" about 50 times slower`
		const db, cache = "db_ms{*} median slower 58", "cache_ms{*} median faster 30"
		got := wantChanges(t, c, window.ChangesQuery{}, pay, db, cache)
		if got.Names != 7 || got.Examined != 6 || got.Step != time.Minute {
			t.Errorf("Changes examined %d of %d names in steps of %v, want 6 of 7 and a minute", got.Examined, got.Names, got.Step)
		}

		// The figures are those of a query, and the suggested explanation finds the cause.
		first := got.Changes[0]
		for _, p := range []window.Period{first.Before, first.After} {
			a, err := c.Query(t.Context(), window.Query{Metric: first.Metric, Span: p.Span, Quantiles: []float64{0.5, 0.99}})
			if err != nil {
				t.Fatal(err)
			}
			r := a.Results[0]
			if want := (window.Period{Span: r.Span, Count: r.Count, Median: r.Estimates[0].Estimate, P99: r.Estimates[1].Estimate}); p != want {
				t.Errorf("period = %+v, want %+v", p, want)
			}
		}
		e, err := c.Explain(t.Context(), first.ExplainQuery())
		if err != nil || len(e.Causes) != 1 || !reflect.DeepEqual(e.Movers, first.Movers) {
			t.Errorf("Explain(%+v) = %+v, %v; want one cause, and the movers %+v", first.ExplainQuery(), e, err, first.Movers)
		}

		wantChanges(t, c, window.ChangesQuery{Names: []string{"c*", "db_ms{*}"}}, db, cache)
		wantChanges(t, c, window.ChangesQuery{Names: []string{"steady_ms"}})
		wantChanges(t, c, window.ChangesQuery{Names: []string{"[op]*"}, Span: window.Between(minutesAgo(80), minutesAgo(20))},
			"older_ms{*} median slower 64")
		if got := wantChanges(t, c, window.ChangesQuery{Top: 1}, pay); got.Omitted != 2 {
			t.Errorf("Changes with Top 1 omitted %d, want 2", got.Omitted)
		}
	})
}

func TestChanges_NamesTheLabelOfAFewTimeouts(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		for _, route := range []string{"/a", "/b", "/c"} {
			addPast(t, cluster, pastSeries{metric: fmt.Sprintf("lat{route=%q}", route), sigma: 0.3, median: steadyAt(20)})
		}
		for age := range 15 {
			addAt(t, cluster, `lat{route="/b"}`, "web-1", minutesAgo(age+1).Unix(), slices.Repeat([]int64{1000}, 6)...)
		}

		wantChanges(t, cluster.Client(), window.ChangesQuery{}, `lat{*} p99 slower 15 route="/b" slower`)
	})
}

func TestChanges_CountsFurtherCauses(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		for i, factor := range []float64{1, 1, 1, 1, 1, 1, 20, 10} {
			addPast(t, cluster, pastSeries{metric: "lat", node: fmt.Sprint("web-", i), sigma: 0.3, median: slowerSince(10, 20, factor)})
		}

		wantChanges(t, cluster.Client(), window.ChangesQuery{},
			"lat{*} p99 slower 10 node web-6 about 20 times slower; 1 more in the explanation")
	})
}

func TestChanges_IgnoresTheMaximumOfMoreTraffic(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		// Two values in 150 are slow, so a step of 25 values mostly has none, and one of 500 always has some.
		cluster := startCluster(t, 1)
		sent := 0
		for age := 90; age > 0; age-- {
			values := make([]int64, int(slowerSince(20, 25, 20)(age)))
			for i := range values {
				values[i] = 10
				sent++
				if sent%150 < 2 {
					values[i] = 1000
				}
			}
			addAt(t, cluster, "lat", "web-1", minutesAgo(age).Unix(), values...)
		}

		wantChanges(t, cluster.Client(), window.ChangesQuery{})
	})
}

func TestChanges_ClassicHistograms(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		usual := func(int) []float64 { return []float64{5, 10, 25, 50, 100, 250, 500, 1000} }
		refined := func(age int) []float64 {
			if age <= 20 {
				return []float64{5, 10, 12, 15, 1000}
			}
			return []float64{5, 10, 1000}
		}

		cluster := startCluster(t, 1)
		addPast(t, cluster,
			pastSeries{metric: "doubled", sigma: 0.5, median: slowerSince(12, 40, 2), edges: usual},
			pastSeries{metric: "within_a_bucket", median: slowerSince(25, 110, 2), edges: usual},
			pastSeries{metric: "beyond_the_edges", median: slowerSince(33, 900, 50), edges: usual},
			pastSeries{metric: "across_an_edge", median: slowerSince(25, 94, 1.13), edges: usual},
			pastSeries{metric: "other_edges", median: steadyAt(11), edges: refined},
		)

		wantChanges(t, cluster.Client(), window.ChangesQuery{},
			"beyond_the_edges{*} mean slower 33", "within_a_bucket{*} mean slower 25", "doubled{*} mean slower 12")

		status, body := dial(t, cluster.Addr(0)).post("Changes", `{"top":1}`)
		wantOpenEnds(t, "Changes", status, body, `"lower":1000,"upper":"inf"`, `"since":"2026-03-04T12:01:00Z"`)
	})
}

func TestChanges_KeepsUnitsApart(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		addPast(t, cluster,
			pastSeries{metric: `wait{__res_unit="s"}`, sigma: 0.3, median: steadyAt(0.02)},
			pastSeries{metric: `wait{__res_unit="ms"}`, minutes: 30, sigma: 0.3, median: slowerSince(5, 20, 3)},
		)

		got := wantChanges(t, cluster.Client(), window.ChangesQuery{}, `wait{__res_unit="ms",*} median slower 5`)
		if got.Names != 1 || got.Changes[0].Unit != "ms" {
			t.Errorf("Changes = %+v, want one name and the unit ms", got)
		}
	})
}

func TestChanges_ExaminesValuesWithoutAUnit(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		addPast(t, cluster,
			pastSeries{metric: `wait{__res_unit="ms"}`, sigma: 0.3, median: steadyAt(20)},
			pastSeries{metric: "wait", sigma: 0.3, median: slowerSince(5, 20, 10)},

			// The name gives both the same unit.
			pastSeries{metric: `work_ms{__res_unit="ms"}`, sigma: 0.3, median: slowerSince(9, 20, 3)},
			pastSeries{metric: "work_ms", sigma: 0.3, median: slowerSince(9, 20, 3)},
		)

		for _, c := range []*client.Client{cluster.Client(), connectTo(t, startGateway(t, nil, cluster).Addr(), "")} {
			got := wantChanges(t, c, window.ChangesQuery{Names: []string{"wait"}}, `wait{__res_unit="",*} median slower 5`)
			if got.Changes[0].Unit != "" {
				t.Errorf("the change of values without a unit has the unit %q", got.Changes[0].Unit)
			}
			wantChanges(t, c, window.ChangesQuery{Names: []string{"work_ms"}}, "work_ms{*} median slower 9")
		}
	})
}

func TestChanges_ThroughGatewayWithLimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startCluster(t, 1), startCluster(t, 1)
		addPast(t, a,
			pastSeries{metric: "lat", node: "web-1", sigma: 0.3, median: steadyAt(20)},
			pastSeries{metric: "lat", node: "web-2", sigma: 0.3, median: steadyAt(20)},
			pastSeries{metric: "salary", sigma: 0.3, median: slowerSince(40, 20, 2)},
		)
		addPast(t, b,
			pastSeries{metric: "lat", node: "web-3", sigma: 0.3, median: slowerSince(9, 20, 100)},
			pastSeries{metric: "lat", node: "web-4", sigma: 0.3, median: steadyAt(20)},
		)

		const lat, salary = "lat{*} p90 slower 9 node web-3 about 100 times slower", "salary{*} median slower 40"
		gateway := startGateway(t, nil, a, b)
		wantChanges(t, connectTo(t, gateway.Addr(), ""), window.ChangesQuery{Top: 2}, lat, salary)

		anyone := newAuthClient(t, a.Addr(0), nil)
		admin := anyone.withToken(anyone.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		token := admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}})

		for _, address := range []string{a.Addr(0), startGateway(t, nil, a).Addr()} {
			got := wantChanges(t, connectTo(t, address, token), window.ChangesQuery{})
			if got.Names != 1 || strings.Contains(fmt.Sprint(got), "salary") {
				t.Errorf("Changes with a limited token = %+v, want only lat", got)
			}
		}
	})
}

func TestChanges_DoesNotClearANameThatRoseAfterItsFirstSteps(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		addPast(t, cluster,
			pastSeries{metric: "early_ms", minutes: 20, median: slowerSince(17, 5, 10)},
			pastSeries{metric: "steady_ms", minutes: 20, median: steadyAt(5)},
		)

		if got := wantChanges(t, cluster.Client(), window.ChangesQuery{}); got.Names != 2 || got.Examined != 1 {
			t.Errorf("Changes examined %d of %d names, want 1 of 2", got.Examined, got.Names)
		}
	})
}

func TestChanges_BaseEndsBeforeTheWideBucketOfNodes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		tiers := window.Tiers{{Width: window.TenSeconds, KeepNode: 1200}, {Width: 10 * window.Minute}}
		cluster := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{Tiers: tiers}})
		c := cluster.Client()

		time.Sleep(time.Until(time.Now().Truncate(10 * time.Minute).Add(10 * time.Minute)))
		addPast(t, cluster, pastSeries{metric: "lat_ms", minutes: 15, median: slowerSince(5, 5, 10)})
		searched := window.Between(minutesAgo(60), minutesAgo(0))
		time.Sleep(30 * time.Minute)

		got := wantChanges(t, c, window.ChangesQuery{Span: searched}, "lat_ms{*} median slower 35")
		q := got.Changes[0].ExplainQuery()
		e, err := c.Explain(t.Context(), q)
		if err != nil || e.Base.Span.Overlaps(e.Current.Span) || e.All.Base.Count != got.Changes[0].Before.Count {
			t.Errorf("Explain(%+v) = %+v, %v; want separate windows, and the base %+v", q, e, err, got.Changes[0].Before)
		}
	})
}
