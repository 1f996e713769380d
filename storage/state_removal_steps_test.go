package storage

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ageFleetAtFormat9 returns a fleet whose past label sets are all archived.
func ageFleetAtFormat9(t testing.TB, tiers window.Tiers, seed uint64, days int) *agedFleet {
	f := newAgedFleet(t, tiers, seed)
	f.apply(&Entry{Kind: KindFormat, Format: ClusterFormat9})
	for range days {
		f.runDay()
	}
	f.archiveAll()
	return f
}

// removeInSteps applies a command to both DBs, with the steps that the archiving one plans. It returns the
// number of metrics in those steps.
func (f *agedFleet) removeInSteps(e *Entry) (metrics int) {
	f.t.Helper()
	e.InSteps = true
	f.apply(e)

	err := f.db.ContinueRemovals(ctx, func(step *RemovalStep) error {
		metrics += len(step.Metrics)
		f.apply(&Entry{Kind: KindRemovalStep, RemovalStep: step})
		return nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return metrics
}

func TestRemovalSteps_ListOnlyWhatTheyMayChange(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleetAtFormat9(t, window.StandardTiers(), 1, 5)

	const perDay = podsPerDay * routesPerPod
	for _, c := range []struct {
		name  string
		entry *Entry
		most  int
	}{
		{"delete of a node", deletion(0, 0, "lat{*}", spanOfDay(1), podName(1, 2)), routesPerPod},
		{"delete of a node and its liveness", deletion(0, 0, "lat{*}", allTime, podName(0, 2)), routesPerPod},
		{"delete of a day", deletion(0, 0, "lat{*}", spanOfDay(2)), perDay},
		{"first quarantine", quarantine(0, 0, false, "lat{*}", allTime, podName(3, 1)), routesPerPod},
		{"release", quarantine(0, 0, true, "lat{*}", allTime), routesPerPod},
	} {
		before := f.db.Stats().ResidentMetrics
		got := f.removeInSteps(c.entry)
		if recalled := f.db.Stats().ResidentMetrics - before; got == 0 || got > c.most || recalled > 2*c.most {
			t.Errorf("%s has %d metrics in its steps and recalled %d, want 1 to %d, and at most their shadows too", c.name, got, recalled, c.most)
		}
		f.checkSameHash()

		// Most of these commands leave low-resolution spans.
		f.archiveAll()
		if got := f.db.Stats().ResidentMetrics; got > before {
			t.Errorf("after the %s, %d metrics stay in memory, want at most %d", c.name, got, before)
		}
	}
}

func TestRemovalSteps_OfWideSelectorsChangeNoResult(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const days = 5
	for seed := range uint64(testenv.Rounds(1, 6)) {
		f := ageFleetAtFormat9(t, window.StandardTiers(), seed, days)
		for range 6 {
			past, r := f.random.IntN(days), f.random
			selector := []string{"lat{*}", `lat{job="j1",*}`, "rpc{*}"}[r.IntN(3)]
			span := []window.Span{allTime, spanOfDay(past)}[r.IntN(2)]
			nodes := [][]string{{podName(past, 4)}, {fmt.Sprintf("pod-%d-1*", past)}}[r.IntN(2)]

			if kind := r.IntN(3); kind == 0 {
				f.removeInSteps(deletion(0, 0, selector, span, nodes...))
			} else {
				f.removeInSteps(quarantine(0, 0, kind == 1, selector, span, nodes...))
			}
			f.archiveAll()
		}
		f.checkSameHash()
		f.check()
		f.restart()
	}
}

func TestArchive_KeepsLowResolutionSpansInMemoryBeforeFormat9(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 3)
	f.remove(deletion(0, 0, "rpc{*}", spanOfDay(1), podName(1, 2)))

	for _, format := range []ClusterFormat{ClusterFormat8, ClusterFormat9} {
		f.apply(&Entry{Kind: KindFormat, Format: format})
		f.archiveAll()
		if got, want := f.db.catalogue.metricsByName[serviceMetric(2)] != nil, format < ClusterFormat9; got != want {
			t.Errorf("format %d: the metric is resident: %v, want %v", format, got, want)
		}
	}
}

// stepsDB has one value of the node "a" in each of some label sets of the name m, and one in the name n.
type stepsDB struct {
	*DB
	t     testing.TB
	index uint64
	clock time.Time
}

func newStepsDB(t testing.TB, labelSets int) *stepsDB {
	db := &stepsDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), t: t, clock: epoch}
	db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: window.ForeverTiers(), Format: ClusterFormat9}})

	deltas := []Delta{newDelta("n", "a", epoch.Unix(), 1)}
	for i := range labelSets {
		deltas = append(deltas, newDelta(fmt.Sprintf(`m{i="%d"}`, i), "a", epoch.Unix(), 1))
	}
	db.apply(marked(0, 0, Marked{Deltas: deltas}))
	return db
}

