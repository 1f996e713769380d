package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/retention"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var tierSets = []window.Tiers{
	window.StandardTiers(),
	window.ForeverTiers(),
	{{Width: 10, KeepNode: 60, KeepFleet: 300}, {Width: 60, KeepNode: 600, KeepFleet: 7200}, {Width: 600, KeepNode: 7200, KeepFleet: 14400}, {Width: 3600, KeepNode: 36000, KeepFleet: 0}},
	{{Width: 10, KeepNode: 600, KeepFleet: 600}, {Width: 3600, KeepNode: 7200, KeepFleet: 14400}},
	{{Width: 10, KeepNode: 3600, KeepFleet: 7200}},
}

// tierMachine runs a DB alongside its model, over hours of log clock.
type tierMachine struct {
	fileMachine
	*tierModel
	genMetric, genSelector *rapid.Generator[string]
}

func (m *tierMachine) append(e *Entry, stepMs int64) {
	m.index++
	e.Index, e.Term, e.ClockMs = m.index, 1, m.clockMs+stepMs
	m.entries = append(m.entries, e)
	m.advanceClock(e.ClockMs, e.Kind == KindAcceptClock)
	out, err := m.db.Apply(e)
	if err != nil {
		m.t.Fatalf("Apply(%d): %v", e.Index, err)
	}
	for _, o := range out {
		if o.Status != Applied {
			m.t.Fatalf("Apply(%d): %v", e.Index, o.Status)
		}
	}
}

func (m *tierMachine) ingest() {
	var facts []modelDelta
	age := rapid.SampledFrom([]int64{20, 20, 200, 2000, 20_000, 200_000}).Draw(m.t, "age")
	for range rapid.IntRange(1, 8).Draw(m.t, "deltas") {
		f := modelDelta{
			metric: m.genMetric.Draw(m.t, "metric"), node: genNode.Draw(m.t, "node"),
			start:  window.TenSeconds.Floor(m.clockMs/1000 - rapid.Int64Range(-20, age).Draw(m.t, "before")),
			values: genValues.Draw(m.t, "values"),
		}
		f.metric = strings.ReplaceAll(f.metric, "$node", f.node)
		f.isClassic = slices.Contains(m.classicNodes, f.node)
		facts = append(facts, f)
	}
	m.ingestFacts(facts)
}

func (m *tierMachine) ingestFacts(facts []modelDelta) {
	e := &Entry{Kind: KindBatches}
	m.seq++
	b := Batch{Producer: producerID(1), Seq: m.seq, SeenMs: m.clockMs, Hash: m.seq}
	for _, f := range facts {
		b.Deltas = append(b.Deltas, deltaOf(f.metric, f.node, f.start, f.sketch()))
	}
	b.Sums = sumsOf(m.seq, b.Deltas)
	e.Batches = []Batch{b}
	named := make(map[string]bool)
	for _, f := range facts {
		named[f.metric] = m.hasMetric(f.metric)
	}

	m.append(e, rapid.Int64Range(0, 10_000).Draw(m.t, "clock"))
	for _, f := range facts {
		f.late = f.start < m.kept.fleetRows[0]
		if m.isQuarantined(f) {
			f.metric = rows.ShadowMark + f.metric
		}
		m.facts = append(m.facts, f)
		m.addToCounters(f)
		// A metric that has had only quarantined values has no liveness.
		named[f.metric] = true
		if name := strings.TrimPrefix(f.metric, rows.ShadowMark); named[name] {
			m.signal(name, f.node, signalAt{f.start, rows.SignalValue})
		}
	}
}

// tick advances the clock by seconds to hours, with occasional jumps.
func (m *tierMachine) tick() {
	steps := rapid.SampledFrom([]int64{1, 1, 2, 20, 70}).Draw(m.t, "steps")
	step := rapid.SampledFrom([]int64{5, 31, 300, 1800}).Draw(m.t, "step")
	for range steps {
		m.append(&Entry{Kind: KindTick}, step*1000)
	}
}

func (m *tierMachine) flush() {
	m.db.maintenanceRowsPerTx = rapid.SampledFrom([]int{0, 3, 1 << 16}).Draw(m.t, "work")
	if rapid.IntRange(0, 3).Draw(m.t, "busy") == 0 {
		m.db.onFrozen = func() {
			m.db.onFrozen = nil
			m.ingest()
			if rapid.Bool().Draw(m.t, "delete") {
				m.remove(false)
			}
			if rapid.Bool().Draw(m.t, "quarantine") {
				m.quarantine(false)
			}
			if m.db.Removing() == 0 { // otherwise the query would wait for this flush
				m.query()
			}
		}
	}
	if err := m.db.Flush(context.Background()); err != nil {
		m.t.Fatalf("Flush: %v", err)
	}
	m.db.onFrozen = nil
}

