package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// wholeFile is a budget that samples nothing.
var wholeFile = usageBudget{leaves: 1 << 24, minLeaves: 1 << 24, lookups: math.MaxInt, chunks: 1 << 24}

func allNames(string) bool { return true }

// usageFleet writes names of different sizes to a DB.
type usageFleet struct {
	t        testing.TB
	db       *DB
	index    uint64
	now      int64
	step     int64
	random   *rand.Rand
	sketches map[int][]Delta // by number of values
}

// usageLoad describes the series of one name.
type usageLoad struct {
	name                     string
	labelSets, nodes, values int
	hasPodLabel              bool // the label sets are replaced every day
}

func newUsageFleet(t testing.TB, tiers window.Tiers) *usageFleet {
	f := &usageFleet{
		t: t, db: openAged(t, filepath.Join(t.TempDir(), "state.db"), false), now: window.Day.Floor(epoch.Unix()), step: int64(tiers.Base()),
		random: rand.New(rand.NewPCG(1, 1)), sketches: make(map[int][]Delta),
	}
	f.db.archivePolicy.maxPerPass = defaultArchivePolicy.maxPerPass
	f.apply(&Entry{Kind: KindInit, Cluster: &Cluster{ID: "test", Precision: testPrecision, Tiers: tiers, Format: ClusterFormat8}})
	return f
}

func (f *usageFleet) apply(e *Entry) []Outcome {
	f.t.Helper()
	f.index++
	e.Index, e.Term, e.ClockMs = f.index, 1, f.now*1000
	return mustApply(f.t, f.db, e)
}

func (f *usageFleet) delta(metric, node string, values int) Delta {
	for len(f.sketches[values]) < 256 {
		list := make([]int64, values)
		for i := range list {
			list[i] = int64(math.Exp(8 + 2*f.random.NormFloat64()))
		}
		f.sketches[values] = append(f.sketches[values], newDelta("", "", 0, list...))
	}

	d := f.sketches[values][f.random.IntN(256)]
	d.Metric, d.Node, d.Start = metric, node, f.now
	return d
}

// run writes some base buckets, and then finishes the background work.
func (f *usageFleet) run(buckets int, loads ...usageLoad) {
	f.t.Helper()
	for i := range buckets {
		var write Marked
		for _, l := range loads {
			for set := range l.labelSets {
				metric := fmt.Sprintf(`%s{code="%d",route="/%d"}`, l.name, set%2, set)
				if l.hasPodLabel {
					metric = fmt.Sprintf(`%s{pod="%d-%d",route="/%d"}`, l.name, f.now/day, set/4, set%4)
				}
				for node := range l.nodes {
					write.Deltas = append(write.Deltas, f.delta(metric, fmt.Sprint("node-", node), l.values))
				}
			}
		}

		f.apply(marked(0, 0, write))
		f.now += f.step
		if i%32 == 31 {
			mustFlush(f.t, f.db)
		}
	}

	f.apply(marked(0, 0, Marked{Deltas: []Delta{f.delta("clock", "node-0", 1)}})) // an idle clock is not flushed
	f.settle()
}

func (f *usageFleet) settle() {
	f.t.Helper()
	for mustFlush(f.t, f.db); f.db.flusher.hasMaintenanceBacklog; {
		mustFlush(f.t, f.db)
	}
	if err := f.db.archiveAtClose(); err != nil {
		f.t.Fatal(err)
	}
	mustBuild(f.t, f.db)
}

func (f *usageFleet) skipToNextDay() {
	f.now = window.Day.Floor(f.now) + day
	f.apply(&Entry{Kind: KindAcceptClock})
}

func (f *usageFleet) restart() {
	f.t.Helper()
	if err := f.db.Close(); err != nil {
		f.t.Fatal(err)
	}
	f.db = openAged(f.t, f.db.path, false)
}

func (f *usageFleet) report(budget usageBudget) usage.Report {
	f.t.Helper()
	r, err := f.db.sampleUsage(ctx, usage.Options{IsSelected: allNames, MaxNames: math.MaxInt}, budget)
	if err != nil {
		f.t.Fatalf("Usage: %v", err)
	}
	return r
}

