package storage

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

func ignoreStep(*RemovalStep) {}

func (db *stepsDB) wantCount(selector string, want uint64) {
	db.t.Helper()
	if got, err := db.count(ctx, selector); got != want || err != nil {
		db.t.Errorf("count of %s = %d, %v, want %d", selector, got, err, want)
	}
}

func TestRemovalSteps_ReachEachMetricOnce(t *testing.T) {
	t.Parallel()
	for _, kind := range []Kind{KindBatches, KindMarked} {
		db := newStepsDB(t, 6)
		command := db.begin(deletion(0, 0, "m{*}", allTime, "a"))
		snapshot := db.appliedState

		var written uint64
		write := func(labelSets ...int) {
			deltas := lists.Map(labelSets, func(i int) Delta { return newDelta(fmt.Sprintf(`m{i="%d"}`, i), "a", epoch.Unix(), 2) })
			written += uint64(len(deltas))
			if kind == KindMarked {
				db.apply(marked(0, 0, Marked{Deltas: deltas}))
			} else {
				db.apply(batches(0, 0, batch(1, db.index, epoch.UnixMilli(), deltas...)))
			}
		}

		// The second round repeats the steps, as a new leader may. The label set 9 is newer than the command.
		for range 2 {
			write(5, 4, 5)
			write(3, 9)
			for _, number := range []uint32{1, 2} {
				db.apply(&Entry{Kind: KindRemovalStep, RemovalStep: &RemovalStep{Command: command.Index, Metrics: []uint32{number}, Remaining: 1}})
			}
			write(0, 1)
		}
		db.finish(ignoreStep)

		db.wantCount("m{*}", written)
		if got, err := command.Removal.Wait(ctx); got.Values != 6 || err != nil {
			t.Errorf("Wait = %+v, %v, want the 6 earlier values", got, err)
		}
		if got := snapshot.unfinishedRemovals[0].doneEarly; got != nil {
			t.Errorf("a state from before the writes has reached the metrics %v, want none", got)
		}
	}
}

func TestRemovalSteps_DeleteOnlyTheEarlierLivenessOfTheirNodes(t *testing.T) {
	t.Parallel()
	for _, isFlushed := range []bool{false, true} {
		db := newStepsDB(t, 0)
		report := func(metric, node string) {
			db.apply(marked(0, 0, Marked{Reports: []SeriesReport{{Metric: metric, Node: node, At: epoch.Unix()}}}))
		}
		report(`m{i="idle"}`, "a")
		report(`m{i="idle"}`, "b")
		report(`m{i="back"}`, "a")
		if isFlushed {
			mustFlush(t, db.DB)
		}

		db.begin(deletion(0, 0, "m{*}", allTime, "a"))
		report(`m{i="back"}`, "a")
		db.finish(ignoreStep)

		filter := Filter{Names: []string{"m"}, Span: spanOf(epoch.Unix(), epoch.Unix()+10)}
		groups, err := db.LiveGroups(ctx, filter, []string{"i"}, true)
		got := lists.Map(groups, func(g LiveGroup) string { return g.Labels[0].Value + " " + g.Node })
		slices.Sort(got)
		if want := []string{"back a", "idle b"}; !slices.Equal(got, want) || err != nil {
			t.Errorf("flushed: %v: LiveGroups = %q, %v, want %q", isFlushed, got, err, want)
		}
		if got, err := db.LiveUntil(ctx, filter, epoch.Unix()); len(got) != 2 || err != nil {
			t.Errorf("flushed: %v: LiveUntil = %v, %v, want both nodes", isFlushed, got, err)
		}
	}
}

func TestRemovalSteps_RecordTheDeleteAsOfItsEntry(t *testing.T) {
	db := newStepsDB(t, 1)
	db.begin(deletion(0, 0, "m{*}", allTime))
	db.clock = db.clock.Add(time.Minute)
	db.finish(ignoreStep)

	if got, want := deletesOf(t, db.DB, "m"), spanOf(epoch.Unix(), epoch.Unix()+10); len(got) != 1 || got[0].Span != want {
		t.Errorf("Exclusions = %+v, want one for %v", got, want)
	}
}

