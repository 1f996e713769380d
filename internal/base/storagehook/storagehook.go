// Package storagehook gives the server access to functions of package storage that are not part of its
// API. Package storage sets the variables when it is initialised.
package storagehook

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// SetHeadGrowth makes the head of db, a *storage.DB, larger than its Options.HeadLimit by the given size. The sizes
// at which writes are rejected and at which Apply blocks rise by the same number of bytes.
var SetHeadGrowth func(db any, bytes int64)

// PastOf returns the Past of db, a *storage.DB.
var PastOf func(db any) Past

// Past answers the questions of "dmt import" from the applied state. It is safe for concurrent use.
type Past interface {
	// Seams returns the seam of each series. It waits for the deletes and quarantines of their names.
	Seams(ctx context.Context, series []Series) ([]Seam, error)

	// Runs returns the runs of each series in time order. Between them, the series has no values.
	Runs(ctx context.Context, series []Series) ([][]Run, error)

	// EachSeries visits the series of a name that have values in a span, or are live in it between two
	// values. It also passes the time of the first value. onNode selects nodes, unless it is nil.
	EachSeries(ctx context.Context, name string, span window.Span, onNode func(string) bool, visit func(s Series, first int64)) error

	// Archiving reports whether past label sets can leave memory, and whether too many are waiting for that.
	Archiving() (isPossible, isBehind bool)
}

// Series is one metric on one node.
type Series struct {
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
	// Deleted is the series' share of the history of deletes.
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
}
