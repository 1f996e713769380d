// Package federation describes one cluster's part of a query that spans several clusters. Storage
// computes such a part, and a gateway merges the parts.
package federation

import (
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// Options describe the part to compute.
type Options struct {
	// Grid is the finest resolution to read, as if the cluster's own retention were as short. Unless it is zero, it
	// must have passed Check.
	Grid Grid

	Precision    int  // of the sketches, if it is lower than the cluster's
	CountsOnly   bool // partials get no sketches
	PresenceOnly bool // as in evaluate.Form; it needs CountsOnly
	// Numbers omits the node counts of listed windows, which is faster. InnerWindows and OmitOutages then act
	// as in evaluate.Numbers.
	Numbers, InnerWindows, OmitOutages bool
	Gaps                               bool // see storage.WindowsQuery.OnGap
	// ByMetric makes each metric a group, without a limit on their number. The only label of a group then
	// has the text of the metric as its value.
	ByMetric bool
	// OnlyExpiry gives one part, whose head has only ExpiredBefore and Widening.
	OnlyExpiry bool

	// AllTime, unless empty, replaces the span of the cluster's own values in a query of all time.
	AllTime window.Span
	// Suspects are nodes that some cluster has reported as silent. The part then has only their Absence.
	Suspects []string
}

// MaxSuspectBytes limits the names of Options.Suspects, so that they fit into a request.
const MaxSuspectBytes = 2 << 20

// Part is one piece of a cluster's response. The first has Head, and the last has End.
type Part struct {
	Head *Head
	// Partials are sorted by evaluate.ComparePartials, across all pieces. Gaps are in no order.
	Partials, Gaps []evaluate.Partial
	End            *End
}

// Head describes the windows that a cluster has chosen. Partials of two clusters may be merged only if
// their grids agree in all examined time, and their Values are equal.
type Head struct {
	Unknown error // wraps window.ErrUnknownMetric if the cluster has no such metric
	Index   uint64
	Grid    Grid // of the rows that were read; both lists of cutoffs are equal

	Span       window.Span // the query's span, widened to retained buckets
	ResultSpan window.Span // as Answer.Span
	Examined   window.Span // all time whose grid has shaped a window
	Values     window.Span // from the first to the last value, in a query of all time
	Windows    []Window    // one for each listed window

	Units           []GroupUnits
	Quarantines     int
	Zone            string // as in window.Answer
	UTCUntil        int64
	ExpiredBefore   int64
	WidenedCalendar bool
	Widening        []string // the warning of a widened window, if any
	RowsMerged      int      // adds to End.RowsMerged; a query by node knows the number in advance
}

// Window is storage.StoredWindow.
type Window struct {
	Outer, Inner window.Span
	Expired      bool
}

// GroupUnits lists the units of the values in one group, as window.Result.Units does.
type GroupUnits struct {
	Labels []window.Label
	Units  []string
}

// End completes a response.
type End struct {
	RowsMerged int
	Warnings   []string
	Absence    *Absence // nil if the query reports no missing nodes
}

// Absence describes the nodes that one cluster misses. Another cluster may have their values.
type Absence struct {
	Before             window.Span // as in window.Completeness
	Reported, Expected int

	// Silent lists the missing nodes by name, and may end once the names exceed MaxSuspectBytes. With
	// Options.Suspects, it has instead the details of each suspect that the cluster knows, except for those in Present.
	Silent []SilentNode
	// Present lists the suspects that have values in the window, or were live in it.
	Present []string
	// Ended lists the suspects whose series have ended. Another cluster may have seen them later.
	Ended []string
	// Replaced lists the suspects that new nodes of this cluster have replaced; see window.Completeness.
	Replaced []string
	// CountedSeconds is the length of the time that SilentNode.Count covers. It is 0 if that has expired.
	CountedSeconds int64
}

// SilentNode is a node without values in the queried window.
type SilentNode struct {
	window.MissingNode
	Count uint64 // values in the previous window
}