func TestRemoval_IsAChangeFromItsEntryOn(t *testing.T) {
	for _, inSteps := range []bool{false, true} {
		db, other := newStepsDB(t, 1), newStepsDB(t, 1)
		mustFlush(t, db.DB)
		e := deletion(0, 0, "m{*}", spanOf(epoch.Unix(), epoch.Unix()+10))
		e.InSteps = inSteps
		db.apply(e)
		other.apply(&Entry{Kind: KindTick})

		if got, err := db.ChangedAt(parseSelector(`m{i="0"}`)); got != e.Index || err != nil {
			t.Errorf("in steps: %v: ChangedAt = %d, %v, want %d", inSteps, got, err, e.Index)
		}
		if !db.hasDataToFlush() {
			t.Errorf("in steps: %v: the periodic flush would skip the delete", inSteps)
		}
		if hashOf(t, db.DB) == hashOf(t, other.DB) {
			t.Errorf("in steps: %v: a member without the delete has the same hash", inSteps)
		}
	}
}

func TestRemovalSteps_AreAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStepsDB(t, 1)
		defer db.Close()
		removal := db.begin(deletion(0, 0, `m{other!="0"}`, allTime)).Removal

		f := func(name string, call func(context.Context) (any, error)) {
			t.Helper()
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			if got, err := call(limited); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("%s = %v, %v, want it to wait", name, got, err)
			}
		}
		f("Query", func(ctx context.Context) (any, error) { return db.count(ctx, `m{i="0"}`) })
		f("Walk", func(ctx context.Context) (any, error) { return db.Walk(ctx, func(Row) error { return nil }) })
		f("Settled", func(ctx context.Context) (any, error) { return nil, db.Settled(ctx, "m{*}") })
		f("Wait", func(ctx context.Context) (any, error) { return removal.Wait(ctx) })
	})
}

func TestRemoval_HasNoCountAfterASnapshot(t *testing.T) {
	for _, inSteps := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db, leader := newStepsDB(t, 1), newStepsDB(t, 1)
			e := deletion(0, 0, "m{*}", allTime)
			e.InSteps = inSteps
			removal := db.apply(e)[0].Removal
			leader.apply(e)
			mustFlush(t, leader.DB)
			if err := db.Replace(streamTo(t, leader.DB)); err != nil {
				t.Fatal(err)
			}

			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			if got, err := removal.Wait(limited); !errors.Is(err, errStateReplaced) {
				t.Errorf("in steps: %v: Wait = %+v, %v, want %v", inSteps, got, err, errStateReplaced)
			}
		})
	}
}

func TestRemoving_IncludesTheHeadThatIsBeingFlushed(t *testing.T) {
	db := &DB{}
	db.frozenHead = newHead()
	db.frozenHead.splitAtRemovals(&removalRun{counts: new(removalCounts)}, make([]removal, 3))
	if got := db.Removing(); got != 3 {
		t.Errorf("Removing = %d, want 3", got)
	}
}

// leavePending applies a delete of the node "a" in the name m, and flushes only a part of its rows.
func (db *stepsDB) leavePending() {
	db.t.Helper()
	db.maintenanceRowsPerTx = 0
	mustFlush(db.t, db.DB)
	db.apply(deletion(0, 0, "m{*}", allTime, "a"))
	mustFlush(db.t, db.DB)
	if db.Removing() == 0 {
		db.t.Fatal("no removal is pending")
	}
}

