package storage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// routeFleet describes jobs of three pods, which each have four codes of some routes.
type routeFleet struct {
	jobs, routes int
	// labels is added to each label set. It may refer to $pod, $group, $route and $method, and ends with a comma.
	labels string
}

const podAndMethod = `pod="$pod",method="$method",`

// send adds a value to each series, and flushes.
func (f routeFleet) send(db variantsDB, start int64) {
	random := rand.New(rand.NewPCG(uint64(start), 1))
	values := make([]int64, 2)
	var deltas []Delta
	for pod := range 3 * f.jobs {
		node := fmt.Sprint("p", pod)
		for route := range f.routes {
			labels := strings.NewReplacer("$pod", node, "$group", fmt.Sprint(pod/3), "$route", fmt.Sprint(route), "$method", fmt.Sprint(route%2)).Replace(f.labels)
			for code := range 4 {
				m, err := window.ParseMetric(fmt.Sprintf(`lat{%scode="%d",job="j%d",route="/%d"}`, labels, code, pod/3, route))
				if err != nil {
					db.t.Fatal(err)
				}
				for i := range values {
					values[i] = random.Int64N(1e6)
				}
				deltas = append(deltas, newDelta(string(m), node, start, values...))
			}
		}
	}

	db.add(deltas...)
	mustFlush(db.t, db.DB)
}

// activeSets lists the labels of the sets that are switched on and pass a test.
func activeSets(db *DB, passes func(*totalSet) bool) string {
	var labels []string
	for _, g := range db.catalogue.totalSets {
		if !g.isSwitchedOff() && passes(g) {
			labels = append(labels, g.label)
		}
	}
	slices.Sort(labels)
	return strings.Join(labels, "; ")
}

func isByOneLabel(g *totalSet) bool { return len(g.labelNames()) == 1 }

func TestCoarseTotals_OmitTheWidestLabel(t *testing.T) {
	for name, c := range map[string]struct {
		fleet routeFleet
		want  string
	}{
		"pods":                    {routeFleet{2, 12, podAndMethod}, "code job method"},
		"more jobs than routes":   {routeFleet{12, 8, podAndMethod}, "code job method"},
		"no pod label":            {routeFleet{2, 24, `method="$method",`}, "code job method"},
		"jobs look like replicas": {routeFleet{4, 24, `method="$method",`}, "code job method"},
		"a version for each job":  {routeFleet{2, 12, podAndMethod + `version="$group",`}, "code job method"},
		"two names for a route":   {routeFleet{2, 12, podAndMethod + `handler="h$route",`}, "code job method"},
		"too much of the disk":    {routeFleet{4, 12, `method="$method",`}, ""},
		"too few rows are saved":  {routeFleet{1, 16, podAndMethod}, ""},
		"one label is enough":     {routeFleet{1, 24, `pod="$pod",`}, ""},
	} {
		db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
		c.fleet.send(db, 0)
		if got := activeSets(db.DB, (*totalSet).isCoarse); got != c.want {
			t.Errorf("%s: coarse totals by %q, want %q", name, got, c.want)
		}
	}
}

func TestCoarseTotals_ServeFiltersAndKeepTheSetsThatSaveMuch(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
	routeFleet{8, 10, podAndMethod}.send(db, 0)
	mustBuild(t, db.DB)
	mustFlush(t, db.DB)

	for _, c := range []struct {
		metric window.Metric
		by     string
		want   int
	}{
		{`lat{code!="0",method="0"}`, "job", 8 * 3},
		{`lat{code!="0",job="j1"}`, "route", 10 * 3},
		{"lat{*}", "job", 8},
		{"lat{*}", "code", 4},
	} {
		q := window.Query{Metric: c.metric, GroupBy: []string{c.by}, Span: spanOf(0, 10)}
		if got := rowsRead(ctx, t, db.DB, q); got != c.want {
			t.Errorf("%s by %s reads %d rows, want %d", c.metric, c.by, got, c.want)
		}
	}
}

func TestCoarseTotals_ReplaceOtherSetsOnlyOnceBuiltInFormat9(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		db := newFleetDB(t, manualFlush(t), ClusterFormat8, 0)
		routeFleet{1, 70, podAndMethod}.send(db, 0)
		mustBuild(t, db.DB)

		expect := func(when, wantSets string, wantByCode, wantFiltered int) {
			t.Helper()
			if restarts {
				if err := db.Close(); err != nil {
					t.Fatal(err)
				}
				db.DB = mustOpen(t, db.path, manualFlush(t))
			}
			mustFlush(t, db.DB)

			q := window.Query{Metric: "lat{*}", GroupBy: []string{"code"}, Span: spanOf(0, 10)}
			byCode := rowsRead(ctx, t, db.DB, q)
			q.Metric = `lat{method="0",*}`
			filtered := rowsRead(ctx, t, db.DB, q)
			if sets := activeSets(db.DB, isByOneLabel); sets != wantSets || byCode != wantByCode || filtered != wantFiltered {
				t.Errorf("%s, restarts %t: sets %q, %d and %d rows read; want %q, %d and %d",
					when, restarts, sets, byCode, filtered, wantSets, wantByCode, wantFiltered)
			}
			if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
				t.Errorf("%s: Check: %v, %v", when, r.Damaged, err)
			}
		}

		expect("format 8", "code; method; pod", 4, 4*35)
		db.apply(Entry{Kind: KindFormat, Format: ClusterFormat9})
		expect("planned", "code; method; pod", 4, 4*35)
		expect("not built", "code; method; pod", 4, 4*35)
		mustBuild(t, db.DB)
		expect("built", "method; pod", 8, 4)

		// Stale coarse totals do not bring the other sets back.
		db.apply(Entry{Kind: KindDelete, Deletion: &Deletion{Metric: `lat{pod="p0",route="/0",*}`, Span: allTime}})
		expect("stale", "method; pod", 4*209, 4*104)
		mustBuild(t, db.DB)
		expect("built again", "method; pod", 8, 4)
	}
}