func (m *tierMachine) crash() {
	path := m.newPath()
	copyFile(m.t, m.db.path, path)
	if err := m.db.Kill(); err != nil {
		m.t.Fatalf("Kill: %v", err)
	}
	if _, err := VerifyFile(path); err != nil {
		m.t.Fatalf("VerifyFile: %v", err)
	}
	fitsLayout1 := !m.db.hasArchive() && m.ageByPattern == nil // the migration does not expect rows that a rule has swept
	if rapid.IntRange(0, 3).Draw(m.t, "an earlier release has written it") == 0 && fitsLayout1 {
		toLayout1(m.t, path)
	}
	m.open(path)
	m.replay(m.entries)
}

func (m *tierMachine) retention() {
	tiers := slices.Clone(m.tiers)
	last := int64(0)
	for i := range tiers {
		tiers[i].KeepNode = max(last, int64(tiers[i].Width)) + rapid.SampledFrom([]int64{0, 100, 5000}).Draw(m.t, "node")
		last = tiers[i].KeepNode
		tiers[i].KeepFleet = 0
	}
	m.tiers = tiers // the entry's clock expires data by the old tiers, whose retention is no longer
	m.append(&Entry{Kind: KindRetention, Tiers: tiers}, 0)
}

// limitAge sets or removes a retention rule.
func (m *tierMachine) limitAge() {
	if m.format < ClusterFormat8 {
		return
	}

	rule := retention.Rule{Pattern: rapid.SampledFrom([]string{"*", "*", "?*"}).Draw(m.t, "pattern")}
	if extra := rapid.SampledFrom([]int64{0, 0, 100, 5000, 100_000, -1}).Draw(m.t, "age"); extra >= 0 {
		rule.MaxAgeSeconds = retention.MinAgeSeconds(m.tiers[len(m.tiers)-1].Width) + extra
	}
	m.append(&Entry{Kind: KindRetentionRule, RetentionRule: &rule}, 0)

	if m.ageByPattern == nil {
		m.ageByPattern = make(map[string]int64)
	}
	m.ageByPattern[rule.Pattern] = rule.MaxAgeSeconds
	maps.DeleteFunc(m.ageByPattern, func(_ string, age int64) bool { return age == 0 })
	m.expire()
}

