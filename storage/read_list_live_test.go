package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

func sortLiveGroups(groups []LiveGroup) []LiveGroup {
	slices.SortFunc(groups, func(a, b LiveGroup) int {
		return cmp.Or(cmp.Compare(evaluate.GroupKey(a.Labels), evaluate.GroupKey(b.Labels)), cmp.Compare(a.Node, b.Node))
	})
	return groups
}

// allLiveSeries returns the live time of each series from a scan of all rows.
func allLiveSeries(t testing.TB, db *DB) map[seriesName][]window.Span {
	t.Helper()
	v, err := db.openView(ctx, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()
	series := make(map[seriesName][]window.Span)
	err = v.eachLivenessRow(func(k rows.LivenessKey, row *rows.LivenessRow) error {
		for slot := range rows.SetBits(row.Present) {
			s := seriesName{v.describeMetric(k.Metric), v.nodes.ID(k.Group*rows.GroupSize + uint32(slot))}
			for _, span := range row.Series[slot].Spans {
				series[s] = append(series[s], unquarantined(db, s, liveTimeOfSpan(span, v.cluster.Tiers.Base()).Intersect(v.snapshotState.retainedSpan(nodeRows)))...)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return series
}

// bruteLiveGroups computes LiveGroups from the spans of all series.
func bruteLiveGroups(ctx context.Context, series map[seriesName][]window.Span, f Filter, groupBy []string, byNode bool) []LiveGroup {
	var all []LiveGroup
	for s, spans := range series {
		m := window.Metric(s.metric)
		visible := metricVisibilityOf(ctx).isVisible
		if f.Names != nil && !slices.Contains(f.Names, m.Name()) || f.Node != nil && !f.Node(s.node) || visible != nil && !visible(m) ||
			slices.ContainsFunc(f.Labels, func(c LabelCondition) bool { return !c.Match(m.Group([]string{c.Label()})[0].Value) }) {
			continue
		}
		if !byNode {
			s.node = window.AllNodes
		}
		for _, span := range spans {
			if !f.Span.IsAll() {
				span = span.Intersect(f.Span)
			}
			if !span.Empty() {
				all = append(all, LiveGroup{m.Group(groupBy), s.node, []window.Span{span}})
			}
		}
	}
	slices.SortFunc(all, func(a, b LiveGroup) int {
		return cmp.Or(cmp.Compare(evaluate.GroupKey(a.Labels), evaluate.GroupKey(b.Labels)), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Spans[0].From, b.Spans[0].From))
	})
	var groups []LiveGroup
	for _, g := range all {
		n := len(groups) - 1
		if n < 0 || groups[n].Node != g.Node || !slices.Equal(groups[n].Labels, g.Labels) {
			groups = append(groups, g)
		} else if last := &groups[n].Spans[len(groups[n].Spans)-1]; g.Spans[0].From <= last.To {
			last.To = max(last.To, g.Spans[0].To)
		} else {
			groups[n].Spans = append(groups[n].Spans, g.Spans[0])
		}
	}
	return groups
}

// compareLiveGroups compares LiveGroups for a random grouping with brute force.
func compareLiveGroups(ctx context.Context, db *DB, random *rand.Rand, series map[seriesName][]window.Span, f Filter) error {
	groupBy := [][]string{nil, {"a"}, {"job"}, {"b", "none", "a"}, {"__res_job", "job", "a", "b"}}[random.IntN(5)]
	byNode := random.IntN(2) == 0
	got, err := db.LiveGroups(ctx, f, groupBy, byNode)
	if want := bruteLiveGroups(ctx, series, f, groupBy, byNode); err != nil || !reflect.DeepEqual(sortLiveGroups(got), want) {
		return fmt.Errorf("LiveGroups(%+v, %q, %v) = %v, %w\nwant %v", f, groupBy, byNode, got, err, want)
	}
	return compareNeededLiveGroups(ctx, db, random, f, groupBy, byNode)
}

func TestLiveGroups_LeavesOutQuarantinedTime(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	for _, node := range []string{"a", "b"} {
		db.values("m", node, 100, 200, 300, 400, 500)
	}
	db.apply(quarantine(0, 0, false, "m", spanOf(200, window.MaxTime), "a"))
	db.values("m", "a", 600)
	db.wantLive(Filter{}, "a 100-200 b 100-510")
	db.apply(quarantine(0, 0, true, "m", spanOf(300, 400), "a"))
	db.wantLive(Filter{}, "a 100-200 300-400 b 100-510")
	db.apply(quarantine(0, 0, true, "m", allTime))
	db.wantLive(Filter{}, "a 100-610 b 100-510")
}

func TestLiveGroups_FindsIdleNodeBesideReplacedOne(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.values("m", "old", 100)
	db.values("other", "new", 900)
	db.report("m", "new", false, 900)
	db.wantLive(Filter{Span: spanOf(800, 1000)}, "new 900-940")
}

func TestLiveGroups_BoundsGroups(t *testing.T) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	db.queryLimits.maxLiveSeriesGroups = 2
	for _, node := range []string{"a", "b", "c"} {
		db.values("m", node, 100)
	}
	if got, err := db.LiveGroups(ctx, Filter{Node: func(id string) bool { return id != "c" }}, nil, true); len(got) != 2 || err != nil {
		t.Errorf("LiveGroups of two nodes = %v, %v, want two groups", got, err)
	}
	var input *window.InputError
	if got, err := db.LiveGroups(ctx, Filter{}, nil, true); !errors.As(err, &input) || input.Reason != window.ReasonTooMany {
		t.Errorf("LiveGroups of three nodes = %v, %v, want too many", got, err)
	}
}

// rollOuts returns a DB in which all pods were replaced daily, and the span of its last five
// minutes. The pods of a service share its label sets; earlier days have a tenth of them.
func rollOuts(t testing.TB, days, services, pods, labelSets int) (*liveDB, window.Span) {
	db := newLiveDB(t, ClusterFormat2, window.ForeverTiers())
	for day := range days {
		db.now += 86400
		if day < days-1 {
			db.scrape(day, services, pods, labelSets/10)
		} else {
			db.scrape(day, services, pods, labelSets)
		}
		mustFlush(t, db.DB)
	}
	return db, spanOf(db.now-270, db.now+30)
}

// scrape adds a value to each series of the pods of a day.
func (db *liveDB) scrape(day, services, pods, labelSets int) {
	d := newDelta("", "", db.now/10*10, 1)
	for pod := range services * pods {
		deltas := make([]Delta, labelSets)
		for i := range deltas {
			d.Metric, d.Node = fmt.Sprintf(`m{code="%d",job="%d",route="%d"}`, i%5, pod/pods, i/5), fmt.Sprintf("pod-%d-%d", day, pod)
			deltas[i] = d
		}
		db.apply(marked(0, 0, Marked{Deltas: deltas}))
	}
}

func TestLiveGroups_SkipsReplacedPods(t *testing.T) {
	db, span := rollOuts(t, 10, 2, 32, 10)
	err := db.eachFamily(ctx, Filter{Span: span}, nil, func(l *familyLister) error {
		if err := l.findCandidateNodes(); err != nil {
			return err
		}
		if groups := l.livenessScan.groups.Count; groups != 1 {
			t.Errorf("the scan reads %d node groups, want 1", groups)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// BenchmarkLiveGroups has 20,000 live series. With "head", each has two signals that are not
// flushed.
func BenchmarkLiveGroups(b *testing.B) {
	for _, shape := range []struct{ days, services, pods, labelSets int }{{1, 20, 10, 100}, {365, 20, 10, 100}, {1, 200, 1, 100}, {1, 1, 2000, 10}} {
		b.Run(fmt.Sprintf("days=%d/pods=%d/labelsets=%d", shape.days, shape.services*shape.pods, shape.services*shape.labelSets), func(b *testing.B) {
			db, span := rollOuts(b, shape.days, shape.services, shape.pods, shape.labelSets)
			run := func(name string, node func(string) bool, byNode bool, groupBy ...string) {
				b.Run(name, func(b *testing.B) {
					b.ReportAllocs()
					for b.Loop() {
						if groups, err := db.LiveGroups(ctx, Filter{Names: []string{"m"}, Node: node, Span: span}, groupBy, byNode); err != nil || len(groups) == 0 {
							b.Fatalf("LiveGroups = %v, %v, want some", groups, err)
						}
					}
				})
			}
			onePod := func(id string) bool { return strings.HasSuffix(id, "-77") }
			run("by_job", nil, false, "job")
			run("by_node", nil, true)
			run("all_series", nil, true, "code", "job", "route")
			run("one_node", onePod, false, "code")
			for range 2 {
				db.now += 10
				db.scrape(shape.days-1, shape.services, shape.pods, shape.labelSets)
			}
			run("head/by_job", nil, false, "job")
			run("head/one_node", onePod, false, "code")
		})
	}
}

func TestLiveUntil_FollowsTheSlowestRecentSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.apply(marked(0, 0, Marked{
		Deltas: []Delta{
			newDelta(`m{a="1"}`, "busy", 100, 1), newDelta(`m{a="2"}`, "busy", 200, 1), newDelta("other", "busy", 300, 1),
			newDelta("m", "ended", 100, 1),
		},
		Reports: []SeriesReport{{"m", "busy", 200, false}, {"m", "idle", 200, false}, {"m", "ended", 110, true}},
	}))
	db.checkAcrossRestart(func() {
		for since, busy := range map[int64]int64{100: 110, 150: 210, window.MaxTime: 210} {
			got, err := db.LiveUntil(ctx, Filter{Names: []string{"m"}}, since)
			if want := (map[string]int64{"busy": busy, "idle": 240, "ended": window.MaxTime}); err != nil || !maps.Equal(got, want) {
				t.Errorf("LiveUntil(%d) = %v, %v; want %v", since, got, err, want)
			}
		}
	})
}

// A running member evicts series only every few minutes, whereas a restart leaves them out at once.
func TestLiveUntil_ForgetsASeriesAtTheSameTimeOnAllMembers(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.values("m", "a", 100)
	db.wait(aliveSeconds)
	wantNodes := func(want int) {
		t.Helper()
		if got, err := db.LiveUntil(ctx, Filter{Names: []string{"m"}}, window.MaxTime); err != nil || len(got) != want {
			t.Errorf("LiveUntil at %d = %v, %v; want %d nodes", db.now, got, err, want)
		}
	}
	wantNodes(1)

	db.wait(60)
	db.checkAcrossRestart(func() { wantNodes(0) })
}

// Readers skip the label sets of other times in groups of 64, which these generations straddle.
func TestListings_FindEachGenerationOfPods(t *testing.T) {
	db, fleet := newFleetDB(t, manualFlush(t), ClusterFormat7, 0), podFleet{replicas: []int{4, 4}}
	const generations = 6
	for g := range generations {
		mustFlush(t, db.DB)
		db.add(fleet.deltas(g, 1000*int64(g), 1000*int64(g)+100)...)
	}
	for g := range generations {
		span := spanOf(1000*int64(g)+100, 1000*int64(g)+110)
		f := Filter{Labels: []LabelCondition{parseSelector(`lat{job!="s0"}`).Conditions()[0]}, Span: span}
		if pods, err := db.LabelValues(ctx, f, "pod"); err != nil || len(pods) != 4 || pods[0] != fmt.Sprint("p5-", g) {
			t.Errorf("LabelValues in %v = %v, %v, want 4 pods of generation %d", span, pods, err, g)
		}
		if groups, err := db.LiveGroups(ctx, f, []string{"pod", "code"}, false); err != nil || len(groups) != 4*3 {
			t.Errorf("LiveGroups in %v = %v, %v, want 12", span, groups, err)
		}
		if until, err := db.LiveUntil(ctx, f, window.MaxTime); err != nil || until[fmt.Sprint("n5-", g)] != span.To || len(until) > 3*4 {
			t.Errorf("LiveUntil in %v = %v, %v, want generation %d and at most its neighbours", span, until, err, g)
		}
		if first, err := db.FirstValue(ctx, f); err != nil || first != 0 {
			t.Errorf("FirstValue = %d, %v, want 0 in any span", first, err)
		}
		if a := mustQuery(t, db.DB, window.Query{Metric: `lat{code="1",pod=~"p[18].*"}`, Span: span}); a.Count() != 2*4 {
			t.Errorf("Query in %v counts %d values, want 8", span, a.Count())
		}
	}
	if groups, err := db.LiveGroups(ctx, Filter{}, nil, false); err != nil || len(groups) != 1 || len(groups[0].Spans) != generations {
		t.Errorf("LiveGroups = %v, %v, want a span for each generation", groups, err)
	}
}
