package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

const day = 24 * 3600

// agedFleet applies the same log to a DB that archives and to one that does not. Each day, new pods
// replace the old ones. Their label sets have a pod label, and those of the services do not.
type agedFleet struct {
	t         testing.TB
	db, plain *DB
	random    *rand.Rand
	index     uint64
	now       int64
	day       int
}

const podsPerDay, routesPerPod = 24, 6

// eagerArchive archives a few idle metrics, in several passes.
var eagerArchive = archivePolicy{minIdle: 1, minIdleAtFirst: 1, maxPerPass: 100}

func openAged(t testing.TB, path string, keepsLayout bool) *DB {
	o := manualFlush(t)
	o.KeepLayout = keepsLayout
	db := mustOpen(t, path, o)
	db.archivePolicy = eagerArchive
	return db
}

func newAgedFleet(t testing.TB, tiers window.Tiers, seed uint64) *agedFleet {
	dir := t.TempDir()
	f := &agedFleet{
		t: t, db: openAged(t, filepath.Join(dir, "state.db"), false), plain: openAged(t, filepath.Join(dir, "plain.db"), true),
		random: rand.New(rand.NewPCG(seed, 1)), now: window.Day.Floor(epoch.Unix()),
	}
	f.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat7}})
	return f
}

func (f *agedFleet) apply(e *Entry) {
	f.t.Helper()
	f.index++
	e.Index, e.Term, e.ClockMs = f.index, 1, f.now*1000

	got, want := mustApply(f.t, f.db, e), mustApply(f.t, f.plain, e)
	for i := range want {
		if got[i].Status != want[i].Status {
			f.t.Fatalf("entry %d: outcome %d is %v, want %v", e.Index, i, got[i].Status, want[i].Status)
		}
	}
}

func podName(day, pod int) string { return fmt.Sprintf("pod-%d-%d", day, pod) }

func podMetric(day, pod, route int) string {
	return fmt.Sprintf(`lat{__res_unit="s",job="j%d",pod=%q,route="/%d"}`, pod/4, podName(day, pod), route)
}

func serviceMetric(pod int) string { return fmt.Sprintf(`rpc{job="j%d"}`, pod%3) }

// layoutWrite returns the write with which the leader records the edges of a point.
func (f *agedFleet) layoutWrite(metric, node string, at int64, edges ...float64) Marked {
	current, err := f.plain.CurrentMarks(ctx, []MarkKey{layout.Key(window.Metric(metric))})
	if err != nil {
		f.t.Fatal(err)
	}

	record := layout.Decode(current[0].Value)
	record.Add(node, at, edges)
	current[0].Value = record.Encode()
	return Marked{Marks: current}
}

// scrape sends a point of every series of a pod. The last route never has values.
func (f *agedFleet) scrape(day, pod int, at int64, ends bool) {
	node := podName(day, pod)
	write := Marked{Deltas: []Delta{newDelta(serviceMetric(pod), node, at, f.random.Int64N(100))}}
	var layouts []Marked

	for route := range routesPerPod {
		metric := podMetric(day, pod, route)
		write.Reports = append(write.Reports, SeriesReport{metric, node, at, ends})
		if route < routesPerPod-1 && f.random.IntN(4) > 0 {
			d := deltaOf(metric, node, at, classicSketch(f.random.Int64N(100)))
			if f.random.IntN(20) == 0 {
				d.GapSeconds = 600
			}
			write.Deltas = append(write.Deltas, d)
		}

		edges := []float64{1, float64(2 + pod%2)}
		if f.random.IntN(30) == 0 {
			edges = append(edges, 9)
		}
		layouts = append(layouts, f.layoutWrite(metric, node, at, edges...))
	}
	f.apply(marked(0, 0, append([]Marked{write}, layouts...)...))
}

// runDay runs a generation of pods, and archives the ones before.
func (f *agedFleet) runDay() {
	for round, pause := range []int64{60, 60, 600, 60} {
		for pod := range podsPerDay {
			if round < 2 || pod%3 == 0 {
				f.scrape(f.day, pod, f.now, round == 3)
			}
		}
		f.now += pause
	}

	f.settle()
	f.day++
	f.now = window.Day.Floor(f.now) + day
	f.apply(&Entry{Kind: KindAcceptClock})
}

