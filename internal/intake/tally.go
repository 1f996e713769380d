package intake

// Reasons for points that stream.Next rejects.
const (
	ReasonBadPoint     = "bad_point"     // stream.Next returned an error
	ReasonSharedStream = "shared_stream" // the point's verdict is stream.Conflict
)

// Rejected summarises the points of one request that were rejected for the same reason.
type Rejected struct {
	Reason          string
	Count           uint64
	Metric, Message string // metric and error message of the first rejected point
}

// Tally holds one Rejected for each reason, in order of first occurrence.
type Tally []Rejected

// Add merges r into the tally.
func (t *Tally) Add(r Rejected) {
	for i := range *t {
		if known := &(*t)[i]; known.Reason == r.Reason {
			known.Count += r.Count
			return
		}
	}
	*t = append(*t, r)
}
