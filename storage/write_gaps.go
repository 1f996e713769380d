package storage

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// The first point of a stream after a gap holds the values of the whole gap. They are stored like
// any other delta. In addition, a gap row keeps a copy of the delta, from which PromQL corrects its
// rates. See "Gaps" in DESIGN.md.

// gapExpiryRowsPerFlush is how many gap rows a flush checks for expiry. A larger value frees their
// space sooner and makes flushes longer.
const gapExpiryRowsPerFlush = 256

// gapWriter maintains the table of gap rows.
type gapWriter struct {
	nextExpiryKey []byte // gap row at which the search for expired rows continues
}

// write applies the head's gaps, deletes and quarantines to the gap rows in log order, and
// removes some expired rows.
func (w *gapWriter) write(tx *rowTx, h *head) error {
	written := 0
	if tx.newState.gapRowCount = tx.fileState.gapRowCount; tx.newState.gapRowCount == 0 && len(h.gaps) == 0 {
		return nil
	}
	for _, segment := range h.segmentsBeforeRemovals {
		w.putGaps(tx, h.gaps[written:segment.gapCount])
		written = segment.gapCount

		nodes := tx.view.selectNodes(segment.run.nodes)
		for i := range segment.removals {
			if err := w.removeGaps(tx, &segment.removals[i], nodes); err != nil {
				return err
			}
		}
	}
	w.putGaps(tx, h.gaps[written:])
	if err := w.removeExpiredGaps(tx); err != nil {
		return err
	}
	if tx.newState.gapRowCount == 0 && tx.writer.Err == nil {
		return tx.writer.Tx.DeleteBucket([]byte(rows.TableGaps))
	}
	return tx.writer.Err
}

func (w *gapWriter) putGaps(tx *rowTx, gaps []rows.Gap) {
	// bbolt takes quadratic time to insert many keys in random order.
	gaps = slices.SortedFunc(slices.Values(gaps), func(a, b rows.Gap) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Span.To, b.Span.To), cmp.Compare(a.Serial, b.Serial))
	})
	for i, g := range gaps {
		tx.yielder.maybeYield(i, deltasPerYield)
		tx.writer.Put(rows.TableGaps, g.Key(), g.Append(nil))
	}
	tx.newState.gapRowCount += uint64(len(gaps))
}

func (w *gapWriter) deleteGaps(tx *rowTx, gaps []rows.Gap) {
	for _, g := range slices.Backward(gaps) {
		tx.writer.Delete(rows.TableGaps, g.Key())
	}
	tx.newState.gapRowCount -= uint64(len(gaps))
}

// removeGaps deletes or moves the gap rows whose values r deletes or moves.
func (w *gapWriter) removeGaps(tx *rowTx, r *removal, nodes *nodeSelection) error {
	var removed, moved []rows.Gap
	err := scanGapsOfMetric(tx.writer.Tx, &tx.newState, r.metric, r.span, func(g rows.Gap) {
		if !nodes.has(g.Node) {
			return
		}
		removed = append(removed, g)
		if r.isQuarantineOrRelease {
			g.Metric, g.Sketch = r.destinationMetric, bytes.Clone(g.Sketch)
			moved = append(moved, g)
		}
	})
	w.deleteGaps(tx, removed)
	w.putGaps(tx, moved)
	return err
}

// removeExpiredGaps continues an endless pass over the gap rows. Results do not depend on its
// progress, because readers skip expired rows.
func (w *gapWriter) removeExpiredGaps(tx *rowTx) error {
	var expired []rows.Gap
	var next []byte
	checked := 0
	err := scanGaps(tx.writer.Tx, &tx.newState, w.nextExpiryKey, func(g rows.Gap) bool {
		if checked++; checked > gapExpiryRowsPerFlush {
			next = g.Key()
		} else if tx.newState.hasGapExpired(g.Span, tx.tiers) {
			expired = append(expired, g)
		}
		return next == nil
	})
	w.deleteGaps(tx, expired)
	w.nextExpiryKey = next
	return err
}
