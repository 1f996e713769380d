package rows

import "github.com/distributed-median-tracker/dmt/window"

// FleetWatcher receives every change to the fleet rows of one tier, before the transaction commits. Packing
// only moves rows, and is not reported.
type FleetWatcher interface {
	// InvalidateRow receives a row that is added, changed or deleted.
	InvalidateRow(txID int, metric uint32, start int64)
	// InvalidateBefore receives a time before which rows of any metric are deleted.
	InvalidateBefore(txID int, before int64)
}

// WatchFleet sets the writer's only watcher.
func (w *Writer) WatchFleet(width window.Width, watcher FleetWatcher) {
	w.watchedWidth, w.watcher = width, watcher
}

func (w *Writer) reportFleetRow(width window.Width, metric uint32, start int64) {
	if width == w.watchedWidth {
		w.watcher.InvalidateRow(w.Tx.ID(), metric, start)
	}
}

func (w *Writer) reportFleetRowsBefore(width window.Width, before int64) {
	if width == w.watchedWidth {
		w.watcher.InvalidateBefore(w.Tx.ID(), before)
	}
}
