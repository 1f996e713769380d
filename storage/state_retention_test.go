package storage

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const secondsPerDay = int64(window.Day)

// ruleFixture is a DB with ten days of the names debug and orders, whose metric numbers alternate.
type ruleFixture struct {
	*clockDB
	today int64
	seq   uint64
}

func newRuleFixture(t *testing.T) *ruleFixture {
	f := &ruleFixture{clockDB: newClockDB(t, window.ForeverTiers()), today: window.Day.Floor(epoch.Unix())}
	f.apply(&Entry{Kind: KindFormat, Format: ClusterFormat8})
	return f
}

// fill adds one value for each day, pod, name and two nodes. The pods of a day end with it.
func (f *ruleFixture) fill(pods int) *ruleFixture {
	for day := range int64(10) {
		var deltas []Delta
		for i := range 4 * pods {
			metric := fmt.Sprintf(`%s{pod="%d-%d"}`, []string{"debug", "orders"}[i%2], day, i/4)
			deltas = append(deltas, newDelta(metric, fmt.Sprint("node-", day, i/2%2), f.today-day*secondsPerDay, day))
		}
		f.ingest(deltas...)
	}

	mustFlush(f.t, f.DB)
	return f
}

func (f *ruleFixture) ingest(deltas ...Delta) {
	f.seq++
	f.apply(batches(0, 0, batch(1, f.seq, f.ClockMs(), deltas...)))
}

func (f *ruleFixture) limit(pattern string, days int64) {
	f.apply(&Entry{Kind: KindRetentionRule, RetentionRule: &retention.Rule{Pattern: pattern, MaxAgeSeconds: days * secondsPerDay}})
}

func (f *ruleFixture) passDay() {
	for range 24 {
		f.apply(&Entry{Kind: KindTick, ClockMs: f.ClockMs() + testHour})
	}
}

func (f *ruleFixture) wantCount(name string, want uint64) {
	f.t.Helper()
	for _, byNode := range []bool{false, true} {
		if got := mustQuery(f.t, f.DB, window.Query{Metric: window.Metric(name + "{*}"), ByNode: byNode}).Count(); got != want {
			f.t.Errorf("%s, by node %v: %d values, want %d", name, byNode, got, want)
		}
	}
}

