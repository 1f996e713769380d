package validate

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A liveness report may add a metric, a node and a series without any value. A report is admitted
// while the number of series in the catalogue, with or without values, is below the limits. Values
// are checked only against the census and ignore the reservations of reports, so a report never
// displaces values. The catalogue can therefore hold up to twice the limits.

// ReportState is the part of a storage.DB that ReserveReports reads.
type ReportState interface {
	Tracked() storage.Tracked
	TrackedLabelled(window.Metric) int
	Tracks(metric, node string) (m, n, series bool)
}

// ReserveReports reserves capacity for the series that the liveness reports in batches add. It
// removes the reports that would exceed a limit, and returns their number. It never rejects values.
// The caller must call release after the commit.
func (l *Limiter) ReserveReports(state ReportState, batches []*Batch) (release func(), dropped int) {
	var c *reportLimitCheck // stays nil in the usual case, in which all reported series already exist
	for _, b := range batches {
		if b.Rejected() {
			continue
		}
		b.StreamFields.Reports = slices.DeleteFunc(b.StreamFields.Reports, func(r storage.SeriesReport) bool {
			if r.Ended { // a report that a series has ended adds no series
				return false
			}
			metric, node, series := state.Tracks(r.Metric, r.Node)
			if series {
				return false
			}
			if c == nil {
				c = &reportLimitCheck{Limiter: l, state: state, addedKeys: make(map[[2]string]bool)}
			}
			if c.reserveReport(r, [numLimitKinds]bool{metricLimit: !metric, nodeLimit: !node, seriesLimit: true}) {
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

// reportLimitCheck checks the new series in one request's liveness reports against the limits.
type reportLimitCheck struct {
	*Limiter
	state       ReportState
	addedCounts limitCounts
	// addedKeys holds the metrics {metric, ""}, nodes {"", node} and series {metric, node} that
	// this request adds.
	addedKeys map[[2]string]bool
}

// reserveReport reserves capacity for the metric, node and series that a liveness report adds. It
// returns false and reserves nothing if a limit would be exceeded.
func (c *reportLimitCheck) reserveReport(r storage.SeriesReport, isNew [numLimitKinds]bool) bool {
	keys := [numLimitKinds][2]string{metricLimit: {r.Metric, ""}, nodeLimit: {"", r.Node}, seriesLimit: {r.Metric, r.Node}}
	var adds limitCounts
	for k := metricLimit; k <= seriesLimit; k++ {
		if isNew[k] && !c.addedKeys[keys[k]] {
			adds[k] = 1
		}
	}
	// Read the state under the lock. A reservation is released only after its report is applied, so
	// every addition is then either in the state or reserved.
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	t := c.state.Tracked()
	usage := limitCounts{metricLimit: int64(t.Metrics), nodeLimit: int64(t.Nodes), seriesLimit: int64(t.Series)}.plus(c.reservedByReports)
	for k := metricLimit; k <= seriesLimit; k++ {
		if adds[k] > 0 && usage[k] >= c.limits[k] {
			return false
		}
	}
	if m, maxLabelSets := window.Metric(r.Metric), c.maxLabelSetsPerName(); adds[metricLimit] > 0 && m.Name() != r.Metric && maxLabelSets > 0 &&
		int64(c.state.TrackedLabelled(m))+c.reservedByReports[metricLimit] >= maxLabelSets {
		return false
	}
	for k := metricLimit; k <= seriesLimit; k++ {
		if adds[k] > 0 {
			c.addedKeys[keys[k]] = true
		}
	}
	c.reservedByReports, c.addedCounts = c.reservedByReports.plus(adds), c.addedCounts.plus(adds)
	return true
}

// maxLabelSetsPerName returns how many label sets one metric name may have.
func (c *reportLimitCheck) maxLabelSetsPerName() int64 {
	return c.limits[metricLimit] / 5 * alarmThresholdFifths
}

func (c *reportLimitCheck) release() {
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	c.reservedByReports = c.reservedByReports.minus(c.addedCounts)
}
