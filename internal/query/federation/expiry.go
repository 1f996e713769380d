package federation

import "github.com/distributed-median-tracker/dmt/window"

// IgnoresExpiry reports whether a query of a span omits the warning about values that expired before cutoff. A query
// without a start asks for the values that there are, unless all of its time has expired.
func IgnoresExpiry(span window.Span, cutoff int64) bool {
	return span.IsAll() || span.From == window.MinTime && cutoff < span.To
}