func TestQuery_SeesNoPartOfADeleteThatOvertakesIt(t *testing.T) {
	db := newStepsDB(t, 3)
	db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(`m{i="2"}`, "b", epoch.Unix(), 1)}}))
	db.testHookOpenView = func() {
		db.testHookOpenView = nil
		db.leavePending()
		db.maintenanceRowsPerTx = defaultRowsPerTx
	}
	db.wantCount("m{*}", 1)
}

func TestArchive_LeavesTheMetricsOfPendingRemovals(t *testing.T) {
	db := newStepsDB(t, 3)
	db.leavePending()

	pending := metricsOfRemovals(db.flushedState.pendingRemovals)
	idle, _ := db.findIdle(db.archivePolicy, db.flusher.cluster.Format)
	for _, m := range idle {
		if pending.Has(m.number) {
			t.Errorf("findIdle returns %s, whose removal is pending", m.name)
		}
	}
}

// Base buckets expire before or during a delete, and then get late values.
func TestRemovalSteps_KeepLateValuesOfExpiredBuckets(t *testing.T) {
	t.Parallel()
	tiers := window.Tiers{{Width: 10, KeepNode: 600, KeepFleet: 600}, {Width: 60}}
	for _, expiresFirst := range []bool{false, true} {
		db := &stepsDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), t: t, clock: epoch}
		db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat9}})
		write := func(node string, metrics ...string) {
			db.apply(marked(0, 0, Marked{Deltas: lists.Map(metrics, func(m string) Delta { return newDelta(m, node, epoch.Unix()+10, 1) })}))
		}
		write("a", "n", `m{i="0"}`, `m{i="1"}`)
		write("b", "n", `m{i="0"}`, `m{i="1"}`)
		mustFlush(t, db.DB)

		if expiresFirst {
			db.clock = epoch.Add(time.Hour)
		}
		db.begin(deletion(0, 0, "m{*}", allTime, "a"))
		if !expiresFirst {
			db.clock = epoch.Add(time.Hour)
			db.apply(&Entry{Kind: KindTick})
			mustFlush(t, db.DB)
		}
		for _, node := range []string{"a", "c"} {
			write(node, "n", `m{i="0"}`)
			mustFlush(t, db.DB)
		}

		path := filepath.Join(t.TempDir(), "rebuilt.db")
		if losses, err := Rebuild(ctx, streamTo(t, db.DB), path); len(losses) > 0 || err != nil {
			t.Fatalf("Rebuild of an intact file = %v, %v", losses, err)
		}
		rebuilt := *db
		rebuilt.DB = mustOpen(t, path, manualFlush(t))

		for _, db := range []*stepsDB{db, &rebuilt} {
			db.finish(ignoreStep)
			db.wantCount("n", 4)
			db.wantCount("m{*}", 4)
			if report, err := db.Check(ctx, nil); len(report.Damaged) > 0 || err != nil {
				t.Errorf("Check = %v, %v", report.Damaged, err)
			}
		}

		got, _, err := rebuilt.Nodes(ctx, "n", federation.Grid{})
		want, _, wantErr := db.Nodes(ctx, "n", federation.Grid{})
		if err := errors.Join(err, wantErr); !slices.Equal(got, want) || err != nil {
			t.Errorf("after the rebuild, Nodes = %+v, %v, want %+v", got, err, want)
		}
	}
}

func TestPlanRemovals_OnlyAdvancesTheCutoffsOfTheFile(t *testing.T) {
	rm := &remover{rowTx: new(rowTx)}
	rm.fileState.cutoffs = retentionCutoffs{nodeRows: []int64{10}, fleetRows: []int64{40}}
	run := new(removalRun)
	run.tierCutoffs = retentionCutoffs{nodeRows: []int64{20}, fleetRows: []int64{30}}

	err := rm.planRemovals(run, nil)
	if got := rm.fileState.cutoffs; got.nodeRows[0] != 20 || got.fleetRows[0] != 40 || err != nil {
		t.Errorf("planRemovals = %v and leaves the cutoffs %v, want 20 and 40", err, got)
	}
}
