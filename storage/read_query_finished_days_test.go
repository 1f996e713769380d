package storage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// daysFixture has the metric m with values of today and of the last 40 days, except for day 25. They are cached.
type daysFixture struct {
	*ruleFixture
	allTime window.Query
}

func newDaysFixture(t *testing.T) *daysFixture {
	f := &daysFixture{ruleFixture: &ruleFixture{clockDB: newClockDB(t, window.StandardTiers()), today: window.Day.Floor(epoch.Unix())}}
	f.allTime = checkedQuery(t, window.Query{Metric: "m{*}", Quantiles: []float64{0.01, 0.5, 0.99}, Stats: []window.Stat{{Kind: window.Sum}}, Bins: 20})
	f.apply(&Entry{Kind: KindFormat, Format: ClusterFormat8})
	f.addDays("m")
	mustFlush(t, f.DB)

	f.wantHits("at first", 0)
	f.wantHits("once cached", 1)
	return f
}

func (f *daysFixture) day(age int64) window.Span {
	return window.Span{From: f.today - age*secondsPerDay, To: f.today - (age-1)*secondsPerDay}
}

func (f *daysFixture) addDays(metric string) {
	var deltas []Delta
	for age := range int64(41) {
		if age != 25 {
			at := f.day(age).From + 3600
			deltas = append(deltas, newDelta(metric, "a", at, age), newDelta(metric, fmt.Sprint("node-", age), at, 100*age))
		}
	}
	f.ingest(deltas...)
}

func (f *daysFixture) addLateValue() { f.ingest(newDelta("m", "late", f.day(20).From, 7)) }

func (f *daysFixture) flushLateValue() {
	f.addLateValue()
	mustFlush(f.t, f.DB)
}

func (f *daysFixture) compare() (hits int64) {
	f.t.Helper()
	return sameWithCache(ctx, f.t, f.DB, f.allTime)
}

func (f *daysFixture) wantHits(when string, want int64) {
	f.t.Helper()
	if got := f.compare(); got != want {
		f.t.Errorf("%s: the query finds %d merges, want %d", when, got, want)
	}
}

func TestFinishedDays_FollowEveryChange(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	snapshot := streamTo(t, f.DB)
	ofNode := Deletion{Metric: "m", Nodes: []string{"a"}, Span: allTime}

	for _, step := range []struct {
		name   string
		change func()
	}{
		{"late value", f.addLateValue},
		{"late value in the first cached day", func() { f.ingest(newDelta("m", "b", f.day(39).From, 1)) }},
		{"late values in an empty day", func() { f.ingest(newDelta("m", "c", f.day(25).From, 1), newDelta("m", "c", f.day(25).From+60, 1)) }},
		{"value before all others", func() { f.ingest(newDelta("m", "a", f.day(45).From, 1)) }},
		{"delete of a day", func() { f.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "m", Span: f.day(30)}}) }},
		{"quarantine", func() { f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: ofNode}}) }},
		{"release", func() {
			f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: ofNode, Release: true}})
		}},
		{"delete of a node", func() { f.apply(&Entry{Kind: KindDelete, Deletion: &ofNode}) }},
		{"retention rule", func() { f.limit("m", 35) }},
		{"expiry", f.passDay},
		{"compaction", func() {
			if err := f.Compact(ctx); err != nil {
				t.Fatal(err)
			}
			f.addLateValue()
		}},
		{"snapshot", func() {
			if err := f.Replace(snapshot); err != nil {
				t.Fatal(err)
			}
		}},
	} {
		t.Log(step.name)
		step.change()
		f.compare()

		mustFlush(t, f.DB)
		f.compare()
		if f.compare() == 0 {
			t.Errorf("after %s: the cache is not used", step.name)
		}
	}
}

func TestFinishedDays_SurviveRoutineWork(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	size := f.file.Merges.SizeBytes()

	// These days include rollups, packing, and the expiry of finer tiers.
	for age := int64(0); age > -rows.ChunkBuckets; age -= 10 {
		f.ingest(newDelta("m", "a", f.day(age).From, 1), newDelta("other", "a", f.day(20).From, 1))
		for range 10 {
			f.passDay()
		}
		mustFlush(t, f.DB)
		f.wantHits(fmt.Sprint("day ", 10-age), 1)
	}

	if got := f.file.Merges.SizeBytes(); got >= 2*size {
		t.Errorf("the cache has grown from %d to %d bytes, want one extended merge", size, got)
	}
}

func TestFinishedDays_LateRollups(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	for day := range int64(12) {
		f.ingest(newDelta("m", "a", f.day(-day).From, 1))
		f.passDay()
	}

	f.maintenanceRowsPerTx = 0
	mustFlush(t, f.DB)
	f.wantHits("with 12 days in finer tiers", 1)
}

