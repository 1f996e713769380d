package api

import "github.com/distributed-median-tracker/dmt/window"

// These sizes estimate the memory of the parts of a response: their protobuf structures, and the buffers of their
// encoding in JSON, which is the larger one.
const (
	resultBytes   = 1000 // without its estimates
	estimateBytes = 750  // a quantile or statistic
	countBytes    = 500  // a count, an edge of a histogram or a resolution
	labelBytes    = 300  // a label or unit
	recordBytes   = 550  // a metric or node of a list
	textCopies    = 3
)

// SizeOfResult estimates the memory that a result needs in a response.
func SizeOfResult(r *window.Result) int {
	estimates := len(r.Estimates) + len(r.Stats)
	counts := len(r.Counts) + len(r.Resolutions)
	text := len(r.Node)

	if r.Extremes != nil {
		estimates += 2
	}
	if r.Histogram != nil {
		counts += len(r.Histogram.Counts)
	}
	if r.Votes != nil {
		estimates += len(r.Votes.Pooled)
		text += len(r.Votes.Node)
	}
	for _, l := range r.Labels {
		text += len(l.Name) + len(l.Value)
	}
	return resultBytes + estimates*estimateBytes + counts*countBytes + (len(r.Labels)+len(r.Units))*labelBytes + text*textCopies
}

// SizeOfRecord is SizeOfResult for a metric or node of a list.
func SizeOfRecord(name string) int { return recordBytes + len(name)*textCopies }

// SizeOfOutlier is SizeOfResult for a node of a ranking.
func SizeOfOutlier(node string) int { return SizeOfRecord(node) + 3*estimateBytes }
