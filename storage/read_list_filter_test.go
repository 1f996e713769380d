package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// bruteLists holds the expected listings, computed from the counters of all metrics.
type bruteLists struct {
	Names              map[string][]string
	Labels, Values, ID []string
	Series             []Series
}

// bruteForce evaluates a filter on each visible metric and each of its nodes. live has the live
// time of all series.
func bruteForce(ctx context.Context, db *DB, live map[seriesName][]window.Span, f Filter, label string) (bruteLists, error) {
	want := bruteLists{Names: map[string][]string{}}
	infos, _, err := db.Metrics(ctx, nil, Filter{})
	if err != nil {
		return want, err
	}
	within := func(s window.Span) bool { return f.Span.IsAll() || s.Overlaps(f.Span) }

	// Values count from the start of the finest bucket that has node rows.
	v, _, err := db.openListingView(ctx, nil, nil)
	if err != nil {
		return want, err
	}
	tiers, widened := v.cluster.Tiers, f.Span
	widened.From = tiers[tiers.Finest(f.Span.From, v.snapshotState.cutoffs.nodeRows)].Width.Floor(f.Span.From)
	v.close()
	hasValues := func(s window.Span) bool { return f.Span.IsAll() || s.Overlaps(widened) }

	selected := make(map[window.Metric][]string) // node IDs per metric
	for _, info := range infos {
		m := info.Metric
		if !hasValues(info.Span) {
			continue
		}
		// exclude other resource labels
		nodes, _, err := db.Nodes(visibleMetrics(ctx, func(other window.Metric) bool { return other == m }), m, federation.Grid{})
		if err != nil && !errors.Is(err, window.ErrUnknownMetric) {
			return want, err
		}
		selected[m] = nil
		for _, n := range nodes {
			if hasValues(n.Span) {
				selected[m] = append(selected[m], n.Node)
			}
		}
	}
	for s, spans := range live {
		if m, visible := window.Metric(s.metric), metricVisibilityOf(ctx).isVisible; slices.ContainsFunc(spans, within) && (visible == nil || visible(m)) {
			selected[m] = append(selected[m], s.node)
		}
	}
	for _, m := range slices.Sorted(maps.Keys(selected)) {
		nodes := slices.DeleteFunc(sortedSet(selected[m]), func(id string) bool { return f.Node != nil && !f.Node(id) })
		if f.Names != nil && !slices.Contains(f.Names, m.Name()) || f.Node != nil && len(nodes) == 0 ||
			slices.ContainsFunc(f.Labels, func(c LabelCondition) bool { return !c.Match(m.Group([]string{c.Label()})[0].Value) }) {
			continue
		}
		for _, id := range nodes {
			want.ID, want.Series = append(want.ID, id), append(want.Series, Series{m, id})
		}
		units := want.Names[m.Name()]
		if m.Unit() != "" {
			units = append(units, m.Unit())
		}
		want.Names[m.Name()] = sortedSet(units)
		for _, l := range m.Labels() {
			want.Labels = append(want.Labels, l.Name)
			if l.Name == label || l.Name == window.ResourcePrefix+label {
				want.Values = append(want.Values, m.Group([]string{label})[0].Value)
			}
		}
	}
	want.Labels, want.Values, want.ID = sortedSet(want.Labels), sortedSet(want.Values), sortedSet(want.ID)
	return want, nil
}

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

// randomFilter returns a context with a random visibility, a filter, and the selector for its label
// conditions. The span begins and ends at or next to one of the times.
func randomFilter(random *rand.Rand, selectors []string, times []int64) (context.Context, Filter, window.Selector) {
	ctx := context.Background()
	switch random.IntN(6) {
	case 0:
		ctx = VisibleNames(ctx, func(name string) bool { return name == "m" })
	case 1:
		ctx = visibleMetrics(ctx, func(m window.Metric) bool { return len(m)%2 == 0 })
	}
	sel := parseSelector(window.Metric(selectors[random.IntN(len(selectors))]))
	f := Filter{Names: [][]string{nil, nil, {"m"}, {"n", "m", "o", "n"}, {}}[random.IntN(5)]}
	if _, closed := sel.Metric(); !closed {
		for _, c := range sel.Conditions() {
			f.Labels = append(f.Labels, c)
		}
	}
	if prefix := []string{"", "", "a", "node-"}[random.IntN(4)]; prefix != "" {
		f.Node = func(id string) bool { return strings.HasPrefix(id, prefix) }
	}
	if random.IntN(4) > 0 {
		near := func() int64 {
			return times[random.IntN(len(times))] + []int64{-3600, -60, -1, 0, 1, 9, 10, 60}[random.IntN(8)]
		}
		a, b := near(), near()
		if random.IntN(2) == 0 {
			b = a
		}
		f.Span = window.Span{From: min(a, b), To: max(a, b) + 1}
	}
	return ctx, f, sel
}

