package assembly

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

// scrapeTime returns the time of scrape k.
func scrapeTime(k int) int64 { return noon.Add(time.Duration(k) * 15 * time.Second).UnixNano() }

// labelSet returns the n-th histogram of the tests' single target and metric name.
func labelSet(n int) *Series {
	s := &Series{Metric: window.Metric(fmt.Sprintf(`lat{set="%d"}`, n)), Node: "a", Replica: 1, Stream: stream.Identity{Sender: &stream.Sender{ID: 1}, Group: 1}}
	binary.BigEndian.PutUint64(s.Stream.Key[:], uint64(n))
	s.Stream.LegacyKey = s.Stream.Key
	return s
}

// samples parses words like "2.5=7", "inf=stale", "sum=3" and "gcount=1" as samples of scrape k.
func samples(s *Series, k int, text string) (in Input) {
	for word := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(word, "=")
		sample := Sample{Series: s, At: scrapeTime(k), Stale: value == "stale", Part: map[string]Part{"sum": Sum, "count": Count, "gcount": GaugeMark}[name]}
		sample.Edge, _ = strconv.ParseFloat(name, 64)
		sample.Value, _ = strconv.ParseFloat(value, 64)
		in.Samples = append(in.Samples, sample)
	}
	return in
}

// fixture drives an Assembler, and commits each batch immediately.
type fixture struct {
	Assembler
	t        *testing.T
	now      time.Time
	stored   Stored
	counts   [Events]uint64
	outcomes map[string]uint64 // by code
}

func newFixture(t *testing.T) *fixture {
	return &fixture{t: t, now: noon, outcomes: make(map[string]uint64)}
}

// settledFixture returns a fixture that has already released scrape 0 of label set 0.
func settledFixture(t *testing.T) *fixture {
	f := newFixture(t)
	f.send(0, "1=0 2=0 inf=0 sum=0", "")
	f.wait(quietPeriod, "0:[1 2][0 0 0]0")
	return f
}

// withCheckpoint returns the state in which only label set 0 has a checkpoint.
func withCheckpoint(l stream.Layout) Stored {
	s := storedStream{Layout: l, hasCheckpoint: true, siblingReplica: l.Replica, isClassic: true}
	return Stored{streams: map[stream.Key]storedStream{labelSet(0).Stream.Key: s}}
}

