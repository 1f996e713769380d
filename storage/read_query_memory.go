package storage

// These sizes estimate the memory of a read for package querymem. They include the spare capacity of growing slices.

// The parts of a plan.
const (
	selectedSpanBytes  = 64  // a span that hours and exceptions leave
	slidingWindowBytes = 300 // a window with its subwindows, or with a pass of its own
	listedWindowBytes  = 250 // a window of a WindowsQuery, with its stored form and its place in an evaluate.Table
	runBytes           = 56  // a run of a cover
	groupBytes         = 400
	groupLabelBytes    = 40 // a label of a group, without its text
	nodeNumberBytes    = 4
	nodeRangeBytes     = 150
)

// The state of a scan.
const (
	scanBytes        = 64 << 10 // a view with its cursors and accumulators
	labelSetBytes    = 1 << 10
	readNodeBytes    = 40  // a node whose rows are read, with its ID
	absentNodeBytes  = 100 // a node that may be missing, with its liveness
	silentNodeBytes  = 300 // a node that a gateway is told of, with its message
	endedGapBytes    = 300 // a gap row with its live spans, while the outages of its metric are found
	gapBytes         = 300 // a gap row with its key, but without its sketch
	bufferedRowBytes = 200 // a stored row that an export has not merged yet
	exportedRowBytes = 1000
)

// The entries of listings.
const (
	listedStringBytes = 130 // a name, value or series, without its text
	listedRecordBytes = 200 // a MetricInfo or NodeInfo, without its text
	nodeIDBytes       = 16
	liveSpanBytes     = 32

	// pastMetricBytes is the part of Options.ArchiveMemoryBytes for each past label set in a list of metrics.
	pastMetricBytes = 1000
)
