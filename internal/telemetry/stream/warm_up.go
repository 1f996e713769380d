package stream

import "time"

// A process that warms a cache has many values in its first scrape, and few in the next. So has the rest
// of a sum after a worker has exited. Only the sender's other histograms tell the two apart: a restart
// empties them, while an exit takes about the same share from each.

const (
	// A histogram restarts plainly if it had at least minPlainRestartValues before an end marker, and has
	// a small share of them afterwards. With a smaller number, a worker's exit does that by chance.
	minPlainRestartValues = 100

	// A warm-up has at most maxWarmUpShare of the former total. A smaller share loses more warm-ups, and a
	// larger one counts more totals that were saved across the restart.
	maxWarmUpShare = 0.75

	// A saved copy lacks at most the traffic of maxCopyAge. With a longer time, more warm-ups are lost if
	// one restart soon follows another. With a shorter one, more copies count again.
	maxCopyAge = 6 * time.Minute
)

// scrapeID identifies one scrape of a sender.
type scrapeID struct {
	source Source
	at     int64 // Point.At
}

// DownSince returns the time of a source's last scrape before a restart, if a histogram has restarted
// plainly in the scrape at the given time. Otherwise it returns 0.
func (m *Monitor) DownSince(source Source, at int64) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	return m.plainRestarts.get(scrapeID{source, at})
}

// totalCount returns the number of values in a point's histogram.
func (p *Point) totalCount() (n uint64) {
	if p.Explicit != nil {
		for _, count := range p.Explicit.Counts {
			n += count
		}
		return n
	}

	h := histogram{zeroCount: p.Histogram.Zeros, negativeBins: p.Histogram.Negative, positiveBins: p.Histogram.Positive}
	return h.totalCount()
}

// isWarmUp reports whether the lower counter began in a scrape in which its sender restarted plainly,
// and holds too little of the former total to have been saved across that restart.
func (c *comparison) isWarmUp() bool {
	if c.downSince == nil {
		return false
	}

	// The other histogram was only dropped by its exporter if this one had new values in its absence.
	if c.downSince(Source{c.sender, c.point.Replica}, c.other.since) < c.last.lastPointAt {
		return false
	}

	// Soon after a process has started from zero, its last minutes are a large share of its total.
	share := float64(c.other.values.totalCount()) / float64(c.last.lastHistogram.totalCount())
	life := time.Duration(c.last.lastPointAt - c.last.valuesIngestedSince)
	mayBeCopy := c.beganWithRestart(c.last) && (1-share)*life.Seconds() <= maxCopyAge.Seconds()

	return share <= maxWarmUpShare && !mayBeCopy
}
