package storage

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The methods in this file read the records of single metrics and series, wherever the view has them.

// loadArchivedMetric returns a metric that must be in the archive.
func (v *view) loadArchivedMetric(number uint32) (*metric, error) {
	record, err := v.readArchivedRecord(number)
	if err != nil {
		return nil, err
	}
	return newArchivedMetric(number, record), nil
}

// readArchivedRecord returns the record of a metric that must be in the archive.
func (v *view) readArchivedRecord(number uint32) (record *archive.Metric, err error) {
	if v.archive != nil {
		if record, err = v.archive.Metric(number); err != nil {
			return nil, err
		}
	}

	if record == nil {
		return nil, newDamagedError(rows.TableArchivedMetrics, fmt.Sprint("metric ", number), rows.ErrMissing)
	}
	return record, nil
}

// metricByNumber returns a metric of the view.
func (v *view) metricByNumber(number uint32) (*metric, error) {
	if m := v.catalogue.residentByNumber(v.residents, number); m != nil {
		return m, nil
	}
	return v.loadArchivedMetric(number)
}

// allFamilyNames returns the sorted names of the families, including those of shadow metrics. It may omit
// archived ones without data at the accepted times.
func (v *view) allFamilyNames(times timeFilter) ([]string, error) {
	names := v.catalogue.residentNames(v.residents)
	if v.archive != nil {
		families, err := v.archive.Families(times.firstBefore, times.lastFrom)
		if err != nil {
			return nil, err
		}
		for _, f := range families {
			names = append(names, f.Name)
		}
	}

	slices.Sort(names)
	return slices.Compact(names), nil
}

// findMetric returns the metric with the given name and labels, or nil.
func (v *view) findMetric(name string) (*metric, error) {
	if m := v.catalogue.residentByName(v.residents, name); m != nil || v.archive == nil {
		return m, nil
	}
	return findArchivedMetric(v.archive, archive.HashOf(name), func(m *archive.Metric) bool { return m.Row.Name == name })
}

// findArchivedMetric returns the first archived metric with a hash that isWanted accepts, or nil.
func findArchivedMetric(a *archive.Archive, hash archive.Hash, isWanted func(*archive.Metric) bool) (*metric, error) {
	numbers, err := a.FindHash(archive.KindMetric, hash)
	if err != nil {
		return nil, err
	}

	for _, n := range numbers {
		record, err := a.Metric(n)
		if err != nil {
			return nil, err
		}
		if record != nil && isWanted(record) {
			return newArchivedMetric(n, record), nil
		}
	}
	return nil, nil
}

// findArchivedLayout returns the archived metric that holds the layout record with a key, or nil.
func findArchivedLayout(a *archive.Archive, key MarkKey) (*metric, error) {
	return findArchivedMetric(a, archive.HashOfLayoutKey(key), func(m *archive.Metric) bool { return m.Layout.Value != nil })
}

// archivedNumbersWithValuesIn returns the archived metrics that may have values in a span, in no order.
func (v *view) archivedNumbersWithValuesIn(span window.Span) (numbers []uint32, _ error) {
	if v.archive == nil || v.fileState.archive.valuesEnd <= span.From {
		return nil, nil
	}
	families, err := v.archive.Families(span.To, span.From)
	if err != nil {
		return nil, err
	}

	for i := range families {
		extents, err := v.archive.Chunks(&families[i], span.To, span.From)
		if err != nil {
			return nil, err
		}

		for _, extent := range extents {
			chunk, err := v.archive.Chunk(&families[i], extent.ID)
			if err != nil {
				return nil, err
			}
			for _, e := range chunk.Entries {
				if e.Values.Overlaps(span) {
					numbers = append(numbers, e.Number)
				}
			}
		}
	}
	return numbers, nil
}

// isInArchive reports whether a resident metric was recalled later than the file was flushed.
func (v *view) isInArchive(m *metric) bool {
	if !m.wasRecalled.Load() || v.archive == nil {
		return false
	}

	table := v.tx.Bucket([]byte(rows.TableMetrics))
	return table != nil && table.Get(rows.NumberKey(nil, m.number)) == nil
}

// archivedRecord returns the record of a metric in the archive, or nil if the metric is not there.
func (v *view) archivedRecord(m *metric) (_ *archive.Metric, err error) {
	if v.isInArchive(m) {
		if m, err = v.loadArchivedMetric(m.number); err != nil {
			return nil, err
		}
	}
	return m.archived, nil
}

// storedMetricRow returns the stored catalogue record of a metric, or an empty record if the metric
// has not been flushed yet.
func (v *view) storedMetricRow(m *metric) (rows.MetricRow, error) {
	if !v.fileState.hasMetricRecord(m.number) {
		return rows.MetricRow{Name: m.name}, nil
	}

	record, err := v.archivedRecord(m)
	if err != nil {
		return rows.MetricRow{}, err
	}
	if record != nil {
		return record.Row, nil
	}
	return v.metricRowReader.read(v.tx, m.number)
}

