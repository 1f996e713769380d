package archive

import "github.com/distributed-median-tracker/dmt/storage/internal/rows"

// MetricOf returns the number of a metric whose name a record belongs to. It returns false for the
// records that all names share.
func MetricOf(table string, k rows.Key) (number uint32, ok bool) {
	switch table {
	case rows.TableArchivedMetrics:
		return k.Metric, true
	case tableChunks, tableTimes:
		return uint32(k.Start), k.Start != ownerOfNodeGroups
	}
	return 0, false
}

// TablesOfNames returns the tables for which MetricOf can return true.
func TablesOfNames() []string { return []string{rows.TableArchivedMetrics, tableChunks, tableTimes} }
