package intake

// Reasons for points that package stream rejects.
const (
	ReasonBadPoint     = "bad_point"     // stream.Result.Invalid is set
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

// Add adds the count of r to the summary with the same reason, or appends r if the reason is new.
func (s *RejectionSummaries) Add(r RejectionSummary) {
	for i := range *s {
		if known := &(*s)[i]; known.Reason == r.Reason {
			known.Count += r.Count
			return
		}
	}
	*s = append(*s, r)
}
