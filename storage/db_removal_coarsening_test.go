package storage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// coarseningClock is a time at which three tiers of coarsenedTiers have the finest node rows of some fine fleet rows.
const coarseningClock = 14400

// newLateDB returns an empty DB at coarseningClock.
func newLateDB(t *testing.T) coarsenedDB {
	db := coarsenedDB{newClockDB(t, coarsenedTiers)}
	db.apply(&Entry{Kind: KindFormat, Format: latestClusterFormat})
	for clock := int64(600); clock <= coarseningClock; clock += 600 { // a jump would suspend expiry
		db.tick(clock)
	}
	return db
}

// newSparseDB returns a DB with a few values of each label set, from one or two nodes. Some nodes have been deleted
// or quarantined in a span, which can leave a low resolution.
func newSparseDB(t *testing.T, r *rand.Rand) coarsenedDB {
	db := newLateDB(t)
	for labelSet := range 6 {
		for _, node := range r.Perm(3)[:1+r.IntN(2)] {
			reach := []int64{300, 7200, coarseningClock}[r.IntN(3)]
			for range 1 + r.IntN(4) {
				db.ingest(coarseningClock, fmt.Sprintf(`m{i="%d"}`, labelSet), fmt.Sprint("n", node), coarseningClock-10-r.Int64N(reach/10)*10)
			}
		}
	}

	for range r.IntN(3) {
		db.apply(drawRemoval(r))
		mustFlush(t, db.DB)
	}
	mustFlush(t, db.DB)
	return db
}

func drawRemoval(r *rand.Rand) *Entry {
	selector := []string{"m{*}", `m{i="0"}`, `m{i=~"1|2|3"}`}[r.IntN(3)]
	nodes := [][]string{nil, {"n0"}, {"n1"}, {"n[12]"}}[r.IntN(4)]
	span := allTime
	if r.IntN(2) == 0 {
		span.From = epoch.Unix() + r.Int64N(4)*3600
	}

	if r.IntN(3) == 0 {
		return deletion(0, 0, selector, span, nodes...)
	}
	return quarantine(0, 0, r.IntN(3) == 0, selector, span, nodes...)
}

func mustFindCoarsening(t *testing.T, db *DB, e *Entry) []LostResolution {
	t.Helper()
	lost, err := db.FindCoarsening(ctx, e)
	if err != nil {
		t.Fatalf("FindCoarsening: %v", err)
	}
	return lost
}

func TestFindCoarsening_IsTheSameForArchivedMetrics(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	lossCount := 0
	for round := range 40 {
		db := newSparseDB(t, r)
		archived := mustOpen(t, streamTo(t, db.DB), manualFlush(t))
		mustArchive(t, archived, always)

		for range 20 {
			e := drawRemoval(r)
			want := mustFindCoarsening(t, db.DB, e)
			if got := mustFindCoarsening(t, archived, e); !slices.Equal(got, want) {
				t.Fatalf("round %d: %+v %+v loses %v in the archive, want %v", round, e.Deletion, e.Quarantine, got, want)
			}
			lossCount += len(want)
		}
	}
	if lossCount == 0 {
		t.Error("no command has lost any resolution")
	}
}

// The search from both ends of a span finds the same values as one query of all of it, however long a node pauses.
func TestFindTakenSpan_EqualsOneQuery(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for round := range 40 {
		db := newSparseDB(t, r)
		f := coarseningFinder{Deletion: &Deletion{Metric: "m{*}", Nodes: []string{fmt.Sprint("n", r.IntN(3))}}, selector: parseSelector("m{*}")}
		f.nodes, _ = window.CompileNodes(f.Nodes) // a name is valid

		for range 20 {
			from := epoch.Unix() + 7200 + r.Int64N(110)*60 // a cutoff can split a bucket
			within := spanOf(from, min(from+(1+r.Int64N(120))*60, epoch.Unix()+coarseningClock))
			want, wantErr := f.queryTakenSpan(ctx, db.DB, within, 600)
			if got, err := f.findTakenSpan(ctx, db.DB, within, 600); got != want || err != nil || wantErr != nil {
				t.Fatalf("round %d: findTakenSpan(%v) = %v, %v, want %v, %v", round, within, got, err, want, wantErr)
			}
		}
	}
}