// describe writes each point as scrape:[edges][counts]sum. A conflicting point ends with "!".
func describe(b *Batch) string {
	var words []string
	for _, p := range b.Points {
		word := fmt.Sprint((p.At-scrapeTime(0))/(scrapeTime(1)-scrapeTime(0)), ":")
		if p.End {
			word += "end"
		} else {
			word += fmt.Sprintf("%v%v", p.Explicit.Edges, p.Explicit.Counts)
			if p.Explicit.Sum != nil {
				word += fmt.Sprint(*p.Explicit.Sum)
			}
		}
		if p.Conflicting {
			word += "!"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func (f *fixture) commit(b *Batch) {
	for e, n := range b.Events {
		f.counts[e] += n
	}
	f.record(&b.Outcomes)
	f.Finish(b, false)
}

func (f *fixture) record(tally *outcome.Tally) {
	for key, s := range tally.Summaries() {
		f.outcomes[key.Code] += s.Points
	}
}

// wantOutcomes checks the outcomes since its previous call.
func (f *fixture) wantOutcomes(want map[string]uint64) {
	f.t.Helper()
	if !maps.Equal(f.outcomes, want) {
		f.t.Errorf("outcomes = %v, want %v", f.outcomes, want)
	}
	clear(f.outcomes)
}

func (f *fixture) send(k int, text, want string) {
	f.t.Helper()
	b := f.Add(samples(labelSet(0), k, text), f.stored, f.now)
	if got := describe(b); got != want {
		f.t.Errorf("Add(scrape %d: %s) = %q, want %q", k, text, got, want)
	}
	f.commit(b)
}

func (f *fixture) wait(d time.Duration, want string) {
	f.t.Helper()
	f.now = f.now.Add(d)
	b := f.Due(f.now)
	if got := describe(b); got != want {
		f.t.Errorf("Due(%v later) = %q, want %q", d, got, want)
	}
	f.commit(b)
}

func (f *fixture) wantEvents(e Event, want uint64) {
	f.t.Helper()
	if got := f.counts[e]; got != want {
		f.t.Errorf("%d events %s, want %d", got, e, want)
	}
}

func TestAssembler_WaitsOnlyForTheFirstScrape(t *testing.T) {
	f := newFixture(t)
	f.send(0, "sum=5", "")
	f.send(0, "inf=3", "")
	f.wait(quietPeriod-time.Second, "")
	f.send(0, "2=3 1=1", "")
	f.wait(quietPeriod-time.Second, "")
	f.wait(time.Second, "0:[1 2][1 2 0]5")
	f.send(1, "inf=4 sum=9", "")
	f.send(1, "inf=4 sum=9", "")
	f.send(1, "2=3", "")
	f.send(1, "1=1", "1:[1 2][1 2 1]9")
	f.send(1, "1=1", "")
	f.wait(time.Hour, "")
	if len(f.histogramsByID)+len(f.sameNameHistogramsByID)+len(f.newestScrapeAtByTarget)+f.sizeBytes+f.busyBytes != 0 {
		t.Errorf("after an hour: %d histograms, %d groups, %d bytes, want none", len(f.histogramsByID), len(f.sameNameHistogramsByID), f.sizeBytes)
	}
}

func TestAssembler_WaitsForAShardWhileItMakesProgress(t *testing.T) {
	f := settledFixture(t)
	const lag = 12 // the lag in scrapes; longer than partialScrapeTimeout
	for k := 1; k <= lag; k++ {
		f.send(k, "1=0 inf=0 sum=0", "")
	}
	for k := 1; k <= lag; k++ {
		f.wait(15*time.Second, "")
		f.send(k, "2=0", fmt.Sprintf("%d:[1 2][0 0 0]0", k))
	}
}

func TestAssembler_ReleasesPartialScrapeOnlyAsLastResort(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=1 inf=2", "")
	f.send(2, "1=1 2=2 inf=3 sum=6", "2:[1 2][1 1 1]6")
	f.wantEvents(Skipped, 1)

	f.send(3, "2=4 inf=5", "")
	f.send(4, "1=1 2=1 inf=1 sum=1", "3:[2][4 1] 4:[1 2][1 0 0]1") // a restart
	f.send(5, "1=2 inf=2", "")
	f.send(6, "1=stale 2=stale inf=stale sum=stale", "5:[1][2 0] 6:end")
	f.send(7, "1=2 2=2 inf=2 sum=2", "7:[1 2][2 0 0]2") // the layout has survived a failed scrape

	f.send(8, "1=3 inf=3", "")
	f.send(9, "1=4", "")
	f.wait(partialScrapeTimeout-time.Second, "")
	f.wait(time.Second, "8:[1][3 0]")
	f.wantEvents(Partial, 3)
	f.wantEvents(Incomplete, 1)
	f.wantOutcomes(map[string]uint64{"no_new_values": 1, "incomplete": 1})
}

func TestAssembler_TakesTheLayoutFromTheCheckpoint(t *testing.T) {
	f := newFixture(t)
	f.stored = withCheckpoint(stream.Layout{Edges: []float64{1}})
	if keys, _ := f.findUnknownSeries(samples(labelSet(0), 0, "1=0 2=0")); len(keys) != 1 {
		t.Errorf("findUnknownSeries = %v, want one", keys)
	}
	f.send(0, "2=1 inf=1", "") // the other buckets went to the previous leader
	f.wait(time.Minute, "")
	f.send(1, "1=2 inf=2", "") // the checkpoint omits the edge 2
	f.send(1, "2=2", "")
	f.wait(quietPeriod, "1:[1 2][2 0 0]")
}

func TestAssembler_FollowsChangesOfLayout(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=stale 2=1 3=1 inf=1 sum=1", "")
	f.send(1, "4=1", "")
	f.wait(quietPeriod, "1:[2 3 4][1 0 0 0]1")
	f.send(0, "1=0", "") // a retried request
	f.send(2, "2=1 3=1 4=1 inf=1 sum=1", "2:[2 3 4][1 0 0 0]1")

	f.send(3, "2=stale 2.0=1 3=1 4=1 inf=1 sum=1", "3:[2 3 4][1 0 0 0]1")

	f.send(4, "5=1 inf=1 sum=1", "") // the edges change without stale markers
	f.wait(quietPeriod, "4:[5][1 0]1")

	f.send(5, "inf=2 sum=2", "") // a bucket is missing, as if its shard were stuck
	f.send(6, "inf=3 sum=3", "")
	f.wait(partialScrapeTimeout, "6:[][3]3")
	f.send(7, "inf=4 sum=4", "7:[][4]4")
	f.send(5, "5=2", "") // the stuck shard delivers after all
	f.send(8, "inf=4 sum=4", "")
	f.send(8, "5=4", "8:[5][4 0]4")
}

func TestAssembler_DiscardsInvalidAndGaugeHistograms(t *testing.T) {
	f := settledFixture(t)
	for k, text := range []string{"1=0.5 2=1 inf=1", "1=2 2=1 inf=2", "1=-1 2=0 inf=0", "1=0 2=0 inf=nan", "1=0 2=0 inf=inf"} {
		f.send(1+k, text+" sum=0", "")
	}
	f.wantEvents(Invalid, 5)
	f.send(6, "1=0 2=0 inf=1 sum=nan", "6:[1 2][0 0 1]")

	f.commit(f.Add(Input{GaugeNames: []string{"lat"}}, Stored{}, f.now))
	f.send(7, "1=0 2=0 inf=1 sum=1", "")
	f.wantEvents(Gauge, 1)
	f.wantOutcomes(map[string]uint64{"invalid_counts": 5, "gauge_histogram": 1})

	f = newFixture(t)
	f.send(0, "gcount=1", "")
	f.send(0, "inf=1", "")
	f.wait(quietPeriod, "")
	f.wantEvents(Gauge, 1)
}

func TestAssembler_CommitsInOrderAndRetries(t *testing.T) {
	f := settledFixture(t)
	failing := f.Add(samples(labelSet(0), 1, "1=1 2=1 inf=1 sum=1"), Stored{}, f.now)
	f.send(2, "1=2 2=2 inf=2 sum=2", "")
	f.Finish(failing, true)
	f.wait(0, "1:[1 2][1 0 0]1 2:[1 2][2 0 0]2")
}

func TestAssembler_ReportsWhenALabelSetAppeared(t *testing.T) {
	appeared := func(firstScrape string) int64 {
		f := newFixture(t)
		f.send(0, firstScrape, "")
		f.commit(f.Add(samples(labelSet(1), 1, "1=1 inf=1"), Stored{}, f.now))
		f.send(1, "1=1 inf=1", "")
		f.commit(f.Due(noon.Add(quietPeriod))) // the new label set waits for its sibling's checkpoint
		b := f.Due(noon.Add(quietPeriod))
		if got := b.LastSampleAt[labelSet(0).Stream.Key]; got != scrapeTime(1) {
			t.Errorf("the sibling's newest sample is at %d, want %d", got, scrapeTime(1))
		}
		return b.Points[len(b.Points)-1].Appeared
	}
	if got := appeared("1=1 inf=1"); got != scrapeTime(1) {
		t.Errorf("after a complete scrape: Appeared = %d, want %d", got, scrapeTime(1))
	}
	if got, want := appeared("inf=1"), scrapeTime(1)-int64(maxUnseenAge); got != want {
		t.Errorf("after a partial scrape: Appeared = %d, want %d", got, want)
	}
}

// When the ingestion of classic histograms starts, one replica's first scrape arrives only in part.
// A label set missing from that scrape must not look new to the other replica.
func TestAssembler_InheritsNothingFromAnotherReplica(t *testing.T) {
	for replica, want := range map[uint64]int64{1: scrapeTime(0), 2: scrapeTime(0) - int64(maxUnseenAge)} {
		f := newFixture(t)
		in := samples(labelSet(0), 0, "1=1 inf=1")
		in.Samples = append(in.Samples, samples(labelSet(1), 0, "1=200 inf=200").Samples...)
		f.commit(f.Add(in, withCheckpoint(stream.Layout{Replica: replica}), f.now))
		if b := f.Due(noon.Add(quietPeriod)); len(b.Points) != 2 || b.Points[1].Appeared != want {
			t.Errorf("with a checkpoint of replica %d: Due = %+v, want the second point to have appeared at %d", replica, b.Points, want)
		}
	}
}

func TestAssembler_HoldsANewHistogramWhileItsTargetIsStalled(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=0 inf=0 sum=0", "")
	f.Add(samples(labelSet(1), 1, "1=1 inf=1"), Stored{}, f.now)
	f.wait(time.Minute, "")
	f.send(1, "2=0", "1:[1 2][0 0 0]0")
	f.wait(time.Second, "")
	f.Add(samples(labelSet(1), 1, "2=1"), Stored{}, f.now)
	f.wait(quietPeriod, "1:[1 2][1 0 0]")
}

func TestAssembler_BoundsItsMemory(t *testing.T) {
	f := settledFixture(t)
	f.MaxBytes = 64 << 10
	add := func(set int, text string) (isRefused bool) {
		b := f.Add(samples(labelSet(set), 1, text), Stored{}, f.now)
		f.commit(b)
		if b.SizeBytes > f.MaxBytes+1<<10 {
			t.Fatalf("%d bytes, want about %d at most", b.SizeBytes, f.MaxBytes)
		}
		return b.HasBacklog
	}
	for set := range 2*maxCachedSums + 1 {
		summary := labelSet(1 + set)
		summary.Stream.Group++
		f.commit(f.Add(samples(summary, 1, "sum=1 count=1"), Stored{}, f.now))
	}
	if n := len(f.orphanSums.newerGeneration) + len(f.orphanSums.olderGeneration); n > 2*maxCachedSums {
		t.Errorf("%d orphans, want at most %d", n, 2*maxCachedSums)
	}
	f.wantEvents(Evicted, 0)

	accepted := 0
	for round := range 2 {
		for accepted < 1000 && !add(1+accepted, "1=1 inf=1") {
			accepted++
		}
		f.now = f.now.Add(quietPeriod)
		f.commit(f.Due(f.now))
		if got := int(f.counts[Complete]) - 1; got < accepted || accepted < 40*(round+1) {
			t.Errorf("round %d: %d of %d accepted scrapes are released, want all, and 40 or more a round", round, got, accepted)
		}
	}
	f.wantEvents(Overflow, 0)
	if f.counts[Evicted] == 0 {
		t.Error("no idle histogram was evicted")
	}
}

func TestAssembler_StuckHistogramCausesNoRetry(t *testing.T) {
	f := newFixture(t)
	for k := range 3 * maxPendingScrapes {
		b := f.Add(samples(labelSet(0), k, "1=1"), Stored{}, f.now)
		f.commit(b)
		if b.HasBacklog {
			t.Fatalf("Add(scrape %d without a total) asks for a retry", k)
		}
	}
	f.wantOutcomes(map[string]uint64{"incomplete": 2 * maxPendingScrapes})
}

func TestAssembler_BoundsOneHistogram(t *testing.T) {
	f := newFixture(t)
	var in Input
	for i := range maxEdges + 1 {
		in.Samples = append(in.Samples, Sample{Series: labelSet(0), At: scrapeTime(0), Edge: float64(i)})
	}
	for k := range 2*maxPendingScrapes + 1 {
		in.Samples = append(in.Samples, Sample{Series: labelSet(1), At: scrapeTime(1 + k)})
	}
	in.Samples = append(in.Samples, Sample{Series: labelSet(0), At: scrapeTime(0), Edge: math.Inf(1)})
	b := f.Add(in, Stored{}, noon)
	if !b.HasBacklog {
		t.Errorf("Add of %d scrapes reports no backlog", 2*maxPendingScrapes+1)
	}
	f.commit(b)
	f.wantEvents(Overflow, 1)
	if b := f.Due(noon.Add(quietPeriod)); len(b.Points) != 1 || len(b.Points[0].Explicit.Edges) != maxEdges {
		t.Errorf("Due = %d points, want one with %d edges", len(b.Points), maxEdges)
	}
}

func TestAssembler_EstimatesItsMemory(t *testing.T) {
	testenv.Long(t)
	heap := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	const n = 2000
	for _, groups := range []int{1, n} {
		a, before := new(Assembler), heap()
		for set := range n {
			s := labelSet(set)
			s.Stream.Group, s.Labels = uint32(set%groups), HashLabels(fmt.Append(nil, set))
			a.Add(samples(s, 0, "1=0 2=0 3=0 4=0 5=0 6=0 7=0 8=0 9=0 10=0 11=0 inf=0 sum=0"), Stored{}, noon)
		}
		if got := heap() - before; got > a.sizeBytes*11/10 || got < a.sizeBytes*2/3 {
			t.Errorf("%d groups: a histogram takes %d bytes, and is estimated at %d", groups, got/n, a.sizeBytes/n)
		}
	}
}

func TestAssembler_AcceptsImperfectCounts(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=1 2=5 inf=4 sum=0", "1:[1 2][1 4 0]0")
	f.send(2, "1=1 2=500 inf=400 sum=0", "")
	f.send(3, "1=1007312.9999999999 1=1007313 2=1007313.0000000001 inf=1007313 sum=0", "3:[1 2][1007313 0 0]0")
	f.wantOutcomes(map[string]uint64{"invalid_counts": 1})
}

func TestAssembler_TakesCountForAMissingInfBucket(t *testing.T) {
	f := newFixture(t)
	f.send(0, "count=3 sum=1", "")
	f.send(0, "1=1", "")
	f.wait(quietPeriod, "0:[1][1 2]1")
	f.send(1, "1=2 sum=2", "")
	f.send(1, "count=4", "1:[1][2 2]2")
	f.send(2, "count=stale", "2:end")
	f.wantOutcomes(nil)
	f.send(1, "1=2 sum=2 count=4", "")
	f.wantOutcomes(map[string]uint64{"no_new_values": 1})

	f.send(3, "sum=2 count=4", "") // the histogram has become a summary
	f.wait(partialScrapeTimeout, "")
	f.send(4, "sum=2 count=4", "")
	f.wantOutcomes(nil)
}

func TestAssembler_PrefersTheInfBucketToCount(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=1 2=1 sum=1 count=3", "")
	f.send(1, "inf=2", "1:[1 2][1 0 1]1")
	f.send(2, "1=1 2=1 inf=2 sum=1", "2:[1 2][1 0 1]1")
	f.send(2, "count=3", "")
	f.send(3, "count=stale", "")
	f.send(3, "1=1 2=1 inf=2 sum=1", "3:[1 2][1 0 1]1")

	f.send(4, "1=1 2=1 sum=1 count=4", "") // a relabelling rule drops +Inf from now on
	f.wait(partialScrapeTimeout, "4:[1 2][1 0 3]1")
	f.send(5, "1=1 2=1 sum=1 count=5", "")
	f.wait(quietPeriod, "5:[1 2][1 0 4]1")
	f.send(6, "1=1 2=1 sum=1 count=6", "6:[1 2][1 0 5]1")
	f.wantOutcomes(nil)
}

func TestAssembler_TellsRetriesFromLateScrapes(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "inf=1 count=1 sum=nan", "")
	f.send(1, "inf=1 count=1 sum=nan", "")
	f.send(1, "1=1 2=1", "1:[1 2][1 0 0]")
	f.send(1, "1=1 2=1 inf=1 count=1 sum=nan", "")
	f.send(0, "1=0 2=0 inf=0 count=0 sum=0", "")
	f.wantOutcomes(map[string]uint64{"no_new_values": 3})
	f.send(-2, "1=0 2=0 inf=0 count=0 sum=0", "")
	f.send(-1, "1=0 2=0 inf=0 count=0 sum=0", "")
	f.wantOutcomes(map[string]uint64{"late": 2})

	f = newFixture(t) // a new leader, which receives a retry after a newer scrape
	f.stored = withCheckpoint(stream.Layout{IngestedSince: scrapeTime(0)})
	f.send(5, "inf=5", "")
	f.wait(quietPeriod, "5:[][5]")
	f.send(4, "inf=4", "")
	f.send(-1, "inf=0", "")
	f.wantOutcomes(map[string]uint64{"no_new_values": 1, "late": 1})
}

func TestAssembler_CountsRacingScrapers(t *testing.T) {
	f := settledFixture(t)
	f.send(1, "1=1 1=2 2=100 2=101 inf=100 sum=1", "1:[1 2][2 99 0]1")
	f.send(1, "inf=101 sum=2", "")
	f.send(2, "1=2 2=200 inf=200 sum=3", "2:[1 2][2 198 0]3")
	f.send(2, "1=3 2=201 inf=201 sum=4", "")
	f.send(3, "1=3 2=201 inf=201 sum=4", "3:[1 2][3 198 0]4")
	f.wantOutcomes(map[string]uint64{"race": 2})
}

func TestAssembler_MarksSeriesWithEqualLabels(t *testing.T) {
	const small, large = "1=9 2=9 inf=9 sum=1", "1=5 2=500 inf=500 sum=7"
	f := settledFixture(t)
	f.send(1, small, "1:[1 2][9 0 0]1")
	f.send(1, large, "")
	f.send(2, large, "")
	f.send(2, small, "")
	f.wait(quietPeriod, "2:[1 2][9 491 0]7!")
	f.send(20, large, "") // the second series is delayed, or has ended
	f.wait(quietPeriod, "20:[1 2][5 495 0]7!")
	f.send(21, large, "21:[1 2][5 495 0]7")
	f.wantOutcomes(map[string]uint64{"conflict": 2})
}

func TestAssembler_ForgetsLabelsWithTheirHistogram(t *testing.T) {
	a, s := new(Assembler), labelSet(0)
	for _, s.Labels = range []LabelsHash{{1}, {2}} {
		a.Finish(a.Add(samples(s, 0, "1=0 inf=0"), Stored{}, noon), false)
	}
	a.Finish(a.Due(noon.Add(quietPeriod)), false)
	known := a.Lookup(LabelsHash{2})
	if known == nil || len(a.index.histograms) != 1 {
		t.Fatalf("index = %v, want only the last labels", a.index.histograms)
	}

	a.Due(noon.Add(time.Hour))
	if len(a.index.histograms) != 0 || a.sizeBytes != 0 {
		t.Errorf("index = %v with %d bytes, want nothing", a.index.histograms, a.sizeBytes)
	}

	in := samples(known, 1, "1=1 inf=1") // a request that was decoded earlier
	unknown, _ := a.findUnknownSeries(in)
	a.Add(in, Stored{}, noon.Add(time.Hour))
	if b := a.Due(noon.Add(time.Hour + quietPeriod)); len(unknown) != 1 || len(b.Points) != 1 {
		t.Errorf("%d unknown streams and %d points, want one of each", len(unknown), len(b.Points))
	}
}
