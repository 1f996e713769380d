// Package usage describes the cost of each metric name in a state file, and forecasts the growth of the
// file. It uses no clock or disk. DESIGN.md has the method.
package usage

// Report is the usage of one state file.
type Report struct {
	Names     []Name // sorted by bytes, largest first
	NameCount int    // number of selected names, including those beyond the limit

	// The remaining fields describe the whole file, whichever names were selected.

	Forecast       *Forecast // nil if the data is too young; see MinHistory
	UnnamedStreams int       // live streams that count for no name
}

// Name is the cost of one metric name.
type Name struct {
	Name string

	// Bytes estimates the space in the file, including totals, quarantined values and checkpoints.
	Bytes int64
	// GrowthBytes is the expected change of Bytes in the next 24 hours. It is 0 without a Forecast.
	GrowthBytes int64

	LiveLabelSets, LiveSeries int
	PastLabelSets             int // all others that the name ever had; an estimate if there are many
	Streams                   int // live streams; those of OTLP only if this member has learned their name as the leader

	TopLabel       string // the label with the most values; empty if there are no labels
	TopLabelValues int
}
