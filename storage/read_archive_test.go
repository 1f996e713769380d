package storage

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// archiveEverything flushes, and archives all metrics and all full groups of nodes.
func archiveEverything(t testing.TB, db *DB) {
	t.Helper()
	mustFlush(t, db)
	mustArchive(t, db, always)
}

func TestArchive_PassKeepsTheGapsOfAnOpenView(t *testing.T) {
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	db.values("other", "a", db.now)
	archiveEverything(t, db.DB)

	d := newDelta(`m{pod="a"}`, "a", db.now, 1)
	d.GapSeconds = 600
	db.apply(marked(0, 0, Marked{Deltas: []Delta{d}}))
	mustFlush(t, db.DB)

	calls := 0
	db.testHookOpenView = func() {
		if calls++; calls == 2 { // the transaction has begun
			mustArchive(t, db.DB, always)
		}
	}

	gaps := 0
	q := WindowsQuery{Name: "m", Windows: []window.Span{spanOf(0, 2000)}}
	q.OnGap = func(*window.Result) error {
		gaps++
		return nil
	}
	if err := db.QueryWindows(ctx, q, func(WindowsPart) error { return nil }); err != nil || gaps != 1 {
		t.Errorf("QueryWindows during a pass reports %d gaps, %v, want 1", gaps, err)
	}
}

// The archive does not list the nodes of a metric that has several, and neither does memory list the
// archived nodes of a resident one.
func TestArchive_NodesOfOtherMetricsChangeNoPlan(t *testing.T) {
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	for i := range 128 {
		db.values([]string{"m", "other"}[i%2], fmt.Sprint([]string{"web", "db"}[i%2], i), 1000)
	}
	db.wait(day) // the base tier keeps only its fleet rows

	describe := func(q WindowsQuery) (text string) {
		err := db.QueryWindows(ctx, q, func(p WindowsPart) error {
			text += fmt.Sprintf("%+v", p.Windows)
			return nil
		})
		return fmt.Sprint(text, err)
	}
	q := WindowsQuery{Name: "m", Windows: []window.Span{spanOf(1000, 1010)}, Node: func(id string) bool { return id[0] == 'w' }}

	want := describe(q)
	archiveEverything(t, db.DB)
	if got := describe(q); got != want {
		t.Errorf("windows of an archived metric = %s, want %s", got, want)
	}

	db.values("m", "web-new", db.now)
	if got := describe(q); got != want {
		t.Errorf("windows of a recalled metric = %s, want %s", got, want)
	}
}

func TestArchive_MetricsOfOtherNodesAreNoGroups(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	deltas := []Delta{newDelta(`m{pod="wanted"}`, "c", db.now, 1)}
	for i := range window.MaxGroups {
		metric := fmt.Sprintf(`m{pod="%d"}`, i)
		deltas = append(deltas, newDelta(metric, "a", db.now, 1), newDelta(metric, "b", db.now, 1))
	}
	db.apply(marked(0, 0, Marked{Deltas: deltas}))

	q := checkedQuery(t, window.Query{Metric: "m{*}", Nodes: []string{"c"}, GroupBy: []string{"pod"}, Span: spanOf(0, 2000)})
	for _, state := range []string{"resident", "archived"} {
		if a, err := db.Query(ctx, q); err != nil || len(a.Results) != 1 {
			t.Errorf("Query of %s metrics has %d results, %v, want 1", state, len(a.Results), err)
		}
		archiveEverything(t, db.DB)
	}
}

func TestNodePatterns_KnowsANodeOfOnlyQuarantinedValues(t *testing.T) {
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	db.apply(quarantine(0, 0, false, "m{*}", allTime))
	db.values("m", "web[1]", db.now)

	restricted := VisibleNames(ctx, func(name string) bool { return name == "m" })
	want := []string{window.EscapeNode("web[1]")}
	if got := db.NodePatterns(restricted, window.AutoNodes, []string{"web[1]"}); !reflect.DeepEqual(got, want) {
		t.Errorf("NodePatterns = %q, want %q", got, want)
	}
}

// The visibility of a metric is tested whenever a search visits it.
func TestUnmatchedNodes_SearchesOnceForAllNames(t *testing.T) {
	t.Parallel()
	const count = 50
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	db.values("other", "elsewhere", db.now)
	nodes := []string{"elsewhere"}
	for i := range count {
		nodes = append(nodes, fmt.Sprint("n", i))
		db.values(fmt.Sprintf(`m{pod="%d"}`, i), fmt.Sprint("n", i), db.now)
	}

	for _, state := range []string{"resident", "archived"} {
		visits := 0
		counting := visibleMetrics(ctx, func(window.Metric) bool {
			visits++
			return true
		})

		got, err := db.UnmatchedNodes(counting, window.Query{Metric: "m{*}", Nodes: nodes})
		if err != nil || len(got) != 1 || got[0].Text != "elsewhere" || visits > count {
			t.Errorf("%s: UnmatchedNodes = %v, %v after %d visits, want one node after %d", state, got, err, visits, count)
		}
		archiveEverything(t, db.DB)
	}
}

func TestMetrics_RefusesTooManyPastLabelSets(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 3)
	all, _, err := f.plain.Metrics(ctx, nil, Filter{})
	if err != nil {
		t.Fatal(err)
	}

	const bytesEach = pastMetricBytes
	f.db.archiveMemoryBytes = int64(len(all)) * bytesEach
	if got, _, err := f.db.Metrics(ctx, nil, Filter{}); len(got) != len(all) || err != nil {
		t.Errorf("Metrics within the limit = %d metrics, %v, want %d", len(got), err, len(all))
	}

	f.db.archiveMemoryBytes = int64(len(all)/2) * bytesEach
	_, _, err = f.db.Metrics(ctx, nil, Filter{})
	if input, ok := errors.AsType[*window.InputError](err); !ok || input.Reason != window.ReasonTooMany {
		t.Errorf("Metrics beyond the limit = %v, want the reason too_many", err)
	}
	if got, _, err := f.db.Metrics(ctx, new(parseSelector(`lat{job="j1",*}`)), Filter{}); len(got) == 0 || err != nil {
		t.Errorf("Metrics a job = %d metrics, %v, want some", len(got), err)
	}
}

func TestFirstSeries_IsAPrefixOfAllSeries(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 11)
	f.scrape(11, 0, f.now, false)
	all, err := f.plain.FirstSeries(ctx, Filter{}, math.MaxInt)
	if err != nil {
		t.Fatal(err)
	}

	for _, limit := range []int{0, 1, 7, 200, len(all) - 1, len(all) + 1} {
		got, err := f.db.FirstSeries(ctx, Filter{}, limit)
		if want := all[:min(limit, len(all))]; !slices.Equal(got, want) || err != nil {
			t.Errorf("FirstSeries with limit %d = %d series, %v, want the first %d", limit, len(got), err, len(want))
		}
	}
}