// With one tier, the buckets of the head are as wide as the cached ones.
func TestFinishedDays_SingleTier(t *testing.T) {
	t.Parallel()
	f := &daysFixture{&ruleFixture{clockDB: newClockDB(t, window.Tiers{{Width: 10}})}, checkedQuery(t, window.Query{Metric: "m"})}
	for i := range int64(2 * contextCheckInterval) {
		f.ingest(newDelta("m", "a", 20*i, i))
	}
	mustFlush(t, f.DB)
	f.compare()

	f.ingest(newDelta("m", "b", 10, 1), newDelta("m", "b", 30, 1), newDelta("m", "b", 40, 1))
	f.wantHits("with deltas before and within the merge", 1)
}

func TestFinishedDays_ExpiredRowsLeaveTheCache(t *testing.T) {
	t.Parallel()
	short := window.StandardTiers()
	for i := range short {
		short[i].KeepNode, short[i].KeepFleet = 20*secondsPerDay, 20*secondsPerDay
	}

	for name, expire := range map[string]func(*daysFixture){
		"rule":  func(f *daysFixture) { f.limit("m", 20) },
		"tiers": func(f *daysFixture) { f.apply(&Entry{Kind: KindRetention, Tiers: short}) },
	} {
		f := newDaysFixture(t)
		expire(f)
		f.passDay()
		f.compare()

		for range rows.ChunkBuckets {
			f.passDay()
		}
		mustFlush(t, f.DB)
		if size := f.file.Merges.SizeBytes(); size != 0 {
			t.Errorf("expiry by %s leaves %d bytes in the cache, want 0", name, size)
		}
	}
}

func TestFinishedDays_ViewsOfOtherTransactions(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)

	// An old view neither uses a newer merge, nor offers its own to newer views.
	want := observeQuery(ctx, f.DB, f.allTime, func() {})
	got := observeQuery(withAccount(ctx), f.DB, f.allTime, func() {
		f.flushLateValue()
		f.wantHits("in a newer view", 0)
	})
	if !reflect.DeepEqual(got, want) {
		t.Errorf("Query in an old view\n got %+v\nwant %+v", got, want)
	}
	f.wantHits("after the old view", 1)

	// The same holds for a view that begins between the change and its commit.
	f.testHookBeforeCommit = func() {
		f.addLateValue() // both heads now have this bucket
		f.wantHits("before the commit", 0)
	}
	f.flushLateValue()
	f.testHookBeforeCommit = nil
	f.wantHits("after the commit", 0)

	failure := errors.New("no commit")
	tx := newRowTx(f.catalogue, f.cluster, f.flusher.state, f.flusher.state)
	err := tx.update(f.file, func() error {
		tx.writer.Fleet(window.Day).Delete(0, f.day(20).From)
		return failure
	})
	if !errors.Is(err, failure) {
		t.Fatalf("update = %v, want %v", err, failure)
	}
	f.wantHits("after a rollback", 0)

	f.flushLateValue()
	f.compare()
	f.wantHits("after the next commit", 1)
}

func TestFinishedDays_ConcurrentQueriesMatchTheirIndex(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	first := mustQuery(t, f.DB, window.Query{Metric: "m"})
	budget := querymem.New(querymem.Limits{}, nil)

	var wg sync.WaitGroup
	defer wg.Wait()
	for range 20 {
		for range 3 {
			wg.Go(func() {
				ctx, account := budget.Open(ctx)
				defer account.Shrink(0)
				for range 5 {
					a, err := f.Query(ctx, f.allTime)
					if want := first.Count() + a.AppliedIndex - first.AppliedIndex; err != nil || a.Count() != want {
						t.Errorf("Query = %d values, %v; want %d", a.Count(), err, want)
					}
				}
			})
		}
		f.flushLateValue()
	}
}

func TestFinishedDays_LabelSetsAndTotals(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	build := func() {
		mustFlush(t, f.DB)
		mustFlush(t, f.DB)
		if err := f.buildTotals(1000); err != nil {
			t.Fatal(err)
		}
		f.compare()
	}

	f.ingest(newDelta(`m{route="0"}`, "a", f.day(45).From, 1))
	f.wantHits("beside an older label set", 1)

	for i := range 9 {
		f.addDays(fmt.Sprintf(`m{route="%d"}`, i))
	}
	build()
	f.wantHits("with a total", 1)

	f.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: `m{route="3"}`, Span: f.day(20)}})
	f.compare()
	build()
	f.wantHits("with a rebuilt total", 1)

	restricted := visibleMetrics(ctx, func(m window.Metric) bool { return m != "m" })
	sameWithCache(restricted, t, f.DB, f.allTime)
	if hits := sameWithCache(restricted, t, f.DB, f.allTime); hits != 9 {
		t.Errorf("a caller who sees 9 label sets finds %d merges, want 9", hits)
	}
}

