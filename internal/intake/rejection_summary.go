package intake

// Reasons for points that stream.Next rejects.
const (
	ReasonBadPoint     = "bad_point"     // stream.Next returned an error
	ReasonSharedStream = "shared_stream" // the point's verdict is stream.Conflict
)

// RejectionSummary summarises the points of one request that were rejected for the same reason.
type RejectionSummary struct {
	Reason          string
	Count           uint64
	Metric, Message string // metric and error message of the first rejected point
}

// RejectionSummaries holds one RejectionSummary for each reason, in order of first occurrence.
type RejectionSummaries []RejectionSummary

// Add merges r into the tally.
func (t *RejectionSummaries) Add(r RejectionSummary) {
	for i := range *t {
		if known := &(*t)[i]; known.Reason == r.Reason {
			known.Count += r.Count
			return
		}
	}
	*t = append(*t, r)
}
