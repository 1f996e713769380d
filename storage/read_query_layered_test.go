package storage

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// mixedSketch returns the values as reported by the sender "fine", "coarse", "classic" or "other".
// The last two have different bucket layouts.
func mixedSketch(t *testing.T, sender string, values []float64) *sketch.Sketch {
	t.Helper()
	s, sum := sketch.New(testPrecision), 0.0
	exponential := sketch.Exponential{Scale: 1, Sum: &sum}
	explicit := sketch.Explicit{Edges: []float64{0.5, 1, 2.5, 5}, Counts: make([]uint64, 5), Sum: &sum}
	if sender == "other" {
		explicit.Edges = []float64{0.3, 1, 3, 4}
	}
	var err error
	for _, v := range values {
		sum, err = sum+v, cmp.Or(err, s.Add(v))
		exponential.Positive = append(exponential.Positive, sketch.ExponentialBin{Index: int32(math.Ceil(2*math.Log2(v))) - 1, Count: 1})
		explicit.Counts[sort.SearchFloat64s(explicit.Edges, v)]++
	}
	switch sender {
	case "coarse":
		s, err = exponential.Sketch(testPrecision)
	case "classic", "other":
		s, err = explicit.Sketch(testPrecision)
	}
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// Layered sketches pass through head, flush, rollups, restart, backup, quarantine and delete like
// other sketches. The rows do not depend on flush timing, and the certified intervals hold.
func TestLayered_MixedSenders(t *testing.T) {
	t.Parallel()
	const buckets, everySeconds = 40, 130
	random := rand.New(rand.NewPCG(1, 2))
	eager, lazy, without := newDB(t), newDB(t), newDB(t) // the last DB never receives "classic"
	var all []float64
	index, clockMs := uint64(1), int64(0)
	for i := range int64(buckets) {
		var deltas []Delta
		for _, node := range []string{"fine", "coarse", "other", "classic"} {
			values := make([]float64, 1+random.IntN(30))
			for k := range values {
				values[k] = math.Exp(random.NormFloat64())
			}
			all = append(all, values...)
			s := mixedSketch(t, node, values)
			encoded, _ := s.MarshalBinary()
			deltas = append(deltas, Delta{Metric: "m", Node: node, Start: i * everySeconds, Sketch: encoded, Count: s.Count()})
		}
		index, clockMs = index+1, i*everySeconds*1000
		mustApply(t, eager, batches(index, clockMs, batch(1, index-1, 0, deltas...)))
		mustApply(t, lazy, batches(index, clockMs, batch(1, index-1, 0, deltas...)))
		mustApply(t, without, batches(index, clockMs, batch(1, index-1, 0, deltas[:3]...)))
		if i%7 == 0 {
			mustFlush(t, eager)
		}
	}
	slices.Sort(all)
	index, clockMs = index+1, 2*int64(window.Day)*1000
	for _, db := range []*DB{eager, lazy, without} {
		mustApply(t, db, batches(index, clockMs))
	}
	mustFlush(t, eager)
	if eager.Stats().RowsRolledUp == 0 {
		t.Fatal("nothing was rolled up")
	}
	backup := streamTo(t, eager)
	if err := eager.Close(); err != nil {
		t.Fatal(err)
	}
	eager = mustOpen(t, eager.path, manualFlush(t))
	if report, err := eager.Check(ctx, func(uint64) {}); err != nil || len(report.Damaged) > 0 {
		t.Errorf("Check = %+v, %v", report, err)
	}
	if _, err := VerifyFile(backup); err != nil {
		t.Errorf("VerifyFile of the backup: %v", err)
	}
	rows := contentOf(t, lazy)
	for name, db := range map[string]*DB{"unflushed": lazy, "reopened": eager, "restored": mustOpen(t, backup, manualFlush(t))} {
		if !slices.Equal(contentOf(t, db), rows) || hashOf(t, db) != hashOf(t, lazy) {
			t.Errorf("%s: the rows differ from those of the member that never flushed", name)
		}
		sameSketches(t, db, checkedQuery(t, window.Query{Metric: "m"}))
		checkMixedResult(t, name, db, all)
	}

	ever := window.Span{From: 0, To: int64(window.Day)}
	mustDelete(t, eager, quarantine(index+1, clockMs, false, "m", ever, "classic"))
	if _, others := splitQuarantined(t, eager); !slices.Equal(others, contentOf(t, without)) {
		t.Error("quarantine: the other rows differ from those of a store without the node")
	}
	mustDelete(t, eager, quarantine(index+2, clockMs, true, "m", ever, "classic"))
	checkMixedResult(t, "released", eager, all)
	mustDelete(t, eager, deletion(index+3, clockMs, "m", ever, "classic"))
	if !slices.Equal(contentOf(t, eager), contentOf(t, without)) {
		t.Error("delete: the rows differ from those of a store without the node")
	}
}

// checkMixedResult compares the result for "m" with its sorted values.
func checkMixedResult(t *testing.T, name string, db *DB, sorted []float64) {
	t.Helper()
	one := sketch.Int(1).Real()
	r := mustQuery(t, db, window.Query{
		Metric: "m", Quantiles: []float64{0, 0.01, 0.5, 0.9, 1}, Method: window.NearestRank, Counts: []window.Range{window.AtMost(one)},
	}).Results[0]
	for _, e := range r.Estimates {
		if want := sorted[max(0, int(math.Ceil(e.Q*float64(len(sorted))))-1)]; want < e.Lower.Float64() || want > e.Upper.Float64() {
			t.Errorf("%s: quantile %v = %+v, want %v inside", name, e.Q, e.Estimate, want)
		}
	}
	if want := uint64(sort.SearchFloat64s(sorted, 1)); !r.Counts[0].Exact() || r.Counts[0].Value != want {
		t.Errorf("%s: at most 1 = %+v, want exactly %d", name, r.Counts[0].Ranks, want)
	}
	if len(r.Resolutions) != 3 || r.Extremes == nil || !r.Extremes.Max.OpenAbove {
		t.Errorf("%s: resolutions %+v and extremes %+v, want three and an open maximum", name, r.Resolutions, r.Extremes)
	}
}
