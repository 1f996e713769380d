package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// newRolloutDB returns a DB in which past pods had ten label sets of lat each, nine days before the returned
// time. One pod has values at that time. The name rpc has one label set, with one past pod and the present one.
func newRolloutDB(t testing.TB, pods int, maxAgeDays int64) (_ *DB, today int64) {
	db := openAged(t, filepath.Join(t.TempDir(), "state.db"), false)
	db.archivePolicy.maxPerPass = 1 << 20
	today = window.Day.Floor(epoch.Unix())
	old := today - 9*secondsPerDay

	apply := func(at int64, e *Entry) {
		index, _ := db.Applied()
		e.Index, e.Term, e.ClockMs = index+1, 1, at*1000
		mustApply(t, db, e)
	}
	addPod := func(number int, node string, at int64, deltas ...Delta) {
		for route := range 10 {
			deltas = append(deltas, newDelta(fmt.Sprintf(`lat{pod=%q,route="%d"}`, node, route), node, at, 1))
		}
		apply(today, batches(0, 0, batch(1, uint64(number+1), today*1000, deltas...)))
	}

	cluster := testCluster()
	cluster.Format = ClusterFormat8
	apply(today, &Entry{Kind: KindInit, Cluster: cluster})
	addPod(0, "past-0", old, newDelta("rpc", "past-0", old, 1))
	for pod := 1; pod < pods; pod++ {
		addPod(pod, fmt.Sprint("past-", pod), old)
	}
	addPod(pods, "new-0", today, newDelta("rpc", "new-0", today, 1))

	mustFlush(t, db)
	if err := db.archiveAtClose(); err != nil {
		t.Fatal(err)
	}
	if maxAgeDays > 0 {
		apply(today, &Entry{Kind: KindRetentionRule, RetentionRule: &retention.Rule{Pattern: "*", MaxAgeSeconds: maxAgeDays * secondsPerDay}})
	}
	return db, today
}

