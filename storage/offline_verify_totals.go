package storage

import (
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// totalCheck compares a total's rows in one tier with the rows of its source metrics, without
// buffering them. Each source row adds its count times a random weight for its bucket and node, and
// each row of the total subtracts the same product. The sum is 0 if all counts agree, and almost
// never otherwise. The sketches' checksums cover their bins.
type totalCheck struct {
	unbuiltSpan        window.Span
	lowResolutionSpans []rows.LowResolutionSpan // spans in which a source metric has lost its finer fleet rows
}

var checkSeed = maphash.MakeSeed()

// prepareTotalChecks prepares the checks of all totals, except for their low-resolution spans.
func (v *verifier) prepareTotalChecks() {
	v.totalChecks = make([]totalCheck, len(v.catalogue.totals))
	for i, t := range v.catalogue.totals {
		v.totalChecks[i].unbuiltSpan = v.totalSets[t.totalSet.number].Unbuilt
	}
	v.labelNamesOfSet = lists.Map(v.catalogue.totalSets, (*totalSet).labelNames)
}

// addLowResolutionToTotals adds the low-resolution spans of a metric to the unions of its totals.
func (v *verifier) addLowResolutionToTotals(unions []lowResolutionUnion, row *rows.MetricRow) error {
	if len(row.LowResolutionSpans) == 0 || len(unions) == 0 {
		return nil
	}

	totals, err := v.totalsOfMetric(row.Name)
	for _, t := range totals {
		for _, h := range row.LowResolutionSpans {
			unions[t.number-rows.FirstTotal].add(h)
		}
	}
	return err
}

// addToTotalChecks adds a row of the current tier to the check of each total that it belongs to.
// k.Node is fleetRowNodeNumber for a fleet row.
func (v *verifier) addToTotalChecks(k rows.Key, m *checkedMetric, count uint64) {
	// Skip a metric that is in no total. Also skip a bucket whose rollup is unfinished, because
	// totals are rolled up after their metrics.
	b := window.Span{From: k.Start, To: k.Start + int64(v.width)}
	if len(m.totals) == 0 || v.tier > 0 && b.To > v.state.rolledUpUntil[v.tier] {
		return
	}

	weight := count * (maphash.Comparable(checkSeed, rows.Key{Start: k.Start, Node: k.Node}) | 1)
	if k.Metric >= rows.FirstTotal {
		weight = -weight
	}

	for _, t := range m.totals {
		c := &v.totalChecks[t.number-rows.FirstTotal]
		if (k.Node == fleetRowNodeNumber || t.totalSet.hasNodeRows) && !c.unbuiltSpan.Overlaps(b) && finestTierAfterDeletes(c.lowResolutionSpans, k.Start) <= v.tier {
			v.totalChecksums[t.number-rows.FirstTotal] += weight
		}
	}
}

// finishTotalChecks reports a total that differs from its source metrics in the current tier.
func (v *verifier) finishTotalChecks() error {
	for i, sum := range v.totalChecksums {
		if sum != 0 {
			return newDamagedError(rows.TableTotals, fmt.Sprintf("%s, buckets of %v", v.catalogue.totals[i].name, v.width), errors.New("the total's rows are not the merge of its metrics' rows"))
		}
	}
	return nil
}
