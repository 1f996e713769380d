package storage

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func newSelectorDB(t *testing.T) *DB {
	db := newDB(t)
	mustApply(t, db, &Entry{Index: 2, Term: 1, Kind: KindFormat, Format: ClusterFormat7})
	return db
}

// Whatever rules have ended or were found redundant, the last quarantine or release that selects a series
// decides about all its values. Members that flush at different times agree.
func TestQuarantine_LastSelectorWins(t *testing.T) {
	t.Parallel()
	metrics := []string{"m", `m{__res_job="j"}`, `m{__res_job="j",r="1"}`, `m{r="1",s="a"}`, `n{r="1"}`}
	for i := range 8 { // enough for totals
		metrics = append(metrics, fmt.Sprintf(`m{r="%d"}`, i))
	}
	selectors := []string{
		"m", "m{*}", `m{r="1"}`, `m{r="1",*}`, `m{r="",*}`, `m{r!="1"}`, `m{r=~"[12]"}`, `m{r=~"[12]",s!="a"}`,
		`m{job="j",*}`, `m{job!="j"}`, `m{__res_job="j"}`,
	}
	nodes := []string{"a", "b"}
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 0))
		db, unflushed := newSelectorDB(t), newSelectorDB(t)
		db.maintenanceRowsPerTx = 3
		counts, hidden := make(map[[2]string]uint64), make(map[[2]string]bool)
		for index := uint64(3); index < 50; index++ {
			series := [2]string{metrics[rng.IntN(len(metrics))], nodes[rng.IntN(2)]}
			e := batches(index, 800_000, batch(1, index-1, 0, newDelta(series[0], series[1], 10*rng.Int64N(20), 1)))
			text := selectors[rng.IntN(len(selectors))]
			if rng.IntN(3) == 0 {
				e = quarantine(index, 800_000, rng.IntN(2) == 0, text, allTime, series[1])
				for _, m := range metrics {
					if parseSelector(window.Metric(text)).Match(window.Metric(m)) {
						hidden[[2]string{m, series[1]}] = !e.Quarantine.Release
					}
				}
			} else {
				counts[series]++
			}
			mustApply(t, unflushed, e)
			mustApply(t, db, e)
			if rng.IntN(8) == 0 {
				mustFlush(t, db)
			}
		}
		var want uint64
		for series, n := range counts {
			if !hidden[series] && window.Metric(series[0]).Name() == "m" {
				want += n
			}
		}
		if a, err := db.Query(ctx, window.Query{Metric: "m{*}", Span: allTime, Quantiles: []float64{0.5}}); a.Count() != want {
			t.Errorf("seed %d: Query = %d values, %v, want %d", seed, a.Count(), err, want)
		}
		aside, others := splitQuarantined(t, db)
		if a, o := splitQuarantined(t, unflushed); !slices.Equal(a, aside) || !slices.Equal(o, others) {
			t.Errorf("seed %d: the rows depend on the time of flushes", seed)
		}
		if _, err := VerifyFile(streamTo(t, db)); err != nil {
			t.Errorf("seed %d: VerifyFile: %v", seed, err)
		}
	}
}

func TestQuarantine_ReleaseEndsNarrowerSelectors(t *testing.T) {
	t.Parallel()
	db, index := newSelectorDB(t), uint64(2)
	apply := func(release bool, selector string, wantActive int) {
		t.Helper()
		index++
		mustApply(t, db, quarantine(index, 1000, release, selector, allTime, "a"))
		if got := db.Stats().Quarantines; got != wantActive {
			t.Errorf("after %s (release: %v), %d rules are active, want %d", selector, release, got, wantActive)
		}
	}
	apply(false, `m{r="1",*}`, 1)
	apply(false, `m{r="1",s="a"}`, 1)
	apply(true, `m{r!="1"}`, 1)
	apply(false, `m{r=~"[12]"}`, 1)
	apply(true, `m{r=~"[12]",s="a"}`, 2)
	apply(false, "m", 3)
	apply(true, "m{*}", 0)
}

// In a rule, job may be an ordinary label or a resource label. The stored metrics decide, also the quarantined ones.
func TestQuarantine_EndsRulesByTheStoredLabels(t *testing.T) {
	t.Parallel()
	f := func(wantActive int, entries ...*Entry) {
		t.Helper()
		db := newStepsDB(t, 0)
		for _, e := range entries {
			db.apply(e)
		}
		if got := db.Stats().Quarantines; got != wantActive {
			t.Errorf("%d rules are active, want %d", got, wantActive)
		}
	}
	write := func(metric string) *Entry {
		return marked(0, 0, Marked{Deltas: []Delta{newDelta(metric, "a", epoch.Unix(), 1)}})
	}
	hide := func(selector string) *Entry { return quarantine(0, 0, false, selector, allTime, "a") }
	release := func(selector string) *Entry { return quarantine(0, 0, true, selector, allTime, "a") }
	const ordinary, resource = `m{job="x"}`, `m{__res_job="x"}`

	f(0, hide(ordinary), write(resource), release("m"))
	f(0, hide(ordinary), write(resource), deletion(0, 0, "m", allTime))
	f(1, hide(ordinary), write(resource), write(ordinary), deletion(0, 0, "m", allTime))
	f(1, hide("m"), release(ordinary), write(ordinary), deletion(0, 0, "other", allTime))
}

func TestApply_RejectsABareRemovalBelowFormat11(t *testing.T) {
	t.Parallel()
	e := deletion(3, 0, "m", allTime)
	e.InSteps, e.IsBare = true, true
	if _, err := newStepsDB(t, 0).Apply(e); err == nil {
		t.Error("Apply succeeds, want an error about the cluster format")
	}
}