func TestFinishedDays_OtherQueriesAndLimits(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	for _, q := range []window.Query{{Step: 240 * time.Hour}, {ByNode: true}, {Nodes: []string{"a"}}, {Span: window.Span{From: f.day(39).From, To: f.today}}} {
		q.Metric = "m"
		if hits := sameWithCache(ctx, t, f.DB, checkedQuery(t, q)); hits != 0 {
			t.Errorf("Query(%+v) finds %d merges, want 0", q, hits)
		}
	}

	f.addLateValue()
	needed := observeQuery(ctx, f.DB, f.allTime, func() {}).rowsRead
	for _, limit := range []int{needed / 2, needed - 1, needed} {
		f.queryLimits.maxRows = limit
		f.wantHits(fmt.Sprint("with a limit of ", limit), 1)
	}

	// Each query adds some rows, until all 37 are cached.
	f.file.Merges.Clear()
	f.dayMergePolicy.maxRowsPerQuery = 15
	for _, want := range []int{15, 30, 37} {
		f.compare()
		if got := f.file.Merges.Get(math.MaxInt, 0, window.Span{From: f.day(39).From, To: f.today}).RowCount; got != want {
			t.Errorf("%d rows are cached, want %d", got, want)
		}
	}
}

// The days together exceed the limits on bins and on explicit buckets, so their merge is coarser than each.
func TestFinishedDays_MixedSketchesGiveTheSameBytes(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	for age := range int64(40) {
		h := sketch.Explicit{Counts: []uint64{1}, Sum: new(3000 + float64(age)/3)}
		wide := sketch.New(testPrecision)
		for i := range 200 {
			if err := wide.Add(math.Pow(1.02, float64(200*int(age)+i))); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 50 {
			h.Edges, h.Counts = append(h.Edges, float64(i)+float64(age)/41), append(h.Counts, 1)
		}

		classic, err := h.Sketch(testPrecision)
		native, err2 := sketch.Exponential{Scale: int(age % 6), Positive: []sketch.ExponentialBin{{Index: int32(age), Count: 50}}}.Sketch(testPrecision)
		if err := errors.Join(err, err2); err != nil {
			t.Fatal(err)
		}
		at := f.day(age).From
		f.ingest(deltaOf("m", "a", at, wide), deltaOf("m", "b", at, classic), deltaOf("m", "c", at, native))
	}
	mustFlush(t, f.DB)
	f.compare()
	f.wantHits("once cached", 1)

	export := func(ctx context.Context) (parts []federation.Part) {
		err := f.QueryPartials(ctx, WindowsQuery{Query: f.allTime}, federation.Options{Precision: testPrecision}, func(p federation.Part) error {
			parts = append(parts, p)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return parts
	}
	before := f.file.Merges.Hits()
	if same := reflect.DeepEqual(export(withAccount(ctx)), export(ctx)); !same || f.file.Merges.Hits() == before {
		t.Errorf("QueryPartials: same with the cache: %v, with %d hits; want true and 1", same, f.file.Merges.Hits()-before)
	}
}

func TestFinishedDays_KnownDamageIsNotHidden(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	f.DB = mustOpen(t, streamTo(t, f.DB), monitored(t))
	f.compare()

	// Like a failing disk, this bypasses rowTx.
	bolt, err := f.file.Begin(true)
	if err != nil {
		t.Fatal(err)
	}
	w := newRowWriter(bolt)
	w.Fleet(window.Day).Put(0, f.day(20).From, rows.FleetRow{Set: rows.AppendNodeSet(nil, []uint32{0}), Sketch: []byte("garbage")})
	if err := errors.Join(w.Flush(), bolt.Commit()); err != nil {
		t.Fatal(err)
	}

	if _, err := f.Query(ctx, f.allTime); !isDamage(err) {
		t.Fatalf("Query = %v, want damage", err)
	}
	f.wantHits("with known damage", 0)
	if size := f.file.Merges.SizeBytes(); size != 0 {
		t.Errorf("a damaged file has %d bytes in the cache, want 0", size)
	}

	// A merge that meets the row gives the usual error, and is not kept.
	path := t.TempDir() + "/state.db"
	copyFile(t, f.path, path)
	f.DB = mustOpen(t, path, manualFlush(t))
	f.wantHits("with unknown damage", 0)
	f.wantHits("after a failed merge", 0)
}

func TestQuery_AllTimeIncludesArchivedEnds(t *testing.T) {
	t.Parallel()
	f := newRuleFixture(t)
	offsets := map[string]int64{"earlier": -10, "within": 10, "later": 30}
	for name, offset := range offsets {
		f.ingest(newDelta(name+`{pod="past"}`, "a", f.today+offset, 1))
	}
	mustFlush(t, f.DB)
	mustArchive(t, f.DB, func() bool { return true })
	if got := f.Stats().ArchivedMetrics; got != 3 {
		t.Fatalf("%d archived metrics, want 3", got)
	}

	for name := range offsets {
		f.ingest(newDelta(name, "a", f.today, 1), newDelta(name, "a", f.today+20, 1))
		f.wantCount(name, 3)
	}
}

func TestFinishedDays_DoNotServeExceptions(t *testing.T) {
	t.Parallel()
	f := newDaysFixture(t)
	f.allTime.Except = []window.Span{f.day(3)}
	f.wantHits("with an exception", 0)
	f.wantHits("with the same exception", 0)
}
