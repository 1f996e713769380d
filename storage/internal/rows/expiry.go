package rows

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// MetricSet is a set of the numbers of metrics and totals. The zero value is empty.
type MetricSet struct{ metrics, totals NodeSet }

// Add adds a number.
func (s *MetricSet) Add(n uint32) {
	if n >= FirstTotal {
		s.totals.Add(n - FirstTotal)
	} else {
		s.metrics.Add(n)
	}
}

func (s *MetricSet) has(n uint32) bool {
	if n >= FirstTotal {
		return s.totals.Has(n - FirstTotal)
	}
	return s.metrics.Has(n)
}

// ceil returns the least number of the set that is at least n.
func (s *MetricSet) ceil(n uint32) (_ uint32, ok bool) {
	if next := s.metrics.Ceil(int64(n)); next >= 0 {
		return uint32(next), true
	}

	next := s.totals.Ceil(max(0, int64(n)-FirstTotal))
	return FirstTotal + uint32(next), next >= 0
}

// Expiry selects the sketch rows of some metrics in a span, and holds the progress of dropping them from one
// table. Earlier rows of the metrics may be dropped too.
type Expiry struct {
	Span    window.Span
	Metrics *MetricSet

	next     Key
	hasBegun bool
}

// ExpiryCounts is the work of one call of Expire, in rows.
type ExpiryCounts struct{ Read, Dropped int }

// Expire continues an Expiry in one of the tables of a tier, until it has read about limit rows. It reads only
// the blocks in which the metrics may have rows, and rewrites each at most once. It fails only on a read error.
func (w *Writer) Expire(width window.Width, table string, e *Expiry, limit int) (counts ExpiryCounts, done bool, err error) {
	t := w.Blocks(table)
	hasFleetRows := table != NodeTable(width)
	keyWidth, secondsPerPosition := width, int64(0)
	if table == FleetTable(width) {
		keyWidth, secondsPerPosition = ChunkBuckets*width, int64(width)
	}

	if !e.hasBegun {
		e.next, e.hasBegun = Key{Start: keyWidth.Floor(e.Span.From)}, true
	}

	for counts.Read < limit {
		b, _, err := t.seek(&e.next, e.Span.To)
		if b == nil {
			return counts, err == nil, err
		}
		counts.Read += len(b.records)

		dropped, err := t.deleteFromBlock(b, func(k Key) bool {
			start := k.Start + int64(k.Node)*secondsPerPosition
			hasExpired := e.Metrics.has(k.Metric) && start < e.Span.To
			if hasExpired && hasFleetRows {
				w.reportFleetRow(width, k.Metric, start)
			}
			return hasExpired
		})
		if err != nil {
			return counts, false, err
		}
		counts.Dropped += dropped
		e.skipTo(keyFromID(b.start, b.lastID).next())
	}
	return counts, false, nil
}

// skipTo advances to the first key from k on that a selected metric can have.
func (e *Expiry) skipTo(k Key) {
	switch metric, ok := e.Metrics.ceil(k.Metric); {
	case !ok:
		e.next = Key{Start: k.Start + 1}
	case metric > k.Metric:
		e.next = Key{Start: k.Start, Metric: metric}
	default:
		e.next = k
	}
}

// deleteFromBlock deletes the records of a cached block that match, and returns their number.
func (t *Table) deleteFromBlock(b *block, matches func(Key) bool) (int, error) {
	isDeleted := func(r recordLocation) bool { return matches(keyFromID(b.start, r.id)) }
	if !slices.ContainsFunc(b.records, isDeleted) {
		return 0, nil
	}
	if err := b.expand(); err != nil {
		return 0, err
	}

	before := len(b.records)
	b.records = slices.DeleteFunc(b.records, isDeleted)
	t.noteDeletion(b, 0)
	return before - len(b.records), nil
}