func (db *stepsDB) apply(e *Entry) []Outcome {
	db.t.Helper()
	db.index++
	e.Index, e.Term, e.ClockMs = db.index, 1, db.clock.UnixMilli()
	return mustApply(db.t, db.DB, e)
}

func (db *stepsDB) begin(e *Entry) Outcome {
	db.t.Helper()
	e.InSteps = true
	return db.apply(e)[0]
}

// finish applies all steps, and calls afterStep after each.
func (db *stepsDB) finish(afterStep func(*RemovalStep)) {
	db.t.Helper()
	err := db.ContinueRemovals(ctx, func(step *RemovalStep) error {
		db.apply(&Entry{Kind: KindRemovalStep, RemovalStep: step})
		afterStep(step)
		return nil
	})
	if err != nil {
		db.t.Fatal(err)
	}
}

func (db *stepsDB) count(ctx context.Context, selector string) (count uint64, _ error) {
	answer, err := db.Query(ctx, window.Query{Metric: window.Metric(selector), Span: allTime, Quantiles: []float64{0.5}})
	for _, r := range answer.Results {
		count += r.Count
	}
	if errors.Is(err, window.ErrUnknownMetric) {
		return 0, nil
	}
	return count, err
}

func TestRemovalSteps_AreBoundedAndReportTheBacklog(t *testing.T) {
	t.Parallel()
	const labelSets = 2*MaxStepMetrics + 5
	db := newStepsDB(t, labelSets)
	removal := db.begin(deletion(0, 0, "m{*}", allTime)).Removal

	var sizes, backlogs []int
	db.finish(func(step *RemovalStep) {
		sizes = append(sizes, len(step.Metrics))
		backlogs = append(backlogs, db.Stats().RemovalBacklog)
	})
	if want := []int{MaxStepMetrics, MaxStepMetrics, 5}; !slices.Equal(sizes, want) {
		t.Errorf("the steps have %v metrics, want %v", sizes, want)
	}
	if want := []int{labelSets, labelSets - MaxStepMetrics, 5}; !slices.Equal(backlogs, want) {
		t.Errorf("the backlog after each step is %v, want %v", backlogs, want)
	}

	got, err := removal.Wait(ctx)
	if want := (Removed{Values: labelSets, Rows: labelSets, Nodes: 1}); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("Wait = %+v, %v, want %+v", got, err, want)
	}
}

func TestStepPlan_EndsAStepAtItsLimitOfLivenessRows(t *testing.T) {
	p := &stepPlan{metrics: *newNodeSet([]uint32{1, 2, 3}), livenessRows: map[uint32]uint32{2: maxLivenessRowsPerStep}}
	if step := p.nextStep(9, MaxStepMetrics); !slices.Equal(step.Metrics, []uint32{1, 2}) || step.Remaining != 1 {
		t.Errorf("nextStep = %+v, want the metrics 1 and 2, and one remaining", step)
	}
}

func TestRemovalRun_TakesValuesOnlyOfItsSources(t *testing.T) {
	visible := &metric{name: "m"}
	shadow := &metric{name: rows.ShadowMark + "m", holdsQuarantinedValues: true}
	f := func(e *Entry, want ...*metric) {
		t.Helper()
		run := newRemovalRun(newRemovalCommand(e), nil)
		for _, m := range []*metric{visible, shadow, {name: "n"}} {
			if got := run.takesValuesOf(m); got != slices.Contains(want, m) {
				t.Errorf("command of kind %d: takesValuesOf(%q) = %v, want %v", run.kind, m.name, got, !got)
			}
		}
	}

	f(deletion(0, 0, "m{*}", allTime), visible, shadow)
	f(quarantine(0, 0, false, "m{*}", allTime), visible)
	f(quarantine(0, 0, true, "m{*}", allTime), shadow)
}

