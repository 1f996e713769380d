package storage

// SeriesReport says that a series was live at some time without new values, or that it
// has ended. Reports may arrive repeatedly and in any order.
type SeriesReport struct {
	Metric, Node string
	// At is the start of the base bucket that the report falls into, in Unix seconds.
	At int64
	// Ended means that the sender has declared the end of the series.
	Ended bool
}

// NeededReports returns the reports that are worth a place in the log. It may reuse list.
func (db *DB) NeededReports(list []SeriesReport) []SeriesReport { return list }

// applyReports records reports. DB.mu is held.
func (db *DB) applyReports([]SeriesReport) {}
