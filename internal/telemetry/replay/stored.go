package replay

import (
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// These types describe the stored times of a series, which storage reports and an import must leave alone.

// SeriesID identifies one metric on one node.
type SeriesID struct {
	Metric window.Metric
	Node   string
}

// Seam describes where the stored data of a series begins.
type Seam struct {
	// At is the first base bucket with a value, also a quarantined one, or in a live span. It is
	// window.MaxTime for an unknown series.
	At int64
	// HasValues is true if that bucket has values.
	HasValues bool
	// Stored holds the live spans, and the time of any values before and after them.
	Stored spanset.Set
	// Deleted is the series' share of the history of deletes. Several series may have the same slice.
	Deleted spanset.Set
}

// Run is a time in which a series has data.
type Run struct {
	window.Span
	// FirstValues is the number of values in the run's first rows, including quarantined ones.
	// It is 0 if the series begins here with a baseline.
	FirstValues uint64
	// FirstRows is the stored time that these rows cover from the start of the run. A wide row may reach later runs.
	FirstRows spanset.Set
	// CoarseTo is the end of the wide bucket for which the last values may stand, or 0.
	CoarseTo int64
	// CoarseIsRecorded is true if the cluster still has a record that some series of the name got that bucket.
	CoarseIsRecorded bool
	// LastValues and LastRows are like FirstValues and FirstRows, for the last row. They are set with CoarseTo.
	LastValues uint64
	LastRows   spanset.Set
	// MayContinue is true if a sender may still bring the values after the run. Storage sets it if the run ends
	// with raw values, which no import writes, and whose sender has no checkpoint.
	MayContinue bool
}