func (m *tierMachine) query() {
	q := window.Query{Metric: window.Metric(m.genSelector.Draw(m.t, "metric"))}
	if rapid.IntRange(0, 3).Draw(m.t, "bounded") > 0 {
		age := rapid.SampledFrom([]int64{100, 1000, 10_000, 300_000}).Draw(m.t, "age")
		from := m.clockMs/1000 - rapid.Int64Range(0, age).Draw(m.t, "from")
		q.Span = window.Between(time.Unix(from, 0), time.Unix(from+rapid.Int64Range(1, age).Draw(m.t, "length"), 0))
	}
	q.Nodes = rapid.SampledFrom([][]string{nil, nil, {"a"}, {"node-*"}, {"a", "ü", "nobody"}, {"[abc]"}}).Draw(m.t, "nodes")
	q.Exclude = rapid.SampledFrom([][]string{nil, nil, {"a"}, {"node-1", "ü"}, {"node-*"}, {"*"}}).Draw(m.t, "exclude")
	q.Quarantined = rapid.IntRange(0, 3).Draw(m.t, "quarantined") == 0
	q.GroupBy = rapid.SampledFrom([][]string{nil, nil, {"a"}, {"b", "a"}, {"job"}}).Draw(m.t, "group by")
	q.ByNode = rapid.Bool().Draw(m.t, "by node")
	q.Step = time.Duration(rapid.SampledFrom([]int64{0, 0, 60, 600, 3600, 420, 7200, 90}).Draw(m.t, "step")) * time.Second
	if q.Step > 0 {
		q.Range = time.Duration(rapid.SampledFrom([]int64{0, 0, 10, 60, 600, 5400, 20_000}).Draw(m.t, "range")) * time.Second
	}
	if ahead := rapid.SampledFrom([]int32{0, 0, 0, -18000, 19800, 50400}).Draw(m.t, "ahead of UTC"); ahead != 0 && q.Range == 0 {
		q.Step = time.Duration(rapid.IntRange(1, 2).Draw(m.t, "days")) * 24 * time.Hour
		q.Zone = window.Zone{Name: "there", Offsets: []window.Offset{{From: window.MinTime, Seconds: ahead}}}
	}
	q.Quantiles = []float64{0.5, 0, 0.9, 1}
	if rapid.IntRange(0, 2).Draw(m.t, "weigh") == 0 {
		q.ByNode = false
		q.Vote = rapid.SampledFrom([]window.Vote{window.PerValue, window.PerNode}).Draw(m.t, "vote")
		if q.Vote == window.PerValue {
			q.MaxShare = sketch.Whole / 4
		}
	} else if rapid.Bool().Draw(m.t, "shape") {
		addShapeStats(m.t, &q)
	}
	q, err := q.Check(epoch, window.TenSeconds)
	if err != nil {
		return // the query exceeds the limit on points
	}
	m.db.queryBatching = rapid.SampledFrom([]queryBatching{
		defaultQueryBatching,
		{evaluate.Batching{NodeRows: 1, MergedRows: 1, BytesPerWorker: 1}, 1, 1, 1},
		{evaluate.Batching{NodeRows: 5, MergedRows: 3, BytesPerWorker: 40}, 6, 2, 7},
	}).Draw(m.t, "pace")
	m.db.subtractionPolicy = rapid.SampledFrom([]subtractionPolicy{{}, neverSubtract}).Draw(m.t, "subtraction")
	m.outliers(q)
	if _, counts, _ := runWithPolicy(ctx, m.db, queryRequest{query: q}, false, subtractionPolicy{}); counts[rowsUnusable] > 0 {
		m.t.Fatalf("Query(%+v): %d fleet rows contradict their node rows, want none", q, counts[rowsUnusable])
	}
	got, err := m.db.Query(withAccount(ctx), q)
	want, wantErr := m.expectedResult(q)
	if _, ok := errors.AsType[*window.InputError](err); ok {
		return
	}

	// A read does not wait for the removal of other label sets, although that may decide whether the name is known.
	isEmpty := len(got.Results)+len(want.Results) == 0 && errors.Is(cmp.Or(err, wantErr), window.ErrUnknownMetric)
	if isEmpty && !errors.Is(err, wantErr) && len(m.db.RemovalsInProgress()) > 0 {
		return
	}
	if !errors.Is(err, wantErr) {
		m.t.Fatalf("Query(%+v): %v, want %v", q, err, wantErr)
	}
	if err != nil {
		return
	}
	if got.AppliedIndex != m.index {
		m.t.Fatalf("Query: index %d, want %d", got.AppliedIndex, m.index)
	}
	sameStreamed(m.t, m.db, q, got)
	sameSketches(m.t, m.db, q)
	sameWindows(m.t, m.db, q)
	got.AppliedIndex, got.BucketsMerged = 0, 0
	got.Warnings = withoutWidening(got.Warnings)
	if len(got.Results) == 0 {
		got.Results, want.Results = nil, nil
	}
	if got.ExpiredBefore > want.ExpiredBefore && m.removalExplainsExpiry(q, got.ExpiredBefore) {
		want.ExpiredBefore = got.ExpiredBefore
	}
	m.checkQuarantines(q, &got)
	m.sameLastSeen(q, got.Completeness, want.Completeness)
	if !m.sameDays(q, &got, &want) {
		m.t.Fatalf("Query(%+v): days of %q, of UTC until %d, of %v", q, got.Zone, got.UTCUntil, want.Results)
	}
	if !reflect.DeepEqual(got, want) {
		// Avoid pointers in the failure text: rapid would treat each failure as different and not
		// minimise it.
		m.t.Logf("Query(%+v) at clock %d, kept %v\n got %+v %+v\nwant %+v %+v", q, m.clockMs/1000, m.kept, got, got.Completeness, want, want.Completeness)
		m.t.Fatalf("Query: the result differs from the model's, see above")
	}
}

func (m *tierMachine) checkRows() {
	want := m.rows()
	var wrong string
	_, err := m.db.Walk(context.Background(), func(r Row) error {
		metric := string(r.Metric)
		if r.Quarantined {
			metric = rows.ShadowMark + metric
		}
		id := describeRow(metric, r.Node, r.Bucket)
		if string(want[id]) != string(r.Sketch) {
			wrong = fmt.Sprintf("%s is %x, want %x, once", id, r.Sketch, want[id])
		}
		delete(want, id)
		return nil
	})
	if err != nil || wrong != "" || len(want) > 0 {
		m.t.Fatalf("Walk: %v, %s, and %d rows do not come, %v", err, wrong, len(want), slices.Sorted(maps.Keys(want)))
	}
}

// checkHash compares with a store that applied the same log and never flushed.
func (m *tierMachine) checkHash() { m.withStoreOfLog(m.query) }