// compareListings compares all listings for a random filter with brute force.
func compareListings(db *DB, random *rand.Rand, live map[seriesName][]window.Span, selectors []string, times []int64) error {
	ctx, f, sel := randomFilter(random, selectors, times)
	label, limit := []string{"a", "b", "job", "__res_job", "unit", "none"}[random.IntN(6)], []int{0, 3, 1000, 1000}[random.IntN(4)]
	want, err := bruteForce(ctx, db, live, f, label)
	want.Series = append([]Series(nil), want.Series[:min(limit, len(want.Series))]...)
	var got bruteLists
	var errs [5]error
	got.Names, errs[0] = db.Names(ctx, f)
	got.Labels, errs[1] = db.LabelNames(ctx, f)
	got.Values, errs[2] = db.LabelValues(ctx, f, label)
	got.ID, errs[3] = db.NodeIDs(ctx, f)
	got.Series, errs[4] = db.FirstSeries(ctx, f, limit)
	if err = errors.Join(append(errs[:], err)...); err != nil {
		return err
	}
	if !reflect.DeepEqual(got, want) {
		return fmt.Errorf("listings of names %q, labels of %s, span %v, node condition %v, label %s, limit %d\n got %q\nwant %q",
			f.Names, sel, f.Span, f.Node != nil, label, limit, got, want)
	}
	all, _, err := db.Metrics(ctx, nil, Filter{})
	some, _, errOf := db.Metrics(ctx, &sel, Filter{})
	if all = slices.DeleteFunc(all, func(m MetricInfo) bool { return !sel.Match(m.Metric) }); !slices.Equal(some, all) {
		return fmt.Errorf("Metrics(%s) = %v, want %v", sel, some, all)
	}
	return errors.Join(err, errOf)
}

var listSelectors = []string{
	"m", "n", `m{a="1"}`, `m{job="x"}`, "m{*}", "m{*}", "o{*}", `m{a="1",*}`, `m{a="",*}`, `m{a=~".+"}`, `m{a!="1",b=~"x|y"}`, `m{b!~"x"}`,
	`m{a="3",*}`, `m{job!="x"}`, `m{__res_job="",*}`, `m{unit="s",*}`,
}

// times returns the clock and the starts of all buckets with values.
func (m *tierMachine) times() []int64 {
	times := map[int64]bool{m.clockMs / 1000: true}
	for _, f := range m.facts {
		times[f.start] = true
	}
	return slices.Sorted(maps.Keys(times))
}

// checkListings compares the listings that use the catalogue's index with brute force.
func (m *tierMachine) checkListings() {
	random := rand.New(rand.NewPCG(m.index, 0))
	for range 4 {
		if err := compareListings(m.db, random, m.liveSeries(), listSelectors, m.times()); err != nil {
			m.t.Fatal(err)
		}
	}
}

// randomMetric returns one of a few hundred metrics. Most have the name m, so that it has a
// label index. Values may be empty, and an ordinary label may hide a resource label.
func randomMetric(t *testing.T, random *rand.Rand) string {
	t.Helper()
	var labels []window.Label
	for _, name := range []string{"a", "b", "job", "__res_job", window.UnitLabel} {
		if random.IntN(3) == 0 {
			labels = append(labels, window.Label{Name: name, Value: []string{"", "1", "x", "y", "s"}[random.IntN(5)]})
		}
	}
	m, err := window.NewMetric([]string{"m", "m", "m", "m", "m", "m", "m", "n"}[random.IntN(8)], labels...)
	if err != nil {
		t.Fatal(err)
	}
	return string(m)
}