// storedDays returns the ages, in days, for which the file has rows of a name or of its totals.
func (f *ruleFixture) storedDays(name string) []int64 {
	f.t.Helper()
	days := make(map[int64]bool)
	err := f.readCatalogue(ctx, func(v *view) (err error) {
		add := func(number uint32, start int64) error {
			var owner string
			if number >= rows.FirstTotal {
				owner = v.catalogue.metricByNumber(number).asTotal.totalSet.family.name
			} else {
				owner = window.Metric(v.describeMetric(number)).Name()
			}

			if owner == name {
				days[(f.today-window.Day.Floor(start))/secondsPerDay] = true
			}
			return nil
		}

		for _, tier := range v.cluster.Tiers {
			err = errors.Join(err,
				v.rowReader.Nodes(tier.Width).Check(func(r rows.Record) error { return add(r.Metric, r.Start) }, nil),
				v.rowReader.Fleet(tier.Width).Check(func(number uint32, r rows.FleetRowAt) error { return add(number, r.Start) }, nil))
		}
		return err
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return slices.Sorted(maps.Keys(days))
}

func (f *ruleFixture) settle() {
	f.t.Helper()
	for first := true; first || f.flusher.hasMaintenanceBacklog; first = false {
		mustFlush(f.t, f.DB)
	}
	f.verify()
}

func (f *ruleFixture) verify() {
	f.t.Helper()
	if r, err := f.Check(ctx, nil); err != nil || len(r.Damaged) > 0 || f.flusher.corruptionLogged {
		f.t.Fatalf("Check: %v, %v; maintenance has met damage: %v", r.Damaged, err, f.flusher.corruptionLogged)
	}
}

func TestRetentionRule_ExpiresOnlyItsNames(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for _, pods := range []int{1, 120} { // many pods have totals and an archive
		t.Run(fmt.Sprint(pods, " pods"), func(t *testing.T) {
			f := newRuleFixture(t).fill(pods)
			if err := errors.Join(f.buildTotals(100), f.archiveIfDue()); err != nil {
				t.Fatal(err)
			}
			if s := f.Stats(); pods > 1 && (s.ArchivedMetrics == 0 || len(f.catalogue.totals) == 0) {
				t.Fatalf("%d archived metrics and %d totals, want some of both", s.ArchivedMetrics, len(f.catalogue.totals))
			}
			perDay := uint64(2 * pods)

			f.limit("deb*", 3)
			f.wantCount("debug", 4*perDay)
			beforeSweep := hashOf(t, f.DB)

			f.settle()
			f.wantCount("debug", 4*perDay)
			f.wantCount("orders", 10*perDay)
			if got, want := f.storedDays("debug"), []int64{0, 1, 2, 3}; !slices.Equal(got, want) {
				t.Errorf("the file has rows of the days %v, want %v", got, want)
			}
			if hashOf(t, f.DB) != beforeSweep {
				t.Error("the sweep has changed the hash")
			}

			f.passDay()
			f.settle()
			f.wantCount("debug", 3*perDay)
			f.wantCount("orders", 10*perDay)
			if got, want := f.storedDays("debug"), []int64{0, 1, 2}; !slices.Equal(got, want) {
				t.Errorf("a day later, the file has rows of the days %v, want %v", got, want)
			}
		})
	}
}

func TestRetentionRule_ListingsFollowEachName(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("debug", 1)

	old := Filter{Span: window.Span{From: f.today - 5*secondsPerDay, To: f.today - 4*secondsPerDay}}
	if names, err := f.Names(ctx, old); err != nil || !slices.Equal(slices.Collect(maps.Keys(names)), []string{"orders"}) {
		t.Errorf("Names of an expired day = %v, %v, want orders", names, err)
	}
	// The name with the rule is read first, and must not hide the nodes of the other.
	if nodes, err := f.NodeIDs(ctx, Filter{}); err != nil || len(nodes) != 20 {
		t.Errorf("NodeIDs = %v, %v, want 20 nodes", nodes, err)
	}

	for name, wantDays := range map[string]int{"debug": 2, "orders": 10} {
		only := Filter{Names: []string{name}}
		metrics, _, metricsErr := f.Metrics(ctx, new(parseSelector(window.Metric(name+"{*}"))), Filter{})
		live, liveErr := f.LiveGroups(ctx, only, []string{"pod"}, false)
		first, firstErr := f.FirstValue(ctx, only)
		_, counts, countsErr := f.SearchMetrics(ctx, 1, Filter{}, nil)

		got := []int{len(metrics), len(live), int((f.today-first)/secondsPerDay) + 1, counts[name]}
		if err := errors.Join(metricsErr, liveErr, firstErr, countsErr); err != nil || !slices.Equal(got, slices.Repeat([]int{wantDays}, 4)) {
			t.Errorf("%s: metrics, live groups, days and label sets are %v, %v, want %d each", name, got, err, wantDays)
		}
	}
}

func TestRetentionRule_KeepsQuarantinesAndRecordsNoDelete(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	hidden := Quarantine{Deletion: Deletion{Metric: "debug{*}", Nodes: []string{"*0"}, Span: allTime}}
	f.apply(&Entry{Kind: KindQuarantine, Quarantine: &hidden})
	f.limit("debug", 3)
	f.settle()

	if got, err := f.Exclusions(ctx, "debug"); err != nil || len(got) != 1 || !reflect.DeepEqual(got[0].Quarantine, hidden) {
		t.Errorf("Exclusions = %v, want only the quarantine", got)
	}
	if got := f.storedDays(rows.ShadowMark + "debug"); len(got) != 4 {
		t.Errorf("the file has quarantined rows of the days %v, want four", got)
	}

	// A command for all time need not mention the expired values.
	span, _ := f.DeletableOf(hidden.Metric, allTime)
	if older, err := f.Older(ctx, &Deletion{Metric: hidden.Metric}, window.Span{From: window.MinTime, To: span.From}); older || err != nil {
		t.Errorf("Older = %v, %v, want false", older, err)
	}

	hidden.Release = true
	f.apply(&Entry{Kind: KindQuarantine, Quarantine: &hidden})
	f.wantCount("debug", 8)
}

func TestRetentionRule_SweepSurvivesRestarts(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(20)
	f.limit("debug", 3)
	want := hashOf(t, f.DB)

	f.maintenanceRowsPerTx = 300
	mustFlush(t, f.DB)
	if f.flusher.sweep == nil || f.Stats().RowsDropped == 0 {
		t.Fatal("the sweep is not half done")
	}
	f.verify()

	path := filepath.Join(t.TempDir(), "state.db")
	copyFile(t, f.path, path)
	rebuilt := filepath.Join(t.TempDir(), "state.db")
	if losses, err := Rebuild(ctx, path, rebuilt); err != nil || len(losses) > 0 {
		t.Errorf("Rebuild = %v, %v, want no losses", losses, err)
	}

	f.DB = mustOpen(t, path, manualFlush(t))
	if hashOf(t, f.DB) != want {
		t.Error("the restart has changed the hash")
	}

	f.apply(&Entry{Kind: KindTick})
	f.settle()
	if got := f.storedDays("debug"); len(got) != 4 {
		t.Errorf("the file has rows of the days %v, want four", got)
	}
}

func TestRetentionRule_SweepWaitsForRollups(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t)
	f.limit("debug", 1)
	for i := range int64(20) {
		f.ingest(newDelta("debug", "n", window.TenSeconds.Floor(epoch.Unix())+600*i, 1))
	}
	mustFlush(t, f.DB)

	for range 3 {
		f.passDay()
	}
	f.maintenanceRowsPerTx = 2
	f.settle()

	if got := f.storedDays("debug"); len(got) > 0 {
		t.Errorf("the file has rows of the days %v, want none", got)
	}
}

func TestRetentionRule_TotalsAreNotBuiltForExpiredTime(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(20)
	f.limit("debug", 3)
	f.maintenanceRowsPerTx = 300
	mustFlush(t, f.DB) // the sweep has removed only some rows

	f.maintenanceRowsPerTx = defaultRowsPerTx
	if err := f.buildTotals(100); err != nil || f.Stats().UnbuiltTotals > 0 {
		t.Errorf("buildTotals = %v, and leaves %d totals unbuilt, want none", err, f.Stats().UnbuiltTotals)
	}

	f.settle()
	if got := f.storedDays("debug"); len(got) != 4 {
		t.Errorf("the file has rows of the days %v, want four", got)
	}
}

func TestRetentionRule_LateValuesAddNoRows(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("debug", 3)
	f.settle()

	// The last row of this metric is gone, which is no damage.
	f.ingest(newDelta(`debug{pod="8-0"}`, "n", f.today-8*secondsPerDay, 1), newDelta(`debug{pod="8-0"}`, "n", f.today-secondsPerDay, 1))
	f.settle()

	f.wantCount("debug", 9)
	if got := f.storedDays("debug"); len(got) != 4 {
		t.Errorf("the file has rows of the days %v, want four", got)
	}
}

func TestRetentionRule_IsPartOfTheHash(t *testing.T) {
	t.Parallel()
	a, b := newRuleFixture(t), newRuleFixture(t)
	a.limit("debug", 3)
	b.limit("debug", 4)

	if hashOf(t, a.DB) == hashOf(t, b.DB) {
		t.Error("different rules give the same hash")
	}
}

// Members flush and sweep at different times, which must change neither counters nor rows.
func TestRetentionRule_AnyScheduleGivesTheSameState(t *testing.T) {
	t.Parallel()
	run := func(afterEachEntry func(*ruleFixture)) (*ruleFixture, []MetricInfo) {
		f := newRuleFixture(t)
		ingest := func(node string, hours int64) {
			var deltas []Delta
			for hour := range hours {
				for _, name := range []string{"debug", "orders"} {
					deltas = append(deltas, newDelta(name, node, f.today-hour*3600+10*int64(node[0]), hour))
				}
			}
			f.ingest(deltas...)
		}
		hide := &Quarantine{Deletion: Deletion{Metric: "debug", Nodes: []string{"a"}, Span: allTime}}
		release := &Quarantine{Deletion: hide.Deletion, Release: true}

		for _, step := range []func(){
			func() { ingest("a", 120) },
			func() { f.limit("debug", 3) },
			func() { ingest("b", 140) },
			func() { f.apply(&Entry{Kind: KindQuarantine, Quarantine: hide}); ingest("c", 140) },
			func() { f.apply(&Entry{Kind: KindQuarantine, Quarantine: release}) },
			func() { f.limit("debug", 1) },
			f.passDay,
		} {
			step()
			afterEachEntry(f)
		}

		f.maintenanceRowsPerTx = defaultRowsPerTx
		f.settle()
		metrics, _, err := f.Metrics(ctx, nil, Filter{})
		if err != nil {
			t.Fatal(err)
		}

		f.wantCount("orders", 400)
		if got := f.storedDays("debug"); !slices.Equal(got, []int64{0}) {
			t.Errorf("the file has rows of the days %v, want only today's", got)
		}
		return f, metrics
	}

	want, wantMetrics := run(func(*ruleFixture) {})
	for _, rowsPerTx := range []int{1, 200, defaultRowsPerTx} {
		got, metrics := run(func(f *ruleFixture) {
			f.maintenanceRowsPerTx = rowsPerTx
			mustFlush(t, f.DB)
			f.verify()
		})

		if hashOf(t, got.DB) != hashOf(t, want.DB) || !slices.Equal(metrics, wantMetrics) {
			t.Errorf("with %d rows a transaction, the hash differs, or the metrics are %v, want %v", rowsPerTx, metrics, wantMetrics)
		}
	}
}

// Blocks that hold two names only shrink, and bbolt does not merge their pages by itself.
func TestRemoval_FreesPagesThatNamesShare(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	removals := map[string]func(*ruleFixture){
		"rule": func(f *ruleFixture) { f.limit("debug", 1) },
		"delete": func(f *ruleFixture) {
			f.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "debug", Span: allTime}})
		},
	}

	for name, remove := range removals {
		t.Run(name, func(t *testing.T) {
			f := newRuleFixture(t)
			random := rand.New(rand.NewPCG(1, 1))
			var deltas []Delta
			for i := range int64(testenv.Rounds(3000, 6000)) {
				values := make([]int64, 100)
				for j := range values {
					values[j] = random.Int64N(1e9)
				}
				deltas = append(deltas, newDelta([]string{"debug", "orders", "pay"}[i%3], "n", f.today-5*secondsPerDay+i/3*60, values...))
			}
			f.ingest(deltas...)
			f.settle()

			before := f.usedPages()
			remove(f)
			f.settle()
			if after := f.usedPages(); after > before*4/5 {
				t.Errorf("%d of %d pages are still used after a third of the rows were removed, want at most four fifths", after, before)
			}
		})
	}
}

