package storage

import (
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// totalCheck compares a total's rows in one tier with the rows of its source metrics, without
// buffering them. Each source row adds its count times a random weight for its bucket and node, and
// each row of the total subtracts the same product. The sum is 0 if all counts agree, and almost
// never otherwise. The sketches' checksums cover their bins.
type totalCheck struct {
	unbuilt     window.Span
	coarsened   []rows.Coarsened // union of the source metrics' coarsened spans
	weightedSum uint64
}

var weightSeed = maphash.MakeSeed()

// beginTotals prepares the checks of all totals.
func (v *verifier) beginTotals() {
	v.totals = make([]totalCheck, len(v.catalogue.totals))
	for i, t := range v.catalogue.totals {
		v.totals[i].unbuilt = v.groupings[t.grouping.number].Unbuilt
		for _, m := range t.sourceMetrics {
			if m.coarsened {
				v.totals[i].coarsened = unionCoarsened(v.totals[i].coarsened, v.coarsened[m.number])
			}
		}
	}
}

// addToTotalChecks adds a row of the current tier to the check of each total that it belongs to.
// k.Node is allNodes for a fleet row.
func (v *verifier) addToTotalChecks(k rows.Key, count uint64) {
	m, b := v.catalogue.byNumber(k.Metric), window.Span{From: k.Start, To: k.Start + int64(v.width)}
	if m.total == nil && len(m.totals) == 0 || v.tier > 0 && b.To > v.state.rolledUp[v.tier] { // totals are rolled up last
		return
	}
	k.Metric = 0
	weight, totals := count*(maphash.Comparable(weightSeed, k)|1), m.totals
	if m.total != nil {
		weight, totals = -weight, []*total{m.total}
	}
	for _, t := range totals {
		c := &v.totals[t.number-rows.FirstTotal]
		if (k.Node == allNodes || t.grouping.byNode) && !c.unbuilt.Overlaps(b) && coarsenedTo(c.coarsened, k.Start) <= v.tier {
			c.weightedSum += weight
		}
	}
}

// endTotals reports a total that differs from its source metrics in the current tier.
func (v *verifier) endTotals() error {
	for i := range v.totals {
		if v.totals[i].weightedSum != 0 {
			return newDamagedError(rows.TableTotals, fmt.Sprintf("%s, buckets of %v", v.catalogue.totals[i].name, v.width), errors.New("the total's rows are not the merge of its metrics' rows"))
		}
	}
	return nil
}