// The tier model has few metrics and nodes. This test has enough for a label index and for node
// sets of several words, and its nodes come and go.
func TestListings_EqualBruteForce(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for seed := range uint64(testenv.Rounds(1, 2)) {
		random := rand.New(rand.NewPCG(seed, 27))
		path := filepath.Join(t.TempDir(), "db")
		db, index, now := mustOpen(t, path, manualFlush(t)), uint64(1), epoch.Unix()
		tiers := window.Tiers{{Width: 10, KeepNode: 600, KeepFleet: 600}, {Width: 600, KeepNode: 3600, KeepFleet: 7200}}
		mustApply(t, db, &Entry{Kind: KindInit, Index: 1, Term: 1, ClockMs: now * 1000, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat6}})
		written, times := []Delta{newDelta("m", "a", now, 1)}, []int64{now}
		for step := range 80 {
			now += random.Int64N(400)
			index++
			old := written[len(written)-1-random.IntN(min(len(written), 100))]
			span := []window.Span{allTime, window.Width(600).Bucket(window.Width(600).Floor(old.Start)).Span()}[random.IntN(2)]
			nodes := [][]string{nil, {old.Node}}[random.IntN(2)]
			switch random.IntN(10) {
			case 8, 9:
				reports := make([]SeriesReport, 8)
				for i := range reports {
					r := &reports[i]
					r.Metric = []string{old.Metric, randomMetric(t, random)}[random.IntN(2)]
					r.Node = []string{old.Node, fmt.Sprint("node-idle-", step+i)}[random.IntN(2)]
					r.At, r.Ended = window.TenSeconds.Floor(now-random.Int64N(900)), random.IntN(8) == 0
					times = append(times, r.At)
				}
				mustApply(t, db, marked(index, now*1000, Marked{Reports: reports}))
			case 0:
				mustApply(t, db, deletion(index, now*1000, old.Metric, span, nodes...))
			case 1, 2:
				mustApply(t, db, quarantine(index, now*1000, random.IntN(2) == 0, old.Metric, span, nodes...))
			default:
				deltas := make([]Delta, 8)
				for i := range deltas {
					node := fmt.Sprint([]string{"a", "node-"}[random.IntN(2)], step+random.IntN(8))
					deltas[i] = newDelta(randomMetric(t, random), node, window.TenSeconds.Floor(now-random.Int64N(900)), 1)
					times = append(times, deltas[i].Start)
				}
				written = append(written, deltas...)
				mustApply(t, db, batches(index, now*1000, batch(step, 1, now*1000, deltas...)))
			}
			if n := random.IntN(10); n < 2 {
				db.maintenanceRowsPerTx = []int{3, 1 << 16}[random.IntN(2)] // may leave rows of a quarantine unmoved
				mustFlush(t, db)
				if n == 0 {
					if err := db.Kill(); err != nil {
						t.Fatal(err)
					}
					db = mustOpen(t, path, manualFlush(t))
				}
			}
			series := allLiveSeries(t, db)
			for range 2 {
				ctx, f, _ := randomFilter(random, listSelectors, times)
				if err := errors.Join(compareListings(db, random, series, listSelectors, times), compareLiveGroups(ctx, db, random, series, f)); err != nil {
					t.Fatalf("seed %d, step %d: %v", seed, step, err)
				}
			}
		}
	}
}

// Series without values are found through recentSeriesIndex at first, and later without it.
func TestListings_IncludeIdleSeries(t *testing.T) {
	db := newLiveDB(t, ClusterFormat6, window.ForeverTiers())
	db.values(`m{code="200"}`, "quiet", 100)
	db.values(`m{code="404"}`, "gone", 100)
	db.report(`m{code="200"}`, "quiet", false, 900)
	db.report(`m{code="500"}`, "new", false, 900)
	f := Filter{Span: spanOf(800, 1000)}
	for range 2 {
		db.checkAcrossRestart(func() {
			ids, err := db.NodeIDs(ctx, f)
			codes, codesErr := db.LabelValues(ctx, f, "code")
			if err := errors.Join(err, codesErr); err != nil || !slices.Equal(ids, []string{"new", "quiet"}) || !slices.Equal(codes, []string{"200", "500"}) {
				t.Errorf("nodes %q and codes %q, %v, want those that were reported", ids, codes, err)
			}
		})
		db.wait(2 * aliveSeconds)
	}
}

// The time bounds of nodes are read from the series at Open. A lost series must not make its
// node vanish from the listings.
func TestListings_ReportALostSeries(t *testing.T) {
	db := newDB(t)
	mustApply(t, db, batches(2, 1000, batch(1, 1, 1000, newDelta("m", "a", 0, 1), newDelta("n", "b", 0, 1))))
	mustFlush(t, db)
	if err := db.Kill(); err != nil {
		t.Fatal(err)
	}
	file, err := bbolt.Open(db.path, 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	err = file.Update(func(tx *bbolt.Tx) error {
		table := tx.Bucket([]byte(rows.TableSeries))
		key, _ := table.Cursor().Seek(rows.Key{Start: 1}.Append(nil))
		return table.Delete(key)
	})
	if err = errors.Join(err, file.Close()); err != nil {
		t.Fatal(err)
	}
	var damaged *DamagedError
	if ids, err := mustOpen(t, db.path, manualFlush(t)).NodeIDs(ctx, Filter{}); !errors.As(err, &damaged) {
		t.Errorf("NodeIDs = %q, %v, want a DamagedError", ids, err)
	}
}
