package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// NeededReports returns the reports that are worth a place in the log: those that the
// applied state does not already cover. A series that only reports needs one about every
// 40 s. Below ClusterFormat2 none is needed. It reuses list.
func (db *DB) NeededReports(list []SeriesReport) []SeriesReport {
	db.mu.RLock()
	defer db.mu.RUnlock()
	if db.cluster.Format < ClusterFormat2 {
		return list[:0]
	}
	base := db.cluster.Tiers.Base()
	return slices.DeleteFunc(list, func(r SeriesReport) bool {
		m := db.catalogue.metricsByName[r.Metric]
		node, ok := db.catalogue.nodeNumber(r.Node)
		if m == nil || !ok {
			// An end adds no name, but the series may begin in the same request.
			return !r.Ended && db.cluster.Format < ClusterFormat6
		}
		s := m.activity.find(node)
		switch {
		case s == nil || r.At < s.First:
			return false
		case r.Ended:
			return r.At < s.Last || r.At == s.Last && s.Signal == rows.SignalEnd
		}
		return r.At < liveTime(s.LiveSpan, base).To
	})
}