func (f *usageFleet) usageOf(name string) usage.Name {
	f.t.Helper()
	return findUsage(f.report(defaultUsageBudget), name)
}

func findUsage(r usage.Report, name string) usage.Name {
	if i := slices.IndexFunc(r.Names, func(n usage.Name) bool { return n.Name == name }); i >= 0 {
		return r.Names[i]
	}
	return usage.Name{}
}

// leafBytes returns bbolt's own count of the leaf pages of some tables.
func (f *usageFleet) leafBytes(isIncluded func(table string) bool) (total float64) {
	f.t.Helper()
	err := f.db.file.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if isIncluded(string(name)) {
				s := b.Stats()
				total += float64(s.LeafAlloc + s.InlineBucketInuse)
			}
			return nil
		})
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return total
}

func wantNear(t *testing.T, what string, got, want, tolerance float64) {
	t.Helper()
	t.Logf("%s = %.0f, %+.1f %% of %.0f", what, got, 100*(got/want-1), want)
	if !(math.Abs(got-want) <= tolerance*math.Abs(want)) {
		t.Errorf("%s = %.0f, want %.0f within %.0f %%", what, got, want, 100*tolerance)
	}
}

// fillSkewed, fillEven and fillAged write an amount of data in proportion to scale.

func fillSkewed(f *usageFleet, scale int) {
	loads := []usageLoad{{name: "big", labelSets: 40, nodes: 10, values: 200}}
	for i := range 200 {
		loads = append(loads, usageLoad{name: fmt.Sprint("small_", i), labelSets: 1, nodes: 2, values: 20})
	}
	f.run(60*scale, loads...)
}

func fillEven(f *usageFleet, scale int) {
	var loads []usageLoad
	for i := range 10 {
		loads = append(loads, usageLoad{name: fmt.Sprint("name_", i), labelSets: 4, nodes: 10, values: 200})
	}
	f.run(60*scale, loads...)
}

func fillAged(f *usageFleet, scale int) {
	var loads []usageLoad
	for i := range 5 {
		loads = append(loads, usageLoad{name: fmt.Sprint("name_", i), labelSets: 40 << i, nodes: 1, values: 100, hasPodLabel: true})
	}
	for range 5 * scale {
		f.skipToNextDay()
		f.run(4, loads...)
	}
}

// worstUsageError returns the greatest error of a name's bytes, as a share of the bytes of all names.
func worstUsageError(got, exact usage.Report) float64 {
	var worst, total float64
	for _, n := range exact.Names {
		worst = max(worst, math.Abs(float64(findUsage(got, n.Name).Bytes-n.Bytes)))
		total += float64(n.Bytes)
	}
	return worst / total
}

// The error depends on the size of the sample, and not on that of the file. A sixteenth of the budget has
// four times the error, so the bound here stands for the 2 % of the manual.
func TestUsage_SampleIsNearTheExactCount(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	b := defaultUsageBudget
	budget := usageBudget{leaves: b.leaves / 16, minLeaves: b.minLeaves / 16, lookups: b.lookups / 16, chunks: 2}

	for name, fill := range map[string]func(*usageFleet, int){"skewed": fillSkewed, "even": fillEven, "aged": fillAged} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newUsageFleet(t, window.StandardTiers())
			fill(f, 1)

			exact := f.report(wholeFile)
			got := worstUsageError(f.report(budget), exact)
			t.Logf("the worst error is %.2f %%", 100*got)
			if got == 0 || got > 4*0.02 {
				t.Errorf("the worst error is %.1f %% of all bytes, want a sample within 8 %%", 100*got)
			}

			var sum float64
			for _, n := range exact.Names {
				sum += float64(n.Bytes)
			}
			wantNear(t, "the sum of all names", sum, f.leafBytes(allNames), 0.04)
		})
	}
}

