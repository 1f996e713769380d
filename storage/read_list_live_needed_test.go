package storage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// compareNeededLiveGroups asks for random parts of the live groups, and compares them with the whole result.
func compareNeededLiveGroups(ctx context.Context, db *DB, random *rand.Rand, f Filter, groupBy []string, byNode bool) error {
	all, err := db.LiveGroups(ctx, f, groupBy, byNode)
	if err != nil || len(all) == 0 {
		return err
	}
	sortLiveGroups(all)

	// The first and last second of a live span are the easiest to miss.
	needs := make(map[string]spanset.Set)
	for range 1 + random.IntN(4) {
		g := all[random.IntN(len(all))]
		s := g.Spans[random.IntN(len(g.Spans))]
		key := evaluate.GroupKey(g.Labels)
		needs[key] = spanset.Add(needs[key], []window.Span{spanOf(s.From, s.From+1), spanOf(s.To-1, s.To), allTime}[random.IntN(3)])
	}
	need := func(labels []window.Label) spanset.Set { return needs[evaluate.GroupKey(labels)] }
	describeNeeded := func(groups []LiveGroup) (texts []string) {
		for _, g := range sortLiveGroups(groups) {
			if spans := spanset.Intersect(g.Spans, need(g.Labels)); len(spans) > 0 {
				texts = append(texts, fmt.Sprint(g.Labels, g.Node, spans))
			}
		}
		return texts
	}

	f.LiveNeed = need
	some, err := db.LiveGroups(ctx, f, groupBy, byNode)
	if got, want := describeNeeded(some), describeNeeded(all); err != nil || !slices.Equal(got, want) {
		return fmt.Errorf("LiveGroups(%+v, %q, %t) for %v = %v, %w; want %v", f, groupBy, byNode, needs, got, err, want)
	}
	return nil
}

func TestLiveGroups_ReadsOnlyTheNeededPartOfTheArchive(t *testing.T) {
	testenv.Long(t)
	f := newAgedFleet(t, window.ForeverTiers(), testenv.Seed(t))
	f.db.totalsPolicy = eagerTotals
	for range 4 {
		f.runDay()
	}

	// The last route never has values, and still forms a group.
	filters := [][]LabelCondition{nil, {match.In("job", "j1")}, {match.In("route", "/5")}, {match.In("pod", podName(1, 3))}}
	for _, db := range []*DB{f.db, openAged(t, streamTo(t, f.db), false)} {
		for range 100 {
			filter := Filter{Names: []string{"lat", "rpc"}[:1+f.random.IntN(2)], Labels: filters[f.random.IntN(len(filters))]}
			groupBy := [][]string{nil, {"job"}, {"route"}, {"job", "route"}, {"pod"}}[f.random.IntN(5)]
			if err := compareNeededLiveGroups(ctx, db, f.random, filter, groupBy, f.random.IntN(4) == 0); err != nil {
				t.Fatal(err)
			}
		}
	}

	// Each chunk that is read asks for its groups again.
	calls := 0
	needsNothing := func([]window.Label) spanset.Set {
		calls++
		return nil
	}
	groups, err := f.db.LiveGroups(ctx, Filter{Names: []string{"lat"}, LiveNeed: needsNothing}, []string{"job"}, false)
	if want := podsPerDay / 4; err != nil || len(groups) > 0 || calls != want {
		t.Errorf("LiveGroups = %v, %v after %d calls, want no groups after %d", groups, err, calls, want)
	}
}

func TestLiveGroups_NeededTimeMayLackLivenessRows(t *testing.T) {
	for _, c := range []struct {
		name   string
		format ClusterFormat
		filter Filter
	}{
		{"before format 2", 0, Filter{}},
		{"pending", ClusterFormat2, Filter{PendingSince: 100}},
	} {
		db := newLiveDB(t, c.format, window.ForeverTiers())
		db.values("m", "a", 100, 200)
		db.restart()

		random := rand.New(rand.NewPCG(1, 1))
		for range 20 {
			if err := compareNeededLiveGroups(ctx, db.DB, random, c.filter, nil, false); err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
		}
	}
}