// settle finishes all background work.
func (f *agedFleet) settle() {
	f.t.Helper()
	for _, db := range []*DB{f.db, f.plain} {
		for mustFlush(f.t, db); db.flusher.hasMaintenanceBacklog; {
			mustFlush(f.t, db)
		}
		if err := db.archiveAtClose(); err != nil {
			f.t.Fatal(err)
		}
		mustBuild(f.t, db)
	}
}

func (f *agedFleet) restart() {
	f.t.Helper()
	if err := errors.Join(f.db.Close(), f.plain.Close()); err != nil {
		f.t.Fatal(err)
	}
	if _, err := VerifyFile(f.db.path); err != nil {
		f.t.Fatal(err)
	}
	f.db, f.plain = openAged(f.t, f.db.path, false), openAged(f.t, f.plain.path, true)
}

// disturb applies an entry that concerns pods of the past.
func (f *agedFleet) disturb() {
	past, pod := f.random.IntN(f.day), f.random.IntN(podsPerDay)
	then := window.Day.Floor(epoch.Unix()) + int64(past)*day
	span := []window.Span{allTime, {From: then, To: then + day}}[f.random.IntN(2)]
	selector := []string{podMetric(past, pod, 0), fmt.Sprintf(`lat{pod=%q,*}`, podName(past, pod)), serviceMetric(pod), `lat{route="/1",*}`}[f.random.IntN(4)]
	nodes := [][]string{{podName(past, pod)}, {fmt.Sprintf("pod-%d-1*", past)}}[f.random.IntN(2)]

	switch f.random.IntN(7) {
	case 0:
		f.scrape(past, pod, then+300, false) // late values
	case 1:
		f.scrape(past, pod, f.now, false) // the pod returns
	case 2:
		f.apply(marked(0, 0, f.layoutWrite(podMetric(past, pod, 1), "other", then, 5, 6)))
	case 3:
		f.apply(deletion(0, 0, selector, span, nodes...))
	case 4:
		f.apply(deletion(0, 0, fmt.Sprintf(`lat{pod=%q,*}`, podName(past, pod)), allTime))
	default:
		f.apply(quarantine(0, 0, f.random.IntN(3) == 0, selector, span, nodes...))
	}
}

// describeReads returns the results of all kinds of read for a random choice of data, by kind.
func describeReads(db *DB, r *rand.Rand, days int) map[string][]any {
	results := make(map[string][]any)
	note := func(kind string, values ...any) { results[kind] = values }

	past, pod, first := r.IntN(days), r.IntN(podsPerDay), window.Day.Floor(epoch.Unix())
	span := window.Span{From: first + int64(past)*day + []int64{0, 60, 700, -day}[r.IntN(4)]}
	span.To = span.From + []int64{60, 900, day, 40 * day}[r.IntN(4)]
	metric, node := podMetric(past, pod, r.IntN(routesPerPod)), podName(past, pod)

	for _, f := range []Filter{
		{}, {Span: span},
		{Names: []string{"lat"}, Span: span, Labels: []LabelCondition{match.In("job", "j1", "j2")}},
		{Span: span, Labels: []LabelCondition{match.In(match.Node, node, podName(0, 1))}},
	} {
		describeListings(db, f, func(kind string, values ...any) { note(fmt.Sprint(kind, f.Names, len(f.Labels), f.Span), values...) })
	}

	for _, selector := range []string{metric, "lat{*}", `lat{pod=~"pod-.*1"}`, `lat{pod=~".+",job="j1"}`, "rpc{*}", serviceMetric(pod), "lat{only}", string(window.Metric(metric).Only())} {
		q := window.Query{Metric: window.Metric(selector), Span: []window.Span{span, {}}[r.IntN(2)], Quantiles: []float64{0.5}}
		q.Nodes = [][]string{nil, nil, {node}, {"pod-1*", "none*"}}[r.IntN(4)]
		q.GroupBy = [][]string{nil, {"job"}, {"pod"}}[r.IntN(3)]
		q.ByNode, q.Quarantined = r.IntN(4) == 0, r.IntN(6) == 0
		q.Step = []time.Duration{0, 24 * time.Hour}[r.IntN(2)]
		describeQueries(db, q, span, func(kind string, values ...any) { note(fmt.Sprintf("%s %+v", kind, q), values...) })
	}

	marks, err := db.CurrentMarks(ctx, []MarkKey{layout.Key(window.Metric(metric)), layout.Key("unknown")})
	note("CurrentMarks", marks, err)

	write := []Marked{{Deltas: []Delta{newDelta(metric, node, span.From+1800, 1)}}}
	write[0].Deltas[0].GapSeconds = 1790
	note("ConfirmGaps", db.ConfirmGaps(ctx, write, make([]metricstream.Pace, len(write))), write[0].Deltas[0].GapSeconds)

	hash, _, err := db.Hash(ctx)
	note("Hash", hash, err)
	return results
}

