package validate

import "github.com/distributed-median-tracker/dmt/internal/stream"

// spareStreams is the inverse of the share of the stream limit that is freed beyond the
// need. A larger share scans the streams less often, and forgets them sooner.
const spareStreams = 100

// NewStreams returns how many batches start a stream that could replace an ended one, and
// the time of their newest point in Unix milliseconds.
func NewStreams(batches []*Batch) (n int, newestMs int64) {
	for _, b := range batches {
		if !b.startsStream() {
			continue
		}
		if header, _ := stream.Split(b.Checkpoints[0].Value); header.Sender != 0 {
			n, newestMs = n+1, max(newestMs, header.LastMs)
		}
	}
	return n, newestMs
}

// ExcessStreams returns how many streams to forget so that n new ones fit, or 0.
func (l *Limiter) ExcessStreams(s State, n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.limits[streamKind]
	excess := int64(s.MarkCount()+n) + l.estimated[streamKind] + l.exact[streamKind] - limit
	if excess <= 0 {
		return 0
	}
	return int(excess + limit/spareStreams)
}