func TestRemovalSteps_OnlyAffectedReadersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStepsDB(t, 3)
		defer db.Close()
		db.begin(deletion(0, 0, `m{i!="1"}`, allTime))

		for _, selector := range []string{"n", `m{i="1"}`} {
			if got, err := db.count(ctx, selector); got != 1 || err != nil {
				t.Errorf("count of %s = %d, %v, want 1 without waiting", selector, got, err)
			}
		}

		counts := make(chan uint64, 2)
		for _, selector := range []string{`m{i="0"}`, `m{i="2",*}`} {
			go func() {
				got, err := db.count(ctx, selector)
				if err != nil {
					t.Errorf("count of %s: %v", selector, err)
				}
				counts <- got
			}()
		}
		synctest.Wait()
		if len(counts) > 0 {
			t.Fatalf("a query has seen %d values of a delete that has no steps yet", <-counts)
		}

		db.finish(func(*RemovalStep) {})
		if got := <-counts + <-counts; got != 0 {
			t.Errorf("the waiting queries count %d values, want 0", got)
		}
	})
}

// Between any two steps, a read of other label sets of the name has its whole result at once.
func TestRemovalSteps_HoldUpNoReadOfOtherLabelSets(t *testing.T) {
	for _, command := range []*Entry{deletion(0, 0, `m{route="b",*}`, allTime, "a"), quarantine(0, 0, false, `m{route=~"b|c"}`, allTime)} {
		synctest.Test(t, func(t *testing.T) {
			db := newStepsDB(t, 0)
			defer db.Close()

			const perRoute = MaxStepMetrics + 50
			var deltas []Delta
			for i := range 2 * perRoute {
				deltas = append(deltas, newDelta(fmt.Sprintf(`m{i="%d",route="%c"}`, i/2, 'a'+i%2), "a", epoch.Unix(), 1))
			}
			db.apply(marked(0, 0, Marked{Deltas: deltas}))
			mustFlush(t, db.DB)

			// A read that waits for a step would block the bubble, and one that flushes would end the pending removals.
			check := func(*RemovalStep) {
				pending := db.Removing()
				for _, selector := range []string{`m{route="a"}`, `m{route="a",i=~".+"}`} {
					if got, err := db.count(ctx, selector); got != perRoute || err != nil || db.Removing() != pending {
						t.Errorf("count of %s = %d, %v, and %d of %d removals are left; want %d and all", selector, got, err, db.Removing(), pending, perRoute)
					}
				}
			}
			db.begin(command)
			check(nil)
			db.finish(check)

			if got, err := db.count(ctx, "m"); got != perRoute || err != nil {
				t.Errorf("count of m = %d, %v, want %d", got, err, perRoute)
			}
		})
	}
}

func TestRemovalSteps_OneCommandForEachName(t *testing.T) {
	db := newStepsDB(t, 3)
	db.begin(deletion(0, 0, `m{i="0"}`, allTime))

	for _, e := range []*Entry{quarantine(0, 0, false, "m{*}", allTime), deletion(0, 0, `m{i="1"}`, allTime)} {
		if got := db.apply(e)[0]; got.Status != Moved || !got.Removal.Refused {
			t.Errorf("a second command of the name has the outcome %v, %+v, want it refused", got.Status, got.Removal)
		}
	}
	if rules, _ := db.Rulings(); len(rules) > 0 {
		t.Errorf("the refused quarantine has left the rules %+v", rules)
	}

	for i := 1; i <= maxUnfinishedRemovals; i++ {
		got := db.begin(deletion(0, 0, fmt.Sprint("other", i), allTime))
		if want := i == maxUnfinishedRemovals; got.Removal.Refused != want {
			t.Fatalf("command %d is refused: %v, want %v", i+1, got.Removal.Refused, want)
		}
	}
}