// BenchmarkUsage reports the time and the error of the default budget.
func BenchmarkUsage(b *testing.B) {
	run := func(name string, fill func(*usageFleet, int), scale int) {
		b.Run(name, func(b *testing.B) {
			f := newUsageFleet(b, window.StandardTiers())
			fill(f, scale)

			var got usage.Report
			for b.Loop() {
				got = f.report(defaultUsageBudget)
			}

			b.ReportMetric(100*worstUsageError(got, f.report(wholeFile)), "%-error")
			b.ReportMetric(f.leafBytes(allNames)/(1<<20), "MiB")
			b.ReportMetric(float64(f.db.Stats().ArchivedMetrics), "archived")
		})
	}

	run("skewed", fillSkewed, 70)
	run("even", fillEven, 70)
	run("aged", fillAged, 10)
	run("million", func(f *usageFleet, days int) {
		for range days {
			f.skipToNextDay()
			f.run(1,
				usageLoad{name: "a", labelSets: 20_000, nodes: 1, values: 10, hasPodLabel: true},
				usageLoad{name: "b", labelSets: 5000, nodes: 1, values: 10, hasPodLabel: true})
		}
	}, 41)
}

// The bytes of a name include its totals and its quarantined values.
func TestUsage_BytesEqualThoseOfAFileWithOnlyThatName(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	loads := []usageLoad{{name: "wide", labelSets: 32, nodes: 1, values: 200}, {name: "deep", labelSets: 1, nodes: 50, values: 50}}
	fill := func(loads ...usageLoad) *usageFleet {
		f := newUsageFleet(t, window.ForeverTiers())
		f.run(120, loads...)
		f.apply(&Entry{Kind: KindQuarantine, Quarantine: &Quarantine{Deletion: Deletion{Metric: "deep{*}", Nodes: []string{"node-1*"}, Span: allTime}}})
		f.settle()
		if err := f.db.Compact(ctx); err != nil {
			t.Fatal(err)
		}
		return f
	}

	both := fill(loads...)
	if r := both.report(defaultUsageBudget); r.NameCount != 3 || both.db.Stats().Totals == 0 {
		t.Fatalf("Usage = %+v with %d totals, want three names and some totals", r.Names, both.db.Stats().Totals)
	}
	for _, l := range loads {
		wantNear(t, "bytes of "+l.name, float64(both.usageOf(l.name).Bytes), fill(l).leafBytes(allNames), 0.08)
	}
}

func TestUsage_BytesFallAfterADelete(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	f.run(100, usageLoad{name: "big", labelSets: 10, nodes: 10, values: 100}, usageLoad{name: "other", labelSets: 1, nodes: 10, values: 100})
	before := f.usageOf("big")

	f.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "big{*}", Span: allTime}})
	if got := f.usageOf("big"); got.Bytes != before.Bytes || f.db.Removing() == 0 {
		t.Errorf("during the delete, Usage = %+v, want %d bytes without waiting for it", got, before.Bytes)
	}

	f.settle()
	if got := f.usageOf("big"); got.Bytes > before.Bytes/100 || got.GrowthBytes != 0 || got.LiveLabelSets != 0 {
		t.Errorf("after the delete, Usage = %+v, want almost nothing of %+v", got, before)
	}
}

func TestUsage_SelectsAndSortsNames(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	var loads []usageLoad
	for i, name := range []string{"a_1", "a_2", "a_3", "b"} {
		loads = append(loads, usageLoad{name: name, labelSets: 1 + i, nodes: 2, values: 10})
	}
	f.run(30, loads...)

	r, err := f.db.Usage(ctx, usage.Options{IsSelected: func(name string) bool { return strings.HasPrefix(name, "a_") }, MaxNames: 2})
	if err != nil || r.NameCount != 3 || len(r.Names) != 2 || r.Names[0].Name != "a_3" || r.Names[1].Name != "a_2" {
		t.Errorf("Usage(a_*, 2) = %+v, %v, want a_3 and a_2 of three names", r, err)
	}

	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := f.db.Usage(cancelled, usage.Options{}); !errors.Is(err, context.Canceled) {
		t.Errorf("Usage with a cancelled context = %v, want its error", err)
	}
}