// eachSeries calls fn for the stored series of a metric. If nodes is not nil, it may skip the series of
// other nodes. If it has skipped none, it checks that there are as many as the metric's record counts.
func (v *view) eachSeries(ctx context.Context, m *metric, nodes *rows.NodeSet, fn func(uint32, rows.Counters)) error {
	if m.number >= v.fileState.metricCount {
		return nil
	}
	record, err := v.archivedRecord(m)
	if err != nil {
		return err
	}
	if record != nil && record.HoldsSeries {
		fn(record.Nodes.From, record.Row.Counters)
		return nil
	}

	row, err := v.storedMetricRow(m)
	if err != nil {
		return err
	}
	nextWanted := func(node uint32) int64 { return int64(node) }
	if nodes != nil && row.Nodes > rows.GroupSize {
		nextWanted = func(node uint32) int64 { return nodes.Ceil(int64(node)) }
	}

	count, skipped, err := scanSeries(v.seriesTable(), m.number, nextWanted, func(s rows.SeriesRow) error {
		fn(s.Node, s.Counters)
		if s.Node%contextCheckInterval == 0 {
			return v.checkAborted(ctx)
		}
		return nil
	})
	if err == nil && skipped.Empty() && count != row.Nodes {
		err = seriesCountError(count, row.Nodes)
	}
	if aborted := v.checkAborted(ctx); err == nil || aborted != nil {
		return aborted
	}
	return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", m.name), err)
}

func seriesCountError(found, counted uint32) error {
	return fmt.Errorf("found %d series of the metric, but its record counts %d", found, counted)
}

// scanSeries calls fn for the series of a metric, and returns their number. nextWanted returns the first
// wanted node from a given one on, or -1. Where that lies in a later group of nodes, the scan skips to that
// group; the range encloses the nodes that it has skipped.
func scanSeries(
	table rows.Series, metric uint32, nextWanted func(node uint32) int64, fn func(rows.SeriesRow) error,
) (count uint32, skipped archive.Range, _ error) {
	for from, more := uint32(0), true; more; {
		more = false
		for s, err := range table.From(rows.SeriesKey{Metric: metric, Node: from}) {
			if err == nil {
				err = fn(s)
			}
			if err != nil {
				return count, skipped, err
			}
			count++

			next := nextWanted(s.Node)
			if next < 0 {
				return count, skipped.Union(archive.Range{From: s.Node + 1, To: fleetRowNodeNumber}), nil
			}
			if from = uint32(next) / rows.GroupSize * rows.GroupSize; from > s.Node {
				skipped = skipped.Union(archive.Range{From: s.Node + 1, To: from})
				more = true
				break
			}
		}
	}
	return count, skipped, nil
}

// lookUpSeries calls add with the stored counters of each given node that has values.
func (v *view) lookUpSeries(m *metric, chosen []uint32, add func(uint32, rows.Counters)) error {
	record, err := v.archivedRecord(m)
	if err != nil {
		return err
	}
	if record != nil && record.HoldsSeries {
		if slices.Contains(chosen, record.Nodes.From) {
			add(record.Nodes.From, record.Row.Counters)
		}
		return nil
	}

	for _, node := range chosen {
		c, err := v.seriesTable().Get(rows.SeriesKey{Metric: m.number, Node: node})
		if err != nil {
			return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q, node %q", m.name, v.nodes.describe(node)), err)
		}
		if c.Count > 0 {
			add(node, c)
		}
	}
	return nil
}

// seriesChoice says which stored series of a metric a reader needs.
type seriesChoice struct {
	listed []uint32 // looked up one by one, unless scan is set
	scan   bool
	within *rows.NodeSet // if not nil, a scan may skip the other nodes
}

// eachValueSpan calls add with spans that together enclose the values of each node of a metric: one
// for each chosen series in the file, and one for each delta in the head.
func (v *view) eachValueSpan(ctx context.Context, m *metric, choice seriesChoice, add func(uint32, window.Span)) error {
	base := v.cluster.Tiers.Base()
	for _, b := range v.headBuckets(m.number) {
		for _, d := range b.deltas {
			add(d.nodeNumber, window.Span{From: b.start, To: b.start + int64(base)})
		}
	}

	stored := func(node uint32, c rows.Counters) {
		if c.Count > 0 {
			add(node, c.Span(base))
		}
	}
	if choice.scan {
		return v.eachSeries(ctx, m, choice.within, stored)
	}
	return v.lookUpSeries(m, choice.listed, stored)
}

// describeMetric returns the text of a metric or total for an error message, or its number if the text is
// unreadable.
func (v *view) describeMetric(number uint32) string {
	if m := v.catalogue.metricByNumber(number); m != nil {
		return m.name
	}

	name := fmt.Sprint("number ", number)
	_ = fileops.Guard(func() error { // the number will do
		row, err := readMetricRow(v.tx, number)
		if err == nil {
			name = row.Name
		} else if m, err := v.loadArchivedMetric(number); err == nil {
			name = m.name
		}
		return nil
	})
	return name
}

func tooManyPastLabelSetsError(most int) error {
	return &window.InputError{
		Field: "selector", Reason: window.ReasonTooMany, Limit: fmt.Sprint(most),
		Message: fmt.Sprintf("the list has more than %d past label sets, which is all that fit into memory: "+
			"select fewer by name and labels, or raise --query-memory", most),
	}
}