func describeListings(db *DB, f Filter, note func(string, ...any)) {
	names, err := db.Names(ctx, f)
	note("Names", names, err)
	labels, err := db.LabelNames(ctx, f)
	note("LabelNames", labels, err)
	values, err := db.LabelValues(ctx, f, "pod")
	note("LabelValues", values, err)
	nodes, err := db.NodeIDs(ctx, f)
	note("NodeIDs", nodes, err)
	series, err := db.FirstSeries(ctx, f, 300)
	note("FirstSeries", series, err)

	for _, byNode := range []bool{false, true} {
		groups, err := db.LiveGroups(ctx, f, []string{"job"}, byNode)
		note(fmt.Sprint("LiveGroups", byNode), slices.Sorted(slices.Values(lists.Map(groups, func(g LiveGroup) string { return fmt.Sprint(g) }))), err)
	}
}

func describeQueries(db *DB, q window.Query, span window.Span, note func(string, ...any)) {
	q, err := q.Check(epoch, window.TenSeconds)
	if err != nil {
		return
	}

	a, err := db.Query(ctx, q)
	completeness := a.Completeness
	a.Completeness, a.BucketsMerged = nil, 0
	note("Query", a, completeness, err)

	var exported []Row
	_, err = db.Sketches(ctx, q, federation.Grid{}, func(part []Row) error {
		exported = append(exported, part...)
		return nil
	})
	note("Sketches", exported, err)

	sel := parseSelector(q.Metric)
	nodes, _, err := db.Nodes(ctx, q.Metric, federation.Grid{})
	note("Nodes", nodes, err)
	metrics, _, err := db.Metrics(ctx, &sel, Filter{})
	note("Metrics", metrics, err)

	var numbers []string
	x := WindowsQuery{Name: sel.Name(), Windows: []window.Span{span, {From: span.To, To: span.To + day}}, Query: q}
	x.Labels = lists.Map(sel.Conditions(), func(c window.Condition) LabelCondition { return c })
	x.OnGap = func(r *window.Result) error {
		numbers = append(numbers, fmt.Sprint(r.Labels, r.Node, r.Span, r.Count))
		return nil
	}
	_, err = db.QueryNumbers(ctx, x, evaluate.Numbers{OnSeries: func(s evaluate.Series) error {
		numbers = append(numbers, fmt.Sprint(s.Labels, s.Node, s.Windows, s.Values))
		return nil
	}})
	note("QueryNumbers", numbers, err)
}

// checkSameReads fails unless two DBs answer all kinds of read alike.
func checkSameReads(t testing.TB, db, plain *DB, seed uint64, days int) {
	t.Helper()
	got, want := describeReads(db, rand.New(rand.NewPCG(seed, 2)), days), describeReads(plain, rand.New(rand.NewPCG(seed, 2)), days)
	for kind := range want {
		if !reflect.DeepEqual(got[kind], want[kind]) {
			t.Fatalf("%s:\n got %.3000s\nwant %.3000s", kind, fmt.Sprintf("%+v", got[kind]), fmt.Sprintf("%+v", want[kind]))
		}
	}
}