// A step rebuilds fleet rows from the node rows that were retained at the command's entry.
func TestRemovalSteps_KeepRowsThatExpireMeanwhile(t *testing.T) {
	t.Parallel()
	tiers := window.Tiers{
		{Width: window.TenSeconds, KeepNode: secondsPerDay, KeepFleet: secondsPerDay},
		{Width: window.Day, KeepNode: 2 * secondsPerDay},
	}

	for _, command := range []*Entry{deletion(0, 0, "m{*}", allTime, "a"), quarantine(0, 0, false, "m{*}", allTime, "a")} {
		db := &stepsDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), manualFlush(t)), t: t, clock: epoch}
		db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat9}})
		db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta("m", "a", epoch.Unix(), 1), newDelta("m", "b", epoch.Unix(), 2, 3)}}))
		db.begin(command)

		// Retention does not follow a jump of the clock, so let four days pass in short steps.
		for range 4 {
			for range 24 * 60 {
				db.clock = db.clock.Add(time.Minute)
				db.apply(&Entry{Kind: KindTick})
			}
			mustFlush(t, db.DB)
		}
		db.finish(func(*RemovalStep) { mustFlush(t, db.DB) })

		if got, err := db.count(ctx, "m{*}"); got != 2 || err != nil {
			t.Errorf("after an entry of the kind %v, count = %d, %v, want the 2 values of the other node", command.Kind, got, err)
		}
	}
}

func TestRemovalSteps_NeedFormat9(t *testing.T) {
	inSteps := deletion(2, 0, "m", allTime)
	inSteps.InSteps = true
	for _, e := range []*Entry{inSteps, {Index: 2, Kind: KindRemovalStep, RemovalStep: new(RemovalStep)}} {
		sm, _, _ := newParts(t)
		sm.cluster.Format = ClusterFormat8
		if _, err := sm.applyEntry(e); err == nil {
			t.Errorf("applyEntry(%+v) at format 8 = nil, want an error", e)
		}
	}
}

func TestRemovalSteps_FileThatIsReadOnlyNamesTheCause(t *testing.T) {
	db := newStepsDB(t, 1)
	db.begin(deletion(0, 0, "m{*}", allTime))
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}

	var err error
	if db.DB, err = OpenReadOnly(db.path); err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := db.count(ctx, "m{*}"); !errors.Is(err, errRemovalUnfinished) || !errors.Is(err, ErrReadOnly) {
		t.Errorf("count of the deleted name: %v, want %v and %v", err, errRemovalUnfinished, ErrReadOnly)
	}
	if got, err := db.count(ctx, "n"); got != 1 || err != nil {
		t.Errorf("count of another name = %d, %v, want 1", got, err)
	}
	if got, _, err := db.Metrics(ctx, nil, Filter{}); len(got) != 2 || err != nil || db.Stats().RemovalBacklog == 0 {
		t.Errorf("Metrics = %+v, %v with the backlog %d, want both metrics and a backlog", got, err, db.Stats().RemovalBacklog)
	}
}

func TestRemovalSteps_WriteOfAnotherNameOpensNoView(t *testing.T) {
	db := newStepsDB(t, 3)
	db.begin(deletion(0, 0, "m{*}", allTime))

	for metric, want := range map[string]bool{"n": false, `m{i="0"}`: true} {
		opened := false
		db.testHookOpenView = func() { opened = true }
		db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(metric, "a", epoch.Unix(), 1)}}))
		if opened != want {
			t.Errorf("a write of %s opens a view: %v, want %v", metric, opened, want)
		}
	}
}

