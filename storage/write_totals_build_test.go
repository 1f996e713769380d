package storage

import (
	"fmt"
	"testing"
)

func TestTotalsBuilder_BoundsTheRowsOfATransaction(t *testing.T) {
	const metrics, buckets, rowsPerTx = minMetricsForLabelIndex, 400, 100
	db := newFleetDB(t, manualFlush(t), latestClusterFormat, 0)
	var deltas []Delta
	for i := range metrics * buckets {
		start := int64(i/metrics) * 10
		if start == 0 { // the builder lengthens its steps in the empty time before this bucket
			start = 1_000_000
		}
		deltas = append(deltas, newDelta(fmt.Sprintf(`m{a="%d"}`, i%metrics), "a", start, 1))
	}
	db.add(deltas...)
	mustFlush(t, db.DB)

	total := 0
	for b := db.flusher.newTotalsBuilder(rowsPerTx); b != nil; b = db.flusher.newTotalsBuilder(rowsPerTx) {
		if err := b.run(db.file); err != nil {
			t.Fatal(err)
		}
		total += b.rowsRead

		// The last step may begin just below the limit, and gets more rows for each source.
		if most := 2*rowsPerTx + 16*metrics; b.rowsRead > most {
			t.Errorf("a transaction has read %d rows, want at most %d", b.rowsRead, most)
		}
	}
	if total < len(deltas) {
		t.Errorf("the builder has read %d rows, want at least %d", total, len(deltas))
	}
}
