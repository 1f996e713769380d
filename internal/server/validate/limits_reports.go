package validate

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A liveness report can add a series to the catalogue, with its metric and node, although the
// series has no values. Such series must not use up the capacity for values, so the two are checked
// against the cardinality limits separately.
//
// Reports are checked against all series in the catalogue. Values are checked only against the
// census, and ignore the reservations of reports. The catalogue can therefore grow to twice the
// limits and their reserves.

// ReportState is the part of a storage.DB that ReserveReports reads.
type ReportState interface {
	Tracked() storage.Tracked
	Shares() share.Index
	Tracks(metric, node string) (m, n, series bool)
}

// ReserveReports reserves capacity for the series that the liveness reports in batches add. It
// removes the reports that would exceed a limit, and returns their number. It never rejects values.
// The caller must call release after the commit.
func (l *Limiter) ReserveReports(state ReportState, batches []*Batch) (release func(), dropped int) {
	// c stays nil until a report names a new series, which is rare.
	var c *livenessReportLimitCheck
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
				c = &livenessReportLimitCheck{Limiter: l, storedState: state, createdNames: make(map[[2]string]bool)}
			}
			if c.reserveForLivenessReport(r, [numLimitKinds]bool{metricLimit: !metric, nodeLimit: !node, seriesLimit: true}) {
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

// livenessReportLimitCheck checks the new series in one request's liveness reports against the
// limits.
type livenessReportLimitCheck struct {
	*Limiter
	storedState      ReportState
	addedCardinality limitCounts
	addedShares      []reservedItem
	// createdNames is the set of items that this request creates. A metric has the
	// key {metric, ""}, a node has {"", node}, and a series has {metric, node}.
	createdNames map[[2]string]bool
}

// reserveForLivenessReport reserves capacity for the metric, node and series that a liveness report
// adds. It returns false and reserves nothing if a limit would be exceeded.
func (c *livenessReportLimitCheck) reserveForLivenessReport(r storage.SeriesReport, isNew [numLimitKinds]bool) bool {
	keys := [numLimitKinds][2]string{metricLimit: {r.Metric, ""}, nodeLimit: {"", r.Node}, seriesLimit: {r.Metric, r.Node}}
	var adds limitCounts
	for k := metricLimit; k <= seriesLimit; k++ {
		if isNew[k] && !c.createdNames[keys[k]] {
			adds[k] = 1
		}
	}
	// Read the stored counts under the lock, so that no new series is missed. Another request's
	// series is then either still reserved or already stored, because reservations are released
	// only after the commit.
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	t := c.storedState.Tracked()
	usage := limitCounts{metricLimit: int64(t.Metrics), nodeLimit: int64(t.Nodes), seriesLimit: int64(t.Series)}.plus(c.reservedByLivenessReports)
	for k := metricLimit; k <= seriesLimit; k++ {
		if adds[k] == 0 || usage[k] < c.limits[k] {
			continue
		}
		sizes := c.reportShares.sizes(c.storedState.Shares(), seriesItem(openKinds[k], r.Metric, r.Node))
		if !fitsReserve(c.limits[k], usage[k], sizes) {
			return false
		}
	}
	for k := metricLimit; k <= seriesLimit; k++ {
		if adds[k] > 0 {
			c.createdNames[keys[k]] = true
			c.addedShares = append(c.addedShares, c.reportShares.add(seriesItem(openKinds[k], r.Metric, r.Node)))
		}
	}
	c.reservedByLivenessReports, c.addedCardinality = c.reservedByLivenessReports.plus(adds), c.addedCardinality.plus(adds)
	return true
}

func (c *livenessReportLimitCheck) release() {
	c.reportsMu.Lock()
	defer c.reportsMu.Unlock()
	c.reservedByLivenessReports = c.reservedByLivenessReports.minus(c.addedCardinality)
	c.reportShares.remove(c.addedShares)
}
