// Package usage describes the cost of each metric name in a state file, and forecasts the growth of the
// file. It uses no clock or disk. DESIGN.md has the method.
package usage

// Options selects the names of a Report. The zero value selects none.
type Options struct {
	IsSelected func(name string) bool
	MaxNames   int
	Order      Order // see Choose

	// Limits holds the cardinality limits, by which the default order weighs a name. 0 means no limit.
	Limits Counts
	// LeaderStreams holds the live streams by name, as far as the leader has told them.
	LeaderStreams map[string]uint64
	// CountsOnly leaves out all figures but the Counts, and so reads next to nothing of the file.
	CountsOnly bool
}

// Report is the usage of one state file.
type Report struct {
	Names     []Name
	NameCount int // number of selected names, including those beyond MaxNames

	// The remaining fields describe the whole file, whichever names were selected.

	Largest        Name      // the name with the most bytes; it has only Name and Bytes
	Forecast       *Forecast // nil if the data is too young; see MinHistory
	UnnamedStreams int       // live streams that count for no name
}

// Counts holds the items that the cardinality limits count, as in their alarm.
type Counts struct {
	LiveLabelSets, LiveSeries int
	OwnNodes                  int // a live node counts for the name of its first series
	Streams                   int // live streams; those of OTLP only if their name is known
}

// Name is the cost of one metric name.
type Name struct {
	Name string

	// Bytes estimates the space in the file, including totals, quarantined values and checkpoints.
	Bytes int64
	// GrowthBytes is the expected change of Bytes in the next 24 hours. It is 0 without a Forecast.
	GrowthBytes int64

	Counts
	PastLabelSets int // all others that the name ever had; an estimate if there are many

	TopLabel       string // the label with the most values; empty if there are no labels
	TopLabelValues int
}
