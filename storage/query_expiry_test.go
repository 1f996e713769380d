package storage

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/retention"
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
		run := func(metric window.Metric, nodes string, days int64) {
			q := window.Query{Metric: metric, Nodes: []string{nodes}, Span: spanOf(today-days*secondsPerDay, today+10)}
			b.Run(fmt.Sprintf("pods=%d/%s/nodes=%s/days=%d", pods, metric.Name(), nodes, days), func(b *testing.B) {
				for b.Loop() {
					mustQuery(b, db, q)
				}
			})
		}

		run("lat{*}", "new-*", 1)
		run("lat{*}", "new-*", 10)
		run("lat{*}", "*-0", 10)
		run("lat{*}", "*-999", 10)
		run("rpc", "new-*", 10)
	}
}