func (f *agedFleet) check() {
	f.t.Helper()
	checkSameReads(f.t, f.db, f.plain, f.random.Uint64(), f.day)
}

// shortTiers retain three days.
func shortTiers() window.Tiers {
	return window.Tiers{{Width: 10, KeepNode: 3600, KeepFleet: 3600}, {Width: window.Day, KeepNode: 3 * day, KeepFleet: 3 * day}}
}

func TestArchive_ChangesNoResult(t *testing.T) {
	t.Parallel()
	for seed := range uint64(testenv.Rounds(1, 12)) {
		f := newAgedFleet(t, []window.Tiers{window.StandardTiers(), window.ForeverTiers(), shortTiers()}[seed%3], seed)
		for range 7 {
			f.runDay()
			for range f.random.IntN(3) {
				f.disturb()
			}

			switch f.random.IntN(4) {
			case 0:
				f.settle()
			case 1:
				f.restart()
			}
			f.check()
		}

		if s := f.db.Stats(); s.ArchivedMetrics == 0 || s.ArchivedNodes == 0 || f.plain.hasArchive() {
			t.Errorf("seed %d: %d metrics and %d nodes are archived, want some, and none with KeepLayout", seed, s.ArchivedMetrics, s.ArchivedNodes)
		}
		f.restart()
	}
}

// ageFleet returns a fleet that has run for some days without deletes.
func ageFleet(t testing.TB, days int) *agedFleet {
	f := newAgedFleet(t, window.StandardTiers(), 1)
	for range days {
		f.runDay()
	}
	f.settle()
	return f
}

func TestArchive_KeepsOnlyLiveSeriesInMemory(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 8)
	f.scrape(8, 0, f.now, false)

	for _, when := range []string{"running", "restarted"} {
		s := f.db.Stats()
		if s.ResidentMetrics != routesPerPod+1 || s.ResidentNodes != 1 || f.db.marks.Len() != routesPerPod {
			t.Errorf("%s: %d metrics, %d nodes and %d marks are in memory, want those of one pod", when, s.ResidentMetrics, s.ResidentNodes, f.db.marks.Len())
		}
		f.restart()
	}
}

// These reads may differ between members after a delete, so the random test omits them.
func TestArchive_AnswersFromTheCatalogue(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 6)
	f.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta(`gr_uf6_sse{l_ue4_nge="1"}`, podName(0, 0), f.now-day, 1)}}))
	f.scrape(6, 0, f.now, false)
	f.settle()
	f.restart()

	first := window.Day.Floor(epoch.Unix())
	describe := func(db *DB) (results []string) {
		note := func(values ...any) { results = append(results, fmt.Sprintf("%+v", values)) }
		for _, metric := range []string{podMetric(1, 2, 0), podMetric(1, 2, routesPerPod-1), serviceMetric(0), serviceMetric(2), "new"} {
			for _, node := range []string{podName(1, 2), podName(1, 3), podName(6, 0), "new"} {
				note(db.Knows(metric, node))
				note(db.Tracks(metric, node))
			}
		}

		for _, most := range []int{1, 7, 1000} {
			note(db.SearchMetrics(ctx, most, Filter{}, nil))
		}
		note(db.Metrics(ctx, nil, Filter{}))
		note(db.FirstValue(ctx, Filter{Names: []string{"lat"}, Labels: []LabelCondition{match.In("pod", podName(2, 1))}}))

		for _, selector := range []string{"lat{*}", serviceMetric(0), serviceMetric(2)} {
			texts := []string{podName(1, 2), podName(1, 3), "pod-2-*", "none*"}
			note(db.MatchNodes(ctx, parseSelector(window.Metric(selector)), window.AutoNodes, texts))
			note(db.UnmatchedNodes(ctx, window.Query{Metric: window.Metric(selector), Nodes: texts}))
		}

		for _, distinct := range [][]string{nil, {}, {"job"}} {
			for _, from := range []int64{first, first + day + 1000} {
				edges := make(map[string]bool)
				err := db.BucketEdges(ctx, Filter{Span: spanOf(from, from+2*day), DistinctLabels: distinct}, func(s Series, list []float64) {
					if distinct != nil {
						s.Metric = window.Metric(s.Metric.Name() + evaluate.GroupKey(s.Metric.Group(distinct)))
					}
					edges[fmt.Sprint(s, list)] = true
				})
				note(edges, err)
			}
		}
		return results
	}

	got, want := describe(f.db), describe(f.plain)
	for i := range want {
		if got[i] != want[i] {
			t.Errorf("read %d:\n got %.1000s\nwant %.1000s", i, got[i], want[i])
		}
	}
}