func TestUsage_CountsLiveAndPastLabelSets(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	check := func(when, want string) {
		t.Helper()
		n := f.usageOf("lat")
		got := fmt.Sprintf("%d live, %d past, %d series, %s (%d)", n.LiveLabelSets, n.PastLabelSets, n.LiveSeries, n.TopLabel, n.TopLabelValues)
		if got != want {
			t.Errorf("%s, lat has %s, want %s", when, got, want)
		}
	}

	firstDay := f.now / day
	for range 4 {
		f.run(1, usageLoad{name: "lat", labelSets: 400, nodes: 2, values: 1, hasPodLabel: true})
		f.skipToNextDay()
	}
	f.run(1, usageLoad{name: "lat", labelSets: 6, nodes: 2, values: 1})
	check("with an archive", "6 live, 1600 past, 12 series, route (6)")
	f.restart()
	check("after a restart", "6 live, 1600 past, 12 series, route (6)")

	sampled := defaultUsageBudget
	sampled.chunks = 2
	if got := findUsage(f.report(sampled), "lat").PastLabelSets; got != 1600 {
		t.Errorf("from two chunks, lat has %d past label sets, want 1600", got)
	}

	backfill := f.delta(`lat{route="/old"}`, "node-0", 1)
	backfill.Start -= day
	returning := f.delta(fmt.Sprintf(`lat{pod="%d-0",route="/0"}`, firstDay), "node-0", 1)
	f.apply(marked(0, 0, Marked{Deltas: []Delta{backfill, returning}}))
	check("with a backfill and an unflushed recall", "8 live, 1599 past, 14 series, route (7)")

	f.skipToNextDay()
	f.settle()
	f.skipToNextDay()
	f.run(0)
	check("when all are archived", "0 live, 1607 past, 0 series, pod (16)")
}

func TestUsage_CountsStreamsAndTheirCheckpoints(t *testing.T) {
	t.Parallel()
	f := newUsageFleet(t, window.StandardTiers())
	f.run(1, usageLoad{name: "lat", labelSets: 1, nodes: 1, values: 1})
	before := f.usageOf("lat")

	var keys uint64
	add := func(count int, name string, lastSeconds int64, ended bool) {
		for range count {
			header := binary.BigEndian.AppendUint64([]byte{0x41, 1}, 1)
			header = binary.AppendUvarint(header, uint64(lastSeconds*1000))
			header = binary.BigEndian.AppendUint32(header, intake.GroupOfHash(intake.Hash([]byte(name))))
			if ended {
				header[1] |= 4
				header = binary.AppendUvarint(header, uint64(lastSeconds*1000))
			}

			keys++
			m := Mark{Value: append(header, make([]byte, 1000)...)}
			binary.BigEndian.PutUint64(m.Key[8:], keys)
			f.apply(marked(0, 0, Marked{Marks: []Mark{m}}))
		}
	}
	add(30, "lat", f.now, false)
	add(10, "lat", f.now, true)
	add(10, "lat", f.now-day, false)
	add(50, "a name with a start time", f.now, false)
	var edges layout.Record // a mark whose list of edges is a row of its own
	edges.Add("node-0", f.now, []float64{1, 2, 3, 4, 5, 6, 7, 8})
	f.apply(marked(0, 0, Marked{Marks: []Mark{{Key: layout.Key("lat"), Value: edges.Encode()}}}))
	f.settle()

	r := f.report(defaultUsageBudget)
	got := findUsage(r, "lat")
	if got.Streams != 30 || r.UnnamedStreams != 50 {
		t.Errorf("lat has %d streams and %d have no name, want 30 and 50", got.Streams, r.UnnamedStreams)
	}
	all := f.leafBytes(func(table string) bool { return table == rows.TableMarks })
	wantNear(t, "bytes of the checkpoints", float64(got.Bytes-before.Bytes), all/2, 0.1)
}