func TestCoarseTotals_FollowTheFleet(t *testing.T) {
	testenv.Long(t)
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
	previous := ""
	for i, c := range []struct {
		name  string
		fleet routeFleet
		want  string
	}{
		{"fewer routes than codes", routeFleet{8, 3, `pod="$pod",`}, "job route"},
		{"a few more routes", routeFleet{8, 5, `pod="$pod",`}, "job route"},
		{"many routes", routeFleet{8, 12, `pod="$pod",`}, "code job"},
		{"a new label", routeFleet{8, 12, podAndMethod}, "code job method"},
		{"a small fleet", routeFleet{1, 2, podAndMethod + `size="small",`}, ""},
	} {
		start := int64(i) * 30 * day
		c.fleet.send(db, start)
		c.fleet.send(db, start+10*day)
		db.requestTotalsPlans([]*metricFamily{db.catalogue.family("lat")})
		mustFlush(t, db.DB)

		got := activeSets(db.DB, (*totalSet).isCoarse)
		if previous != "" && c.want != "" && !slices.Contains(strings.Split(got, "; "), previous) {
			t.Errorf("%s: coarse totals by %q before the build, want those by %q too", c.name, got, previous)
		}

		mustBuild(t, db.DB)
		mustFlush(t, db.DB)
		if got := activeSets(db.DB, (*totalSet).isCoarse); got != c.want {
			t.Errorf("%s: coarse totals by %q, want %q", c.name, got, c.want)
		}
		previous = c.want
	}
}

// Each of two such choices gains a label over the other, so they could alternate.
func TestCoarseTotals_AreNotReplacedIfThatLosesALabel(t *testing.T) {
	current := &totalSet{totalSetKey: totalSetKey{label: "code job"}, active: &activeTotals{varyingLabels: map[string]bool{"method": true}}}
	p := &totalsPlanner{catalogue: new(catalogue), listsByLabel: map[string][][]uint32{"code": {}, "job": {}, "method": {}}}
	for labels, want := range map[string]bool{"code job method": true, "job method": false, "code job zone": false} {
		if got := p.replacesCoarseTotals(totalSetKey{label: labels}, "route", current); got != want {
			t.Errorf("replacesCoarseTotals(%q) = %t, want %t", labels, got, want)
		}
	}
}

func TestCoarseTotals_KeepOnlyTargetLabelsThatReplicasShare(t *testing.T) {
	for replicas, want := range map[int]string{2: "code job", 4: "code job", 6: "cluster code job"} {
		db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
		db.totalsPolicy.coarse.minSaved = 0
		db.totalsPolicy.coarseSize = totalsThreshold{}

		labels := func(_, pod, _ int) string { return fmt.Sprintf(`cluster="%d",`, pod%2) }
		db.add(podFleet{replicas: []int{replicas, replicas}, labels: labels}.deltas(0, 0)...)
		mustFlush(t, db.DB)
		if got := activeSets(db.DB, (*totalSet).isCoarse); got != want {
			t.Errorf("%d replicas in two clusters: coarse totals by %q, want %q", replicas, got, want)
		}
	}
}

func TestCoarseTotals_CanReturnToAFormerSet(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
	db.totalsPolicy.coarse = totalsThreshold{}
	db.totalsPolicy.coarseSize = totalsThreshold{}

	for i, routes := range []int{2, 8, 2} {
		routeFleet{2, routes, fmt.Sprintf(`pod="$pod-%d",`, i)}.send(db, int64(i)*30*day)
		mustBuild(t, db.DB)
		mustFlush(t, db.DB)

		want := map[int]string{2: "job route", 8: "code job"}[routes]
		if got := activeSets(db.DB, (*totalSet).isCoarse); got != want {
			t.Errorf("month %d with %d routes: coarse totals by %q, want %q", i, routes, got, want)
		}
	}
}

func TestTotals_ShowThePresenceOfNodesIfTheyAreFew(t *testing.T) {
	db := newFleetDB(t, manualFlush(t), ClusterFormat9, 0)
	routeFleet{9, 10, podAndMethod}.send(db, 0)
	mustBuild(t, db.DB)

	// The node is in 1 of 9 totals by job, and in 4 of 36 by job and code. It has 40 label sets.
	for want, conditions := range map[int][]LabelCondition{1: nil, 20: {match.In("method", "0")}} {
		q := WindowsQuery{Name: "lat", Labels: conditions, Windows: []window.Span{spanOf(0, 10), spanOf(10, 20)}}
		q.Query = window.Query{GroupBy: []string{"job"}, ByNode: true, Nodes: []string{"p4"}, Span: spanOf(0, 20)}
		samePresence(t, db.DB, q)

		got, err := db.QueryNumbers(ctx, q, evaluate.Numbers{OnlyPresence: true, OnSeries: func(evaluate.Series) error { return nil }})
		if err != nil || got.BucketsMerged != want {
			t.Errorf("QueryNumbers with %v reads %d rows of the node, %v; want %d", conditions, got.BucketsMerged, err, want)
		}
	}
}
