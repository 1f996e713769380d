package storage

import (
	"context"

	"github.com/distributed-median-tracker/dmt/internal/base/share"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// Stats returns the current metrics. It does not wait for a flush.
func (db *DB) Stats() Stats {
	s := Stats{
		FileBytes: db.SizeBytes(), FreeBytes: db.FreeBytes(),
		Flushes: db.flushCounters.flushes.Load(), FlushedBytes: db.flushCounters.bytesWritten.Load(),
		RowsWritten: db.flushCounters.rowsWritten.Load(), RowsRolledUp: db.flushCounters.rowsRolledUp.Load(), RowsDropped: db.flushCounters.rowsDropped.Load(),
		Compactions: db.flushCounters.compactions.Load(),
	}
	s.Views, s.OldestView = db.openViews.stats()

	db.mu.RLock()
	defer db.mu.RUnlock()
	db.fillStats(&s)
	s.Streams = len(db.snapshotReaders.list())
	s.UnbuiltTotals = db.unbuiltTotalSetCount
	s.HeadLimit = db.fullHeadBytes()
	return s
}

// Census returns the current numbers of producers and of live metrics, nodes and series.
//
// A backfill changes this for an hour after it adds a series. Census then counts the metrics, nodes
// and series that were live at the time of the backfilled data. That lets status and alarms show a
// limit that is rejecting old data.
func (db *DB) Census() Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.census()
}

// CensusAt returns the numbers of metrics, nodes and series that were live at t, in Unix seconds.
// The cardinality limits use them to admit a new series whose data has that timestamp. A later t
// never gives higher counts.
//
// CensusAt considers the series that were written in the last hour of log clock and have not ended.
// It counts those whose newest value or liveness report is no older than t minus one hour.
func (db *DB) CensusAt(t int64) Census {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.censusAt(t)
}

// Knows reports whether the metric has values, whether the node has ever had values, and whether
// the series has ever had values. Quarantined values count; liveness reports do not.
func (db *DB) Knows(metricName, nodeID string) (metric, node, series bool) {
	names := []string{metricName, rows.ShadowMark + metricName}
	db.mu.RLock()
	known := db.catalogue.knowsResident(names, nodeID)
	if len(db.appliedState.quarantineRules) == 0 { // the file has no quarantined values
		names = names[:1]
	}
	hasArchive := db.catalogue.archiveVersion > 0
	db.mu.RUnlock()

	if !known.series && hasArchive {
		db.addArchivedKnowledge(&known, names, nodeID)
	}
	return known.metric, known.node, known.series
}

// addArchivedKnowledge completes the result of knowsResident. If the file cannot be read, the series is
// treated as new, and any damage shows in Health.
func (db *DB) addArchivedKnowledge(known *knownSeries, metricNames []string, nodeID string) {
	err := db.readCatalogue(context.Background(), func(v *view) error {
		return v.addKnowledge(known, metricNames, nodeID)
	})
	if err != nil {
		db.log.Debug("cannot look up a series in the archive", "error", err)
	}
}

// Liveness reports can create series that never have a value. The Census omits these series, so
// that they cannot use up the limits of series with values. The Tracked type has separate counts
// that limit them. Those counts are not replicated either.

// Tracked holds the numbers of open series, and of the metrics and nodes that have an open series.
// A series is open if it was written in about the last hour of log clock and has not ended. It need
// not have values.
type Tracked struct{ Metrics, Nodes, Series int }

// Tracked returns the counts that limit how many new series liveness reports may create.
func (db *DB) Tracked() Tracked {
	db.mu.RLock()
	defer db.mu.RUnlock()
	t := &db.catalogue.recentSeries.openSeriesCounts
	return Tracked{Metrics: t.metricCount, Nodes: t.nodeCount, Series: t.seriesCount}
}

// Tracks reports whether the metric, the node and their series are already included in the counts
// of Tracked. It returns true for all three if the series ever had values, because the limits
// always accept such a series.
func (db *DB) Tracks(metricName, nodeID string) (metric, node, series bool) {
	db.mu.RLock()
	tracked := db.tracksResident(metricName, nodeID)
	hasArchive := db.catalogue.archiveVersion > 0
	db.mu.RUnlock()

	if !tracked.series && hasArchive {
		known := knownSeries{node: true} // only the series matters
		db.addArchivedKnowledge(&known, []string{metricName}, nodeID)
		tracked.series = known.series
	}
	return tracked.metric || tracked.series, tracked.node || tracked.series, tracked.series
}

// Shares returns the usage of the cardinality limits by metric name.
func (db *DB) Shares() share.Index { return &db.shares }