// Apply reads the catalogue for each write of the name, so the two times must be about equal.
func BenchmarkReadCatalogue_WithQueuedRemovals(b *testing.B) {
	for _, labelSets := range []int{1, 20_000} {
		b.Run(fmt.Sprint(labelSets), func(b *testing.B) {
			db := newStepsDB(b, labelSets)
			db.apply(deletion(0, 0, "m{*}", allTime))

			for b.Loop() {
				if err := db.readCatalogue(ctx, func(*view) error { return nil }); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// A member that lags behind applies many steps without a flush.
func TestRemovalSteps_CountTowardsTheSizeOfTheHead(t *testing.T) {
	db := newStepsDB(t, 10)
	mustFlush(t, db.DB)
	db.begin(quarantine(0, 0, false, "m{*}", allTime))
	db.finish(func(*RemovalStep) {})

	if got, _ := db.HeadBytes(); got < 10*stepRemovalBytes {
		t.Errorf("HeadBytes = %d, want at least %d", got, 10*stepRemovalBytes)
	}
}

func TestRemoval_StoresOnlyTheNodesThatLoseValues(t *testing.T) {
	db := newStepsDB(t, 0)
	var deltas []Delta
	for i := range 200 {
		deltas = append(deltas, newDelta(fmt.Sprintf(`m{i="%d"}`, i%100), fmt.Sprint([]string{"batch-", "web-"}[i%2], i), epoch.Unix(), 1))
	}
	db.apply(marked(0, 0, Marked{Deltas: deltas}))

	db.maintenanceRowsPerTx = 0
	mustFlush(t, db.DB)
	db.apply(deletion(0, 0, "m{*}", allTime, "batch-*"))
	mustFlush(t, db.DB)

	pending := db.flushedState.pendingRemovals
	if len(pending) < 49 || len(pending) > 50 {
		t.Fatalf("%d removals are pending, want those of the 50 label sets with such nodes", len(pending))
	}
	for _, r := range pending {
		if nodes, err := rows.AppendNumbers(nil, r.nodeSet, 201); len(nodes) != 2 {
			t.Fatalf("the removal of metric %d has the nodes %v (%v), want its own two", r.metric, nodes, err)
		}
	}
}

// A file of 0.5.0 has all selected nodes for each label set, which can make the state record larger than the memory.
func TestRemoval_FinishesAnOversizedRecordAtOnce(t *testing.T) {
	const labelSets, nodes = 1200, 30_000
	db := newStepsDB(t, labelSets)
	db.maintenanceRowsPerTx = 0
	mustFlush(t, db.DB)
	db.apply(deletion(0, 0, "m{*}", allTime, "a"))
	mustFlush(t, db.DB)

	var reports []SeriesReport
	selected := []uint32{0}
	for n := range uint32(nodes) {
		reports = append(reports, SeriesReport{Metric: "n", Node: fmt.Sprint("n", n), At: epoch.Unix()})
		if n%2 == 1 {
			selected = append(selected, n)
		}
	}
	db.apply(marked(0, 0, Marked{Reports: reports}))
	mustFlush(t, db.DB)

	old := db.flushedState
	old.pendingRemovals = cloneRemovals(old.pendingRemovals)
	for i := range old.pendingRemovals {
		old.pendingRemovals[i].nodeSet = rows.AppendNodeSet(nil, selected)
	}
	parsed, err := parseState(old.append(nil))
	if list := parsed.pendingRemovals; err != nil || &list[0].nodeSet[0] != &list[len(list)-1].nodeSet[0] {
		t.Fatalf("parseState copies the set of nodes for each removal (%v)", err)
	}

	db.flusher.state = parsed
	mustFlush(t, db.DB)
	err = db.file.Read(func(tx *bbolt.Tx) (err error) {
		parsed, err = readState(tx)
		return err
	})
	if err != nil || len(parsed.pendingRemovals) > 0 {
		t.Errorf("a flush without a budget stores %d removals again (%v), want none", len(parsed.pendingRemovals), err)
	}
	if got, err := db.count(ctx, "m{*}"); got != 0 || err != nil {
		t.Errorf("count = %d, %v, want 0", got, err)
	}
}

func sampleUnfinishedRemoval() unfinishedRemoval {
	return unfinishedRemoval{
		removalCommand: removalCommand{
			Deletion: Deletion{Metric: "m", Nodes: []string{"a"}, Span: spanOf(0, 60)}, kind: removalRelease, index: 9, clockMs: 1,
			alignedSpan: spanOf(0, 60), cutoffs: retentionCutoffs{[]int64{1}, []int64{2}}, tierCutoffs: retentionCutoffs{[]int64{3}, []int64{4}},
		},
		endMetric: 1, doneEarly: []uint32{0}, remaining: 5,
	}
}

func TestUnfinishedRemoval_HasAFixedEncoding(t *testing.T) {
	u := sampleUnfinishedRemoval()
	b := u.append(nil)
	if got, want := hex.EncodeToString(b), "016d003c010161"+"0209020078"+"02040608"+"0001050100"; got != want {
		t.Errorf("append = %s, want %s", got, want)
	}

	r := binread.Reader{Rest: b}
	if got := readUnfinishedRemoval(&r, 1, 1); r.Done() != nil || !reflect.DeepEqual(got, u) {
		t.Errorf("readUnfinishedRemoval = %+v, %v, want %+v", got, r.Done(), u)
	}
}
