package validate

import "github.com/distributed-median-tracker/dmt/internal/stream"

// extraEvictionDivisor sets how many streams are evicted beyond the need: the stream limit divided
// by this number. Evicting more makes scans rarer, but drops checkpoints sooner.
const extraEvictionDivisor = 100

// CountNewStreams returns how many batches start a stream that may evict an ended stream, and the
// time of their newest point in Unix milliseconds.
func CountNewStreams(batches []*Batch) (n int, newestMs int64) {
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

// ExcessStreams returns how many streams to evict so that n new streams fit, or 0.
func (l *Limiter) ExcessStreams(s State, n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.limits[streamKind]
	excess := int64(s.MarkCount()+n) + l.reservedUpperBound[streamKind] + l.reservedExact[streamKind] - limit
	if excess <= 0 {
		return 0
	}
	return int(excess + limit/extraEvictionDivisor)
}
