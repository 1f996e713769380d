package storage

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// archiveWriter moves metrics and nodes into the archive of a file. Each of its transactions leaves a
// valid file with the same logical content.
type archiveWriter struct {
	file      *boltfile.File
	catalogue *catalogue
	cluster   Cluster
	state     state // of the file
}

// update runs a transaction, and stores the state that write leaves in tx.newState. It creates the archive
// if the file has none.
func (w *archiveWriter) update(write func(tx *rowTx) error) error {
	s := w.state
	s.archive.version = max(s.archive.version, 1)

	tx := newRowTx(w.catalogue, w.cluster, s, s)
	err := tx.update(w.file, func() error {
		if !w.state.archive.exists() {
			for _, table := range archive.Tables() {
				tx.writer.CreateBlocks(table)
			}
			tx.writer.Put(rows.TableMeta, []byte(metaKeyFormat), formatOf(w.cluster.Format, &s).append(nil))
		}

		if err := write(tx); err != nil {
			return err
		}
		tx.writer.Put(rows.TableMeta, []byte(metaKeyState), tx.newState.append(nil))
		return nil
	})

	if err == nil {
		w.state = tx.newState
	}
	return err
}

// Hashes are random, so each may change another page. A transaction adds at most maxHashesPerTx of them,
// or else covers a part of the table with about maxHashesCoveredPerTx. Either keeps its pages below 32 MiB.
const (
	maxHashesPerTx        = 1 << 11
	maxHashesCoveredPerTx = 1 << 20
)

// addHashes adds names to a table that has at most the given number of their kind afterwards. It sorts them.
func (w *archiveWriter) addHashes(kind archive.Kind, names []archive.HashedName, tableSize uint32, afterTx func()) error {
	archive.SortByHash(names)
	transactions := int(tableSize/maxHashesCoveredPerTx) + 1

	for part := range slices.Chunk(names, max(maxHashesPerTx, len(names)/transactions+1)) {
		err := w.update(func(tx *rowTx) error {
			for i, name := range part {
				tx.yielder.maybeYield(i, deltasPerYield)
				if err := tx.archive.AddHash(kind, name); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		afterTx()
	}
	return nil
}

// archiveMetrics moves the records of some metrics into the archive, and returns them. The numbers
// ascend, their hashes are in the table, and groups encloses their liveness rows. Their layout records
// stay among the marks too.
func (tx *rowTx) archiveMetrics(numbers []uint32, groups archive.Range) ([]archive.Numbered, error) {
	records := make([]archive.Numbered, len(numbers))
	reader := new(metricRowReader)
	for i, n := range numbers {
		tx.yielder.maybeYield(i, rollupRowsPerYield)
		record, err := tx.describeForArchive(reader, n)
		if err != nil {
			return nil, err
		}

		records[i] = archive.Numbered{Number: n, Metric: record}
	}

	if err := tx.summariseLivenessIn(records, groups); err != nil {
		return nil, err
	}

	// bbolt deletes faster from the end of a page.
	s := &tx.newState.archive
	for _, m := range slices.Backward(records) {
		tx.writer.Delete(rows.TableMetrics, rows.NumberKey(nil, m.Number))
		if m.HoldsSeries {
			tx.view.seriesTable().Drop(m.Number)
		}

		s.metricCount++
		s.valuesEnd = max(s.valuesEnd, m.Values().To)
	}
	return records, cmp.Or(tx.archive.Add(records), tx.writer.Err)
}

// summariseLivenessIn sets the liveness of ascending records from their rows, which groups encloses.
func (tx *rowTx) summariseLivenessIn(records []archive.Numbered, groups archive.Range) error {
	liveness, err := tx.view.summariseLiveness(lists.Map(records, func(m archive.Numbered) uint32 { return m.Number }), groups)
	if err != nil {
		return err
	}

	for i, l := range liveness {
		records[i].Liveness, records[i].LiveSpans = l.Liveness, nil
		if len(l.spans) <= archive.MaxLiveSpans {
			records[i].LiveSpans = l.spans
		}
	}
	return nil
}

// describeForArchive returns the record of a metric, without its liveness.
func (tx *rowTx) describeForArchive(reader *metricRowReader, number uint32) (_ *archive.Metric, err error) {
	m := new(archive.Metric)
	if m.Row, err = reader.read(tx.writer.Tx, number); err != nil {
		return nil, err
	}
	if len(m.Row.Ends) == 0 { // as in rowTx.metricRow
		m.Row.Ends = append([]rows.Ends{m.Row.EndsOf(0)}, make([]rows.Ends, len(tx.tiers)-1)...)
	}

	count := uint32(0)
	for s, err := range tx.view.seriesTable().Of(number) {
		if err != nil {
			return nil, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.Row.Name), err)
		}

		count++
		m.Nodes = m.Nodes.Union(archive.RangeOf(s.Node))
		m.HoldsSeries = count == 1 && s.Counters == m.Row.Counters
	}
	if count != m.Row.Nodes {
		return nil, newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.Row.Name), seriesCountError(count, m.Row.Nodes))
	}

	err = scanGapsOfMetric(tx.writer.Tx, &tx.fileState, number, anyGap, func(g rows.Gap) { m.Gaps = spanset.Enclosing(m.Gaps, g.Span) })
	if err != nil {
		return nil, err
	}

	m.Layout, err = marks.ReadStored(tx.writer.Tx, layout.Key(window.Metric(m.Row.Name)), damagedRecord)
	return m, err
}

