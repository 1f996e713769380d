package sketch

import (
	"math"
	"sort"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv/dataset"
)

// TestRealData estimates every reference median of the data sets. Each interval must contain the
// true median. If the two middle values have the same sign, each estimate must be within 0.55 %,
// and the mean error of a file within 0.14 %.
func TestRealData(t *testing.T) {
	testenv.Long(t)
	dataset.Each(t, checkDataSet)
}

// observation is one row of a data set.
type observation struct {
	second int64
	node   string
	value  Number
}

func checkDataSet(t *testing.T, set *dataset.Set) {
	all := observationsOf(set)
	byNode := map[string][]observation{}
	for _, o := range all {
		byNode[o.node] = append(byNode[o.node], o)
	}
	sum, worst, rows := 0.0, 0.0, 0
	for _, row := range set.Summaries {
		source := all
		if row.Node != dataset.AllNodes {
			source = byNode[row.Node]
		}
		var r Recorder
		addTo(t, &r, valuesInSpan(source, row.From, row.To)...)
		s := r.Drain()
		s.Coarsen(DefaultPrecision)
		rows++
		e := checkRow(t, s, row)
		sum += e
		worst = math.Max(worst, e)
	}
	mean := sum / float64(rows)
	if mean > 0.0014 || worst > 0.0055 {
		t.Errorf("mean error %.4f %%, worst %.4f %%; want at most 0.14 and 0.55", 100*mean, 100*worst)
	}
	t.Logf("%d rows, mean error %.4f %%, worst %.4f %%", rows, 100*mean, 100*worst)
}

// checkRow compares a sketch with the exact summary of its values. It returns the relative error of
// the median, or zero if the two middle values differ in sign.
func checkRow(t *testing.T, s *Sketch, row dataset.Summary) float64 {
	t.Helper()
	if s.Count() != row.Count || s.Min() != finiteNumber(row.Min) || s.Max() != finiteNumber(row.Max) {
		t.Fatalf("%+v: count, min, max = %d, %v, %v", row, s.Count(), s.Min(), s.Max())
	}
	below, above := finiteNumber(row.Lower), finiteNumber(row.Upper)
	middle, _ := interpolateExact(below, above, 0.5)
	e := s.Median()
	if middle.less(e.Lower) || e.Upper.less(middle) {
		t.Fatalf("%+v: Median() = %+v, want it to contain %v", row, e, middle)
	}
	if below.sign()*above.sign() <= 0 {
		return 0
	}
	relative := math.Abs(e.Float64()/middle.Float64() - 1)
	if relative > e.MaxRelativeError && relative > 0x1p-50 {
		t.Fatalf("%+v: Median() = %+v is off by %v", row, e, relative)
	}
	return relative
}

func valuesInSpan(sorted []observation, from, to int64) []Number {
	first := sort.Search(len(sorted), func(i int) bool { return sorted[i].second >= from })
	ns := make([]Number, sort.Search(len(sorted)-first, func(i int) bool { return sorted[first+i].second >= to }))
	for i := range ns {
		ns[i] = sorted[first+i].value
	}
	return ns
}

func observationsOf(set *dataset.Set) []observation {
	all := make([]observation, len(set.Rows))
	for i, row := range set.Rows {
		all[i] = observation{row.Unix, row.Node, finiteNumber(row.Value)}
	}
	return all
}
