package load

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/client"
)

// A rejection whose response was lost shows only as doubt, and --judge-new-rows must report it once.
func TestSettlePart_DoubtIsNewUntilItIsRecorded(t *testing.T) {
	record := loadRecord{isTracked: true}
	for _, want := range []uint64{10, 0} {
		var tally valueTally
		record, tally = settlePart(record, client.LoadStats{InDoubt: 10}, 0)
		if tally.inDoubt != 10 || tally.newlyInDoubt != want {
			t.Errorf("settlePart = %+v, want 10 values in doubt, %d of them newly", tally, want)
		}
	}
}

func TestLoadRecord_SumIsExactOnlyIfBothAre(t *testing.T) {
	f := func(a, b, want loadRecord) {
		t.Helper()
		if got := a.plus(b); got != want {
			t.Errorf("%+v plus %+v = %+v, want %+v", a, b, got, want)
		}
	}
	clean, unknown := loadRecord{isTracked: true}, loadRecord{}
	some := loadRecord{isTracked: true, hasRejections: true}
	three := loadRecord{isTracked: true, hasRejections: true, rejectedValues: 3}

	f(clean, three, three)
	f(some, three, some)
	f(unknown, three, loadRecord{hasRejections: true})
	f(unknown, clean, unknown)
}