// livenessSummary describes the liveness rows of a metric.
type livenessSummary struct {
	archive.Liveness
	spans spanset.Set // the time in which any series was live
}

// summariseLiveness reads the stored liveness rows of ascending metrics in some node groups.
func (v *view) summariseLiveness(numbers []uint32, groups archive.Range) ([]livenessSummary, error) {
	cursor, err := v.livenessCursor()
	summaries := make([]livenessSummary, len(numbers))
	base := v.cluster.Tiers.Base()
	var row livenessRowUpdater

	for group := groups.From; group < groups.To && err == nil; group++ {
		err = joinLivenessRows(cursor, group, numbers, func(i int, key, value []byte) error {
			if err := row.loadRow(key, value); err != nil {
				return err
			}

			l := &summaries[i]
			l.Groups = l.Groups.Union(archive.RangeOf(group))
			for slot := range rows.SetBits(row.Present) {
				for _, s := range row.Series[slot].Spans {
					l.spans = spanset.Add(l.spans, liveTimeOfSpan(s, base))
					l.Live = spanset.Enclosing(l.Live, liveTimeOfSpan(s, base))
				}
			}
			return nil
		})
	}
	return summaries, err
}

// deleteLayouts removes the layout records of archived metrics from the marks.
func (tx *rowTx) deleteLayouts(keys []MarkKey) {
	slices.SortFunc(keys, func(a, b MarkKey) int { return slices.Compare(b[:], a[:]) })
	keys = slices.Compact(keys)

	table := marks.TablesOf(tx.writer.Tx).Layouts()
	for i := range keys {
		tx.yielder.maybeYield(i, deltasPerYield)
		tx.writer.Delete(table, keys[i][:])
	}
	tx.newState.markCount -= uint32(len(keys))
}

// putTotalSummaries stores the summaries of some totals, so that Open need not read their archived metrics.
func (tx *rowTx) putTotalSummaries(totals []*total) {
	tx.catalogue.mu.RLock()
	summaries := lists.Map(totals, (*total).summary)
	tx.catalogue.mu.RUnlock()

	for i, t := range totals {
		if tx.newState.hasMetricRecord(t.number) { // after a crash, another total may get the number of a later one
			tx.archive.PutTotalSummary(t.number, summaries[i])
		}
	}
}

// restoreRecalled moves the metrics and nodes that a head has recalled out of the archive. The head
// writes their layout records itself.
func (tx *rowTx) restoreRecalled(h *head) error {
	if len(h.recalledNodeGroups) > 0 {
		groups, err := tx.archive.ResidentGroups()
		if err != nil {
			return err
		}

		for _, number := range h.recalledNodeGroups {
			groups.Add(number)
		}
		tx.archive.PutResidentGroups(groups)
	}
	if len(h.recalledMetrics) == 0 {
		return nil
	}

	var records []archive.Numbered
	for _, m := range slices.SortedFunc(slices.Values(h.recalledMetrics), compareMetricNumbers) {
		stored, err := tx.view.loadArchivedMetric(m.number)
		if err != nil {
			return err
		}

		record := stored.archived
		records = append(records, archive.Numbered{Number: m.number, Metric: record})
		tx.writer.Put(rows.TableMetrics, rows.NumberKey(nil, m.number), record.Row.Append(nil))
		if record.HoldsSeries {
			tx.view.seriesTable().Put(rows.SeriesKey{Metric: m.number, Node: record.Nodes.From}, record.Row.Counters)
		}
	}

	tx.fileState.archive.metricCount -= uint32(len(records))
	tx.newState.archive = tx.fileState.archive
	return cmp.Or(tx.archive.Remove(records), tx.writer.Err)
}
