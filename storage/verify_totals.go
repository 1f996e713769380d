package storage

import (
	"errors"
	"fmt"
	"hash/maphash"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// totalCheck compares the rows of a total in one tier with those of its members, without
// holding any. Each row adds its count times a random weight of its bucket and node, and
// the total's own rows subtract theirs. So the sum is 0 if all counts agree, and almost
// never otherwise. The checksums of the sketches cover their bins.
type totalCheck struct {
	unbuilt   window.Span
	coarsened []rows.Coarsened // of its members
	balance   uint64
}

var weightSeed = maphash.MakeSeed()

// beginTotals prepares the checks of all totals.
func (v *verifier) beginTotals() {
	v.totals = make([]totalCheck, len(v.catalogue.totals))
	for i, t := range v.catalogue.totals {
		v.totals[i].unbuilt = v.groupings[t.grouping.number].Unbuilt
		for _, m := range t.members {
			if m.coarsened {
				v.totals[i].coarsened = unionCoarsened(v.totals[i].coarsened, v.coarsened[m.number])
			}
		}
	}
}

// addToTotalChecks enters a row of the tier at hand into the checks that it concerns. The node of a
// fleet row is allNodes.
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
			c.balance += weight
		}
	}
}

// endTotals reports a total that differs from its members in the tier at hand.
func (v *verifier) endTotals() error {
	for i := range v.totals {
		if v.totals[i].balance != 0 {
			return newDamagedError(rows.TableTotals, fmt.Sprintf("%s, buckets of %v", v.catalogue.totals[i].name, v.width), errors.New("its rows are not the merge of its metrics' rows"))
		}
	}
	return nil
}
