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
	needs := make(map[string]window.Span)
	for range 1 + random.IntN(2) {
		g := all[random.IntN(len(all))]
		s := g.Spans[random.IntN(len(g.Spans))]
		needs[evaluate.GroupKey(g.Labels)] = []window.Span{spanOf(s.From, s.From+1), spanOf(s.To-1, s.To), allTime}[random.IntN(3)]
	}
	need := func(labels []window.Label) window.Span { return needs[evaluate.GroupKey(labels)] }
	describeNeeded := func(groups []LiveGroup) (texts []string) {
		for _, g := range sortLiveGroups(groups) {
			if spans := spanset.Intersect(g.Spans, spanset.Add(nil, need(g.Labels))); len(spans) > 0 {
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
	needsNothing := func([]window.Label) window.Span {
		calls++
		return window.Span{}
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