func TestArchive_QueryStreamsMoreLabelSetsThanItsLimit(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 6)
	f.db.queryLimits.maxLabelSets = podsPerDay * routesPerPod
	f.plain.queryLimits = f.db.queryLimits

	for _, step := range []time.Duration{0, time.Hour} {
		q := checkedQuery(t, window.Query{Metric: `lat{pod!="pod-0-0"}`, Span: spanOf(f.now-6*day, f.now), Step: step})
		if _, err := f.plain.Query(ctx, q); !errors.As(err, new(*window.InputError)) {
			t.Errorf("step %v: Query of resident label sets = %v, want the limit", step, err)
		}
		if a, err := f.db.Query(ctx, q); err != nil || len(a.Results) == 0 {
			t.Errorf("step %v: Query of archived label sets has %d results, %v, want some", step, len(a.Results), err)
		}
	}
}

// A view that began before a pass must find the evicted metrics. One that begins during it must wait.
func TestArchive_PassBetweenTheStepsOfARead(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 2)
	key := layout.Key(window.Metric(podMetric(0, 0, 0)))

	for step := range 2 {
		for _, read := range []func(*DB) any{
			func(db *DB) any { return hashOf(t, db) },
			func(db *DB) any { return mustQuery(t, db, window.Query{Metric: `lat{pod="pod-0-0",*}`}).Results },
			func(db *DB) any { return fmt.Sprint(db.Marks(ctx, []MarkKey{key})) },
		} {
			f.scrape(0, 0, f.now-day, false)
			f.settle()
			f.scrape(0, 0, f.now-day, false)
			mustFlush(t, f.db)

			calls := 0
			f.db.testHookOpenView = func() {
				if calls++; calls == step+1 {
					mustArchive(t, f.db, always)
				}
			}
			if got, want := read(f.db), read(f.plain); !reflect.DeepEqual(got, want) {
				t.Errorf("pass after step %d: got %v, want %v", step, got, want)
			}
			f.db.testHookOpenView = nil
		}
	}
}

// Each entry has either values or only a layout record, for a metric that the running pass has chosen.
func TestArchive_EntryDuringAPass(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := ageFleet(t, 3)
	for pod, write := range []func(pod int){
		func(pod int) { f.scrape(0, pod, f.now, false) },
		func(pod int) { f.apply(marked(0, 0, f.layoutWrite(podMetric(0, pod, 0), "x", f.now, 7))) },
	} {
		f.scrape(0, pod, f.now-day, false)
		mustFlush(t, f.db)

		f.db.testHookBeforeCommit = func() { write(pod) }
		mustArchive(t, f.db, always)
		f.db.testHookBeforeCommit = nil

		f.check()
		f.restart()
		f.check()
	}
}

func TestArchive_LeavesASmallFileInTheEarlierLayout(t *testing.T) {
	t.Parallel()
	f := newAgedFleet(t, window.StandardTiers(), 1)
	f.db.archivePolicy = defaultArchivePolicy

	for f.day*podsPerDay*routesPerPod < defaultArchivePolicy.minIdleAtFirst {
		f.settle()
		if f.db.hasArchive() {
			t.Fatalf("the file has an archive on day %d, want none yet", f.day)
		}
		f.runDay()
	}
	f.settle()
	if !f.db.hasArchive() {
		t.Errorf("the file has no archive on day %d, want one", f.day)
	}
}

