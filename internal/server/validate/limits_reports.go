package validate

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A report may add a metric, a node and a series without any value. It is admitted while the
// tracked series, with or without values, are below the limits. Values are judged by the census
// alone and ignore the reservations of reports, so a report never takes their place. The state
// can therefore track up to twice the limits.

// ReportState is the part of a storage.DB that ReserveReports reads.
type ReportState interface {
	Tracked() storage.Tracked
	TrackedLabelled(window.Metric) int
	Tracks(metric, node string) (m, n, series bool)
}

// ReserveReports reserves the series that the reports of batches add, and removes the reports
// that would exceed a limit. It returns their number, and rejects nothing else. The caller must
// call release after the commit.
func (l *Limiter) ReserveReports(state ReportState, batches []*Batch) (release func(), dropped int) {
	var c *reportCheck // nil in the usual case, that all series are tracked
	for _, b := range batches {
		if b.Rejected() {
			continue
		}
		b.StreamFields.Reports = slices.DeleteFunc(b.StreamFields.Reports, func(r storage.SeriesReport) bool {
			if r.Ended { // adds no name, and is not tracked
				return false
			}
			metric, node, series := state.Tracks(r.Metric, r.Node)
			if series {
				return false
			}
			if c == nil {
				c = &reportCheck{Limiter: l, state: state, seen: make(map[[2]string]bool)}
			}
			if c.admit(r, [kinds]bool{metricKind: !metric, nodeKind: !node, seriesKind: true}) {
				return false
			}
			dropped++
			return true
		})
	}
	if c == nil {
		return func() {}, 0
	}
	return c.release, dropped
}

// reportCheck admits the new series of one request.
type reportCheck struct {
	*Limiter
	state ReportState
	added counts
	seen  map[[2]string]bool // the items in added, by metric and node; one is empty except for a series
}

// admit reserves what is new about a report, and reports whether all of that had room.
func (c *reportCheck) admit(r storage.SeriesReport, isNew [kinds]bool) bool {
	keys := [kinds][2]string{metricKind: {r.Metric, ""}, nodeKind: {"", r.Node}, seriesKind: {r.Metric, r.Node}}
	var adds counts
	for k := metricKind; k <= seriesKind; k++ {
		if isNew[k] && !c.seen[keys[k]] {
			adds[k] = 1
		}
	}
	// Read the state under the lock: a reservation is released only after it is applied.
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	t := c.state.Tracked()
	have := counts{metricKind: int64(t.Metrics), nodeKind: int64(t.Nodes), seriesKind: int64(t.Series)}.plus(c.reported)
	for k := metricKind; k <= seriesKind; k++ {
		if adds[k] > 0 && have[k] >= c.limits[k] {
			return false
		}
	}
	if m, share := window.Metric(r.Metric), c.nameShare(); adds[metricKind] > 0 && m.Name() != r.Metric && share > 0 &&
		int64(c.state.TrackedLabelled(m))+c.reported[metricKind] >= share {
		return false
	}
	for k := metricKind; k <= seriesKind; k++ {
		if adds[k] > 0 {
			c.seen[keys[k]] = true
		}
	}
	c.reported, c.added = c.reported.plus(adds), c.added.plus(adds)
	return true
}

// nameShare returns how many metrics the label sets of one name may take.
func (c *reportCheck) nameShare() int64 { return c.limits[metricKind] / 5 * alarmFifths }

func (c *reportCheck) release() {
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	c.reported = c.reported.minus(c.added)
}