func (f *ruleFixture) usedPages() (pages int) {
	err := f.readCatalogue(ctx, func(v *view) error {
		for _, tier := range v.cluster.Tiers {
			for _, table := range rows.TierTables(tier.Width) {
				s := v.tx.Bucket([]byte(table)).Stats()
				pages += s.LeafPageN + s.LeafOverflowN
			}
		}
		return nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return pages
}

func TestRetentionRule_NeedsFormat8(t *testing.T) {
	t.Parallel()
	db := newDB(t)
	e := &Entry{Index: 2, Kind: KindRetentionRule, RetentionRule: &retention.Rule{Pattern: "*", MaxAgeSeconds: secondsPerDay}}
	if _, err := db.Apply(e); err == nil {
		t.Error("Apply at format 0 succeeds, want an error")
	}
}

func TestRetentionRule_BoundsOnlyTheRemovalsOfItsName(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("debug", 3)

	want := spanOf(f.KeptFromOf("debug"), f.today)
	if got, err := f.DeletableOf("debug{*}", spanOf(f.today-9*secondsPerDay, f.today)); got != want || err != nil {
		t.Errorf("DeletableOf = %v, %v, want %v", got, err, want)
	}

	// One flush moves the rows of both names.
	f.apply(quarantine(0, 0, false, "debug{*}", allTime, "node-*"))
	f.apply(quarantine(0, 0, false, "orders{*}", allTime, "node-*"))
	if got := mustQuery(t, f.DB, window.Query{Metric: "orders{*}", Quarantined: true}).Count(); got != 20 {
		t.Errorf("%d values of the other name are quarantined, want 20", got)
	}
}

func TestRetentionRule_DeleteCountsNoRowsThatAwaitTheSweep(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("debug", 3)

	if got, err := f.apply(deletion(0, 0, "debug{*}", allTime))[0].Removal.Wait(ctx); got.Rows != 8 || err != nil {
		t.Errorf("Wait = %+v, %v, want the 8 rows of four days", got, err)
	}
}

func TestRetentionRule_RebuildRemembersExpiredValues(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("debug", 3)
	f.settle()

	path := filepath.Join(t.TempDir(), "rebuilt.db")
	if _, err := Rebuild(ctx, streamTo(t, f.DB), path); err != nil {
		t.Fatal(err)
	}
	if got, err := mustOpen(t, path, manualFlush(t)).ExpiredNames(ctx, Filter{Span: spanOf(0, f.today)}); !slices.Equal(got, []string{"debug"}) || err != nil {
		t.Errorf("ExpiredNames = %q, %v, want debug", got, err)
	}
}

func TestRetentionRule_DoesNotOutlastItsNameInAListing(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t).fill(1)
	f.limit("orders", 3)

	var cutoff int64
	err := f.withListingEvaluator(ctx, Filter{}, func(l *listingEvaluator) error {
		err := l.eachReader(anyTime, func(*familyReader) error { return nil })
		cutoff = l.snapshotState.oldestRetainedTime(nodeRows)
		return err
	})
	if cutoff != f.KeptFrom() || err != nil {
		t.Errorf("after the last name, the view has the cutoff %d (%v), want %d", cutoff, err, f.KeptFrom())
	}
}