// The checks before a command must end within its timeout, even with millions of past label sets. To read the
// record of one allocates, but its entry in the index does not.
func TestRemovalChecks_ReadFewArchivedRecords(t *testing.T) {
	const labelSets = 7200
	db := newLateDB(t)
	var deltas []Delta
	for i := range int64(labelSets) {
		deltas = append(deltas, newDelta(fmt.Sprintf(`m{pod="%d"}`, i), fmt.Sprint("n", i%5), epoch.Unix()+7200+i/10*10, i))
	}
	clockMs := epoch.UnixMilli() + coarseningClock*1000
	db.apply(batches(0, clockMs, batch(1, db.index, clockMs, deltas...)))
	mustFlush(t, db.DB)
	archived := mustOpen(t, streamTo(t, db.DB), manualFlush(t))
	mustArchive(t, archived, always)

	// Each label set loses all its values, so no early result ends the search.
	e := deletion(0, 0, "m{*}", spanOf(epoch.Unix(), epoch.Unix()+coarseningClock-600), "n[01]")
	allocations := testing.AllocsPerRun(1, func() {
		if lost := mustFindCoarsening(t, archived, e); len(lost) > 0 {
			t.Errorf("FindCoarsening = %v, want no loss", lost)
		}
		if isOlder, err := archived.Older(ctx, &Deletion{Metric: "m{*}", Nodes: []string{"other"}}, allTime); isOlder || err != nil {
			t.Errorf("Older of an unknown node = %v, %v, want false", isOlder, err)
		}
	})
	if allocations > 4*labelSets {
		t.Errorf("the checks allocate %.0f times for %d label sets, want at most 4 times for each", allocations, labelSets)
	}
}

// placedValue is a value in the model of TestFindCoarsening_MissesNoLoss.
type placedValue struct {
	metric, node  string
	at            int64
	isQuarantined bool
}

// findFinestTier returns the tier of the finest fleet row that has a value.
func (p placedValue) findFinestTier(t *testing.T, db *DB) (tier int) {
	t.Helper()
	v, err := db.openSelectorView(ctx, parseSelector(window.Metric(p.metric)), p.isQuarantined)
	if err != nil {
		t.Fatal(err)
	}
	defer v.close()

	err = v.eachOutline(allTime, func(o metricOutline) error {
		spans, err := o.lowResolutionSpans()
		tier = v.newRowGrid(fleetRows, spans).finestTier(p.at)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return tier
}

// If a command leaves any visible or quarantined value in a wider bucket, FindCoarsening has reported its time.
func TestFindCoarsening_MissesNoLoss(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	for round := range 60 {
		// The values that arrive in a quarantine have fine buckets there.
		db := newLateDB(t)
		db.apply(quarantine(0, 0, false, `m{i=~"0|1"}`, allTime, "n[01]"))
		var values []placedValue
		for range 2 + r.IntN(14) {
			labelSet, node, at := r.IntN(3), r.IntN(3), coarseningClock-10-r.Int64N(24)*310
			p := placedValue{fmt.Sprintf(`m{i="%d"}`, labelSet), fmt.Sprint("n", node), epoch.Unix() + at, labelSet < 2 && node < 2}
			db.ingest(coarseningClock, p.metric, p.node, at)
			values = append(values, p)
		}
		mustFlush(t, db.DB)

		for range 6 {
			e := drawRemoval(r)
			predicted := mustFindCoarsening(t, db.DB, e)
			run := newRemovalRun(newRemovalCommand(e), nil)
			isTaken := func(p placedValue) bool {
				return run.selector.Match(window.Metric(p.metric)) && run.nodes.Match(p.node) && run.Span.Contains(p.at)
			}
			if run.kind == removalDelete {
				values = slices.DeleteFunc(values, isTaken)
			}
			var tiers []int
			for _, p := range values {
				tiers = append(tiers, p.findFinestTier(t, db.DB))
			}

			db.apply(e)
			mustFlush(t, db.DB)
			for i := range values {
				p := &values[i]
				if isTaken(*p) {
					p.isQuarantined = run.kind == removalQuarantine
				}
				isPredicted := slices.ContainsFunc(predicted, func(l LostResolution) bool { return l.Span.Contains(p.at) })
				if p.findFinestTier(t, db.DB) > tiers[i] && !isPredicted {
					t.Fatalf("round %d: %+v %+v coarsens %+v, but FindCoarsening = %v", round, e.Deletion, e.Quarantine, *p, predicted)
				}
			}
		}
	}
}

// The delete needs no consent, so it must not coarsen the merged queries once the label set is sent again.
func TestDelete_LeavesNoLowResolutionInAnEmptiedMetric(t *testing.T) {
	db := newLateDB(t)
	const at = coarseningClock - 3000
	db.ingest(coarseningClock, `m{i="0"}`, "n0", at)
	db.ingest(coarseningClock, `m{i="1"}`, "n1", at)
	e := &Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "m{*}", Nodes: []string{"n0"}, Span: allTime}}
	if lost := mustFindCoarsening(t, db.DB, e); len(lost) > 0 {
		t.Fatalf("FindCoarsening = %v, want no loss", lost)
	}

	db.apply(e)
	db.ingest(coarseningClock, `m{i="0"}`, "n0", coarseningClock-10)
	mustFlush(t, db.DB)
	emptied, other := placedValue{metric: `m{i="0"}`, at: epoch.Unix() + at}, placedValue{metric: `m{i="1"}`, at: epoch.Unix() + at}
	if got, want := emptied.findFinestTier(t, db.DB), other.findFinestTier(t, db.DB); got != want {
		t.Errorf("the finest tier of the emptied metric is %d, want %d", got, want)
	}
	if r, err := db.Check(ctx, nil); err != nil || len(r.Damaged) > 0 {
		t.Errorf("Check = %v, %v", r.Damaged, err)
	}
}