// archivedJobs returns an archive with three chunks of the job "steady" for each day, and one of another job. That is
// "retired" on the first day, whose start it also returns.
func archivedJobs(t testing.TB, days int) (*DB, int64) {
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	f.db.totalsPolicy = eagerTotals
	start := f.now
	for d := range days {
		jobs := []string{"steady", "steady", "steady", "new"}
		if d == 0 {
			jobs[3] = "retired"
		}

		var write Marked
		for i := range 4 * 512 {
			pod := podName(d, i/8)
			write.Deltas = append(write.Deltas, newDelta(fmt.Sprintf(`lat{job=%q,pod=%q,route="%d"}`, jobs[i/512], pod, i%8), pod, f.now, 1))
		}
		f.apply(marked(0, 0, write))
		f.settle()
		f.now += day
		f.apply(&Entry{Kind: KindAcceptClock})
	}
	return f.db, start
}

func TestLiveGroups_SkipsTheChunksThatCannotAddAnything(t *testing.T) {
	const days = 4
	db, start := archivedJobs(t, days)
	f := func(name, job string, needed spanset.Set, wantGroups, maxChunks int) {
		t.Helper()
		reads := -2 // the totals and the resident metrics ask too
		need := func(labels []window.Label) spanset.Set {
			if labels[0].Value == "steady" {
				reads++
			}
			if labels[0].Value != job {
				return nil
			}
			return needed
		}

		groups, err := db.LiveGroups(ctx, Filter{Names: []string{"lat"}, LiveNeed: need}, []string{"job"}, false)
		if err != nil || len(groups) != wantGroups || reads > maxChunks {
			t.Errorf("%s: LiveGroups = %v, %v after %d steady chunks, want %d groups after at most %d", name, groups, err, reads, wantGroups, maxChunks)
		}
	}
	f("another job", "retired", spanset.Set{allTime}, 1, 0)
	f("other times", "steady", spanset.Set{spanOf(start+3600, start+7200), spanOf(start+days*day, start+days*day+60)}, 0, 0)
	f("already live", "steady", spanset.Set{allTime}, 1, days)
}

// Allocations stand in for the work, which must not be the product of the groups and the values in a chunk.
func TestLiveGroups_ManyNeededGroupsAddLittleWork(t *testing.T) {
	const jobs = 512
	f := newAgedFleet(t, window.ForeverTiers(), 1)
	f.db.totalsPolicy = eagerTotals
	for d := range 3 {
		var write Marked
		for i := range 4 * jobs {
			// The silence between the two values leaves each job undecided in all chunks.
			metric, pod := fmt.Sprintf(`lat{job="job%d",pod="%d",route="%d"}`, i/4, d, i%4), podName(d, i/4)
			write.Deltas = append(write.Deltas, newDelta(metric, pod, f.now-600, 1), newDelta(metric, pod, f.now, 1))
		}
		f.apply(marked(0, 0, write))
		f.settle()
		f.now += day
		f.apply(&Entry{Kind: KindAcceptClock})
	}

	countAllocations := func(need func([]window.Label) spanset.Set) float64 {
		return testing.AllocsPerRun(1, func() {
			groups, err := f.db.LiveGroups(ctx, Filter{Names: []string{"lat"}, LiveNeed: need}, []string{"job"}, false)
			if err != nil || len(groups) != jobs {
				t.Fatalf("LiveGroups = %d groups, %v, want %d", len(groups), err, jobs)
			}
		})
	}
	always := spanset.Set{allTime}
	got, without := countAllocations(func([]window.Label) spanset.Set { return always }), countAllocations(nil)
	if got > 2*without {
		t.Errorf("LiveGroups allocates %v times, want at most twice the %v without LiveNeed", got, without)
	}
}

func BenchmarkLiveGroups_RetiredJob(b *testing.B) {
	db, _ := archivedJobs(b, 8)
	need := func(labels []window.Label) spanset.Set {
		if labels[0].Value == "retired" {
			return spanset.Set{allTime}
		}
		return nil
	}
	for name, f := range map[string]Filter{"all": {}, "needed": {LiveNeed: need}} {
		f.Names = []string{"lat"}
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if _, err := db.LiveGroups(ctx, f, []string{"job"}, false); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