func TestExpiry_ReadsFewLabelSetsForANodePattern(t *testing.T) {
	db, today := newRolloutDB(t, 100, 2)
	cutoff := db.KeptFromOf("lat")

	f := func(metric window.Metric, nodes string, want int64) {
		t.Helper()
		q := checkedQuery(t, window.Query{Metric: metric, Nodes: []string{nodes}, Span: spanOf(today-10*secondsPerDay, today+10)})
		err := db.withPlanner(ctx, queryRequest{query: q}, db.queryLimits, func(p *planner) error {
			got, err := p.findExpiry(&queryPlan{rowKind: nodeRows})
			if got != want || p.probe.rowsRead > 20 {
				t.Errorf("%s of %s: expired before %d, from %d label sets; want %d, from at most 20", metric, nodes, got, p.probe.rowsRead, want)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	f("lat{*}", "new-*", 0)
	f("lat{*}", "past-*", cutoff)
	f("lat{*}", "*-99", cutoff)
	f(`lat{pod!="past-99",*}`, "*-99", 0)
	f("rpc", "*-99", 0)
}

func TestExpiry_ExaminesFewLabelSets(t *testing.T) {
	const pods = 300
	db, today := newRolloutDB(t, pods, 2)
	span := spanOf(today-10*secondsPerDay, today-2*secondsPerDay)

	withPlanner := func(ctx context.Context, nodes string, fn func(*planner) error) {
		t.Helper()
		q := checkedQuery(t, window.Query{Metric: "lat{*}", Nodes: []string{nodes}, Span: span})
		if err := db.withPlanner(ctx, queryRequest{query: q}, db.queryLimits, fn); err != nil {
			t.Fatal(err)
		}
	}

	for _, place := range []string{"resident", "archived"} {
		if place == "archived" {
			archivePastPods(t, db, today)
		}

		// The check of visibility sees every label set that a search passes over.
		examined := 0
		counting := visibleMetrics(ctx, func(window.Metric) bool {
			examined++
			return true
		})
		withPlanner(counting, "none-*", func(p *planner) error {
			examined = 0
			err := p.findSeriesOfActiveNodes(span)
			if examined > 0 {
				t.Errorf("%s: a pattern without past nodes examines %d label sets, want none", place, examined)
			}
			return err
		})

		// The batches are small, and together have every label set once.
		withPlanner(ctx, "*", func(p *planner) error {
			var got, want []uint32
			appendTo := func(numbers *[]uint32) visitSets {
				return forEachMetric(func(m *metric) error {
					*numbers = append(*numbers, m.number)
					return nil
				})
			}
			searchErr := p.selection.selected.searchIn(span, nil, func(sets labelSets, positions *rows.NodeSet) error {
				if positions.Count > 64*searchBatchWords {
					t.Errorf("%s: a batch has %d label sets, want at most %d", place, positions.Count, 64*searchBatchWords)
				}
				return appendTo(&got)(sets, positions)
			})
			eachErr := p.selection.selected.eachIn(span, nil, appendTo(&want))

			if len(got) != 10*pods || !slices.Equal(got, want) {
				t.Errorf("%s: searchIn visits %d label sets, want the %d of eachIn in their order", place, len(got), len(want))
			}
			return errors.Join(searchErr, eachErr)
		})

		for nodes, want := range map[string]bool{"new-*": false, "*-51": true, fmt.Sprint("*-", pods-1): true} {
			withPlanner(ctx, nodes, func(p *planner) error {
				got, err := p.hadValuesIn(span)
				if got != want {
					t.Errorf("%s: hadValuesIn for %s = %v, want %v", place, nodes, got, want)
				}
				return err
			})
		}
	}
}

// A window that begins within a bucket includes it, whether the label set is resident or archived.
func TestExpiry_CoversTheBucketInWhichAWindowBegins(t *testing.T) {
	db, today := newRolloutDB(t, 100, 2)
	span := spanOf(today-9*secondsPerDay+5, today+10)

	for _, metric := range []window.Metric{"lat{*}", `lat{pod="past-99",*}`, "rpc"} {
		for _, nodes := range [][]string{nil, {"past-0", "past-99"}, {"past-0*", "*-99"}} {
			q := window.Query{Metric: metric, Nodes: nodes, Span: span}
			if got, want := mustQuery(t, db, q).ExpiredBefore, db.KeptFromOf("lat"); got != want {
				t.Errorf("%s of %q: expired before %d, want %d", metric, nodes, got, want)
			}
		}
	}
}

// BenchmarkExpiry measures queries that reach before a rule cutoff, beside one that does not.
func BenchmarkExpiry(b *testing.B) {
	for _, pods := range []int{1000, 10_000} {
		db, today := newRolloutDB(b, pods, 2)
		run := func(place string, metric window.Metric, nodes string, days int64) {
			q := window.Query{Metric: metric, Nodes: []string{nodes}, Span: spanOf(today-days*secondsPerDay, today+10)}
			b.Run(fmt.Sprintf("pods=%d/%s/%s/nodes=%s/days=%d", pods, place, metric.Name(), nodes, days), func(b *testing.B) {
				for b.Loop() {
					mustQuery(b, db, q)
				}
			})
		}

		for _, place := range []string{"resident", "archived"} {
			if place == "archived" {
				archivePastPods(b, db, today)
			}
			run(place, "lat{*}", "new-*", 1)
			run(place, "lat{*}", "new-*", 10)
			run(place, "lat{*}", "none-*", 10)
			run(place, "lat{*}", "*-0", 10)
			run(place, "lat{*}", "*-999", 10)
			run(place, "lat{*}", fmt.Sprint("p*-", pods-1), 10)
			run(place, "rpc", "new-*", 10)
		}
	}
}

// archivePastPods lets the label sets of newRolloutDB become idle, and archives them.
func archivePastPods(t testing.TB, db *DB, today int64) {
	for hour := range int64(3) {
		index, _ := db.Applied()
		mustApply(t, db, &Entry{Index: index + 1, Term: 1, ClockMs: (today + (hour+1)*3600) * 1000, Kind: KindTick})
		mustFlush(t, db)
	}
	if err := db.archiveAtClose(); err != nil {
		t.Fatal(err)
	}
	if resident := len(db.catalogue.metricsByName); resident > 100 {
		t.Fatalf("%d label sets are resident, want the past ones archived", resident)
	}
}