// A sender that is hours behind must stay in the census, unless a backfill has moved past it.
func TestArchive_KeepsSeriesThatTheCensusCounts(t *testing.T) {
	db := newLiveDB(t, ClusterFormat7, window.ForeverTiers())
	db.archivePolicy = eagerArchive
	db.wait(day)
	wantResident := func(want int) {
		t.Helper()
		mustFlush(t, db.DB)
		if err := db.archiveAtClose(); err != nil || db.Stats().ResidentMetrics != want {
			t.Fatalf("%d metrics are resident, %v, want %d", db.Stats().ResidentMetrics, err, want)
		}
	}

	db.values("late", "a", db.now-5*3600)
	wantResident(1)
	db.values("later", "a", db.now-2*3600)
	wantResident(1)
	db.wait(4200)
	wantResident(0)
}

func TestArchive_RunsInTheBackground(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &liveDB{DB: mustOpen(t, filepath.Join(t.TempDir(), "state.db"), Options{}), t: t, now: 1000}
		db.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: window.StandardTiers(), Format: ClusterFormat7}})
		for i := range defaultArchivePolicy.minIdleAtFirst {
			db.values(fmt.Sprintf(`m{i="%d"}`, i), "a", db.now)
		}

		for _, want := range []int{0, defaultArchivePolicy.minIdleAtFirst} {
			db.wait(2400)
			time.Sleep(time.Minute)
			if got := db.Stats().ArchivedMetrics; got != want {
				t.Errorf("after %d s, %d metrics are archived, want %d", db.now-1000, got, want)
			}
		}
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Totals stay in memory, so none may be split by a label that changes with each roll-out.
func TestTotals_DropALabelThatKeepsChanging(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	configure := func() {
		db.archivePolicy = eagerArchive
		db.totalsPolicy.maxTotalsPerLiveTotal, db.totalsPolicy.spareTotals = 3, 0
	}
	configure()

	var counts []int
	for generation := range 8 {
		var deltas []Delta
		for i := range 400 {
			pod := podName(generation, i%8)
			deltas = append(deltas, newDelta(fmt.Sprintf(`m{hash="%d",pod=%q,route="%d"}`, generation, pod, i/8), pod, db.now, 1))
		}
		db.apply(marked(0, 0, Marked{Deltas: deltas}))
		mustFlush(t, db.DB)
		mustBuild(t, db.DB)
		counts = append(counts, db.Stats().Totals)

		db.wait(7200)
		db.restart()
		configure()
		mustArchive(t, db.DB, always)
	}

	a := mustQuery(t, db.DB, window.Query{Metric: "m{*}", GroupBy: []string{"route"}, Span: spanOf(0, 2*day)})
	if counts[2] <= counts[0] || counts[7] != counts[4] || a.Results[0].Count != 64 || a.BucketsMerged > 50*8 {
		t.Errorf("totals by generation = %v, and a route has %d values in %d rows, want a limit and 64 values from totals", counts, a.Results[0].Count, a.BucketsMerged)
	}
}

func TestRebuild_TakesMetricsOutOfTheArchive(t *testing.T) {
	t.Parallel()
	f := ageFleet(t, 4)
	if err := f.db.Close(); err != nil {
		t.Fatal(err)
	}

	losses, err := Rebuild(ctx, f.db.path, f.db.path+".new")
	if err != nil || len(losses) > 0 {
		t.Fatalf("Rebuild = %v, %v, want no loss", losses, err)
	}
	if f.db = openAged(t, f.db.path+".new", true); f.db.hasArchive() {
		t.Error("the new file has an archive, want none")
	}
	f.check()
}

func TestArchive_WaitsOnlyWhileTheDiskIsFull(t *testing.T) {
	t.Parallel()
	db := newLiveDB(t, ClusterFormat7, window.StandardTiers())
	db.archivePolicy = eagerArchive
	db.values("m", "a", db.now)
	db.wait(4200)
	mustFlush(t, db.DB)

	db.isDiskLow = func() bool { return true }
	for _, isFull := range []bool{true, false} {
		db.isDiskFull = func() bool { return isFull }
		if _, err := db.archiveIdle(1); err != nil || db.hasArchive() == isFull {
			t.Errorf("with a full disk = %v: archiveIdle = %v and hasArchive = %v, want %v", isFull, err, db.hasArchive(), !isFull)
		}
	}
}