// withStoreOfLog compares the hash with that of such a store, and then calls check with that store as m.db.
func (m *tierMachine) withStoreOfLog(check func()) {
	db := m.db
	a, i, err := db.Hash(context.Background())
	m.open(m.newPath())
	defer func() { _ = m.db.Kill(); m.db = db }()
	m.replay(m.entries)
	b, j, err2 := m.db.Hash(context.Background())
	if err != nil || err2 != nil || a != b || i != j {
		m.t.Fatalf("Hash = %x at %d (%v), want that of the log alone, %x at %d (%v)", a, i, err, b, j, err2)
	}
	check()
}

// begin opens a store, which the caller kills.
func (m *tierMachine) begin(format ClusterFormat) {
	m.tiers, m.format = rapid.SampledFrom(tierSets).Draw(m.t, "tiers"), format
	if format >= ClusterFormat7 { // half of the stores reach it through an upgrade
		m.format = rapid.SampledFrom([]ClusterFormat{format, ClusterFormat6}).Draw(m.t, "first format")
		m.classicNodes = rapid.SampledFrom([][]string{nil, {"a", "b", "c", "node-1", "node-2"}}).Draw(m.t, "classic nodes")
	}
	m.open(m.newPath())
	m.append(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: m.tiers, Format: m.format}}, epoch.UnixMilli())
	if m.format != format {
		for range 3 {
			m.ingest()
			m.flush()
		}
		m.append(&Entry{Kind: KindFormat, Format: format}, 0)
		m.format = format
		if err := awaitBackgroundFlush(m.db, m.index); err != nil {
			m.t.Fatalf("wait for the flush: %v", err)
		}
	}
}

func (m *tierMachine) actions() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"ingest": func(*rapid.T) { m.ingest() },
		"more":   func(*rapid.T) { m.ingest() },
		"report": func(*rapid.T) { m.report() },
		"live":   func(*rapid.T) { m.checkLiveness() },
		"tick":   func(*rapid.T) { m.tick() },
		"jump": func(*rapid.T) {
			m.append(&Entry{Kind: KindTick}, rapid.Int64Range(3000_000, 9000_000).Draw(m.t, "jump"))
		},
		"accept":  func(*rapid.T) { m.append(&Entry{Kind: KindAcceptClock}, 0) },
		"back":    func(*rapid.T) { m.rewindClock() },
		"flush":   func(*rapid.T) { m.flush() },
		"again":   func(*rapid.T) { m.flush() },
		"archive": func(*rapid.T) { m.archive() },
		"crowd":   func(*rapid.T) { m.addCrowd() },
		"crash":   func(*rapid.T) { m.crash() },
		"install": func(*rapid.T) { m.install(m.entries) },
		"retain":  func(*rapid.T) { m.retention() },
		"limit":   func(*rapid.T) { m.limitAge() },
		"delete":  func(*rapid.T) { m.remove(true) },
		"aside":   func(*rapid.T) { m.quarantine(true) },
		"erase":   func(*rapid.T) { m.erase() },
		"query":   func(*rapid.T) { m.query() },
		"ask":     func(*rapid.T) { m.query() },
		"list":    func(*rapid.T) { m.checkListings() },
		"":        func(*rapid.T) { m.maybeCompareCachedDays() },
	}
}

func (m *tierMachine) run() {
	m.begin(rapid.SampledFrom([]ClusterFormat{ClusterFormat11, ClusterFormat11, ClusterFormat10, ClusterFormat9, ClusterFormat8, ClusterFormat7, ClusterFormat2, 0}).Draw(m.t, "format"))
	defer func() { _ = m.db.Kill() }()
	m.addHistory()
	m.t.Repeat(m.actions())
	m.checkRows()
	m.checkLists()
	m.checkListings()
	m.checkLiveness()
	m.checkHash()
}

// The test covers hours of log clock, data of any age, unfinished maintenance, crashes, snapshot
// installs, retention changes and clock jumps. Every result and row must match a model of all
// deltas ever applied.
func TestTiers_AnyPathGivesTheSameResult(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "check") // thousands of checks would fill a disk
		if err != nil {
			rt.Fatal(err)
		}
		defer os.RemoveAll(dir)
		(&tierMachine{fileMachine{t: rt, dir: dir}, new(tierModel), genTierMetric, genSelector}).run()
	})
}

// withoutWidening omits the warning of a widened window. The model has the spans, but not that text.
func withoutWidening(warnings []string) (others []string) {
	for _, warning := range warnings {
		if !widening.IsWarning(warning) {
			others = append(others, warning)
		}
	}
	return others
}
