package storage

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The verifier reads the records of the metrics as it needs them, and compares sums instead of keeping
// a count for each metric.

// readAndCheckCatalogue reads the state and the totals, and checks the other records that Open would load.
func (v *verifier) readAndCheckCatalogue(tx *bbolt.Tx) (err error) {
	if err := v.readMeta(tx); err != nil {
		return err
	}

	v.catalogue = newCatalogue()
	v.catalogue.nodeCount = v.state.nodeCount
	v.catalogue.nodeGroups = make([]*nodeGroup, countNodeGroups(v.state.nodeCount))
	v.view = newFileView(v.rowReader, v.catalogue, v.cluster, v.state)

	v.removedMetrics = metricsOfRemovals(v.state.pendingRemovals)
	err = scanMetricRecords(tx, &v.state, func(n uint32, _ rows.MetricRow) error {
		v.residentMetrics.Add(n)
		return v.step()
	})

	for _, check := range []func(*bbolt.Tx) error{v.checkNodeIDs, v.readTotalRecords, v.checkHistoryTables, v.checkProducersAndMarks} {
		if err != nil {
			return err
		}
		err = check(tx)
	}
	if err != nil {
		return err
	}
	return checkDigests(tx, func(table string) bool { return !strings.HasPrefix(table, rows.PrefixArchive) }) // checkBlocks does those
}

func (v *verifier) checkNodeIDs(tx *bbolt.Tx) error {
	for group := range countNodeGroups(v.state.nodeCount) {
		_, err := readNodeIDs(tx, group, v.state.nodeCount)
		if err = cmp.Or(err, v.step()); err != nil {
			return err
		}
	}
	return nil
}

func (v *verifier) checkHistoryTables(tx *bbolt.Tx) error {
	if err := scanLivenessTable(tx, &v.state, func(rows.LivenessKey, *livenessRowUpdater) error { return v.step() }); err != nil {
		return err
	}
	if err := eachDeleteRow(tx, &v.state, nil, func(*deleteRecord) error { return v.step() }); err != nil {
		return err
	}
	return scanGapTable(tx, &v.state, func(rows.Gap) error { return v.step() })
}

func (v *verifier) checkProducersAndMarks(tx *bbolt.Tx) (err error) {
	if v.storedProducers, err = readProducers(tx); err != nil {
		return err
	}
	if _, err := readPendingList(tx, v.state.pendingRowCount); err != nil {
		return err
	}
	return marks.Check(tx, v.state.markCount, damagedRecord)
}

// checkArchiveBlocks checks the checksums, links and digests of the archive.
func (v *verifier) checkArchiveBlocks() {
	if v.view.archive != nil {
		for _, table := range archive.Tables() {
			v.checkBlocks(table, func(rows.Record) error { return nil }, nil)
		}
	}
}

// eachMetricRecord calls fn for the record of each metric and total. archived is nil unless it is in the archive.
func (v *verifier) eachMetricRecord(fn func(number uint32, row *rows.MetricRow, archived *archive.Metric) error) error {
	visit := func(n uint32) error {
		if v.isArchived(n) {
			m, err := v.view.readArchivedRecord(n)
			if err != nil {
				return err
			}
			return fn(n, &m.Row, m)
		}

		row, err := v.view.metricRowReader.read(v.tx, n)
		if err != nil {
			return err
		}
		return fn(n, &row, nil)
	}

	for _, numbers := range []archive.Range{{To: v.state.metricCount}, {From: rows.FirstTotal, To: rows.FirstTotal + v.state.numTotals}} {
		for n := numbers.From; n < numbers.To; n++ {
			if err := cmp.Or(visit(n), v.step()); err != nil {
				return err
			}
		}
	}
	return nil
}

// readMetricRecord returns the catalogue record of a metric or total. surveyMetrics has checked the rest of an
// archived one.
func (v *verifier) readMetricRecord(number uint32) (rows.MetricRow, error) {
	if v.isArchived(number) {
		return v.view.archive.MetricRow(number)
	}
	return v.view.metricRowReader.read(v.tx, number)
}

func (v *verifier) isArchived(number uint32) bool {
	return v.view.archive != nil && number < rows.FirstTotal && !v.residentMetrics.Has(number)
}

// surveyMetrics reads every record once, and collects the expected content of the rows and indexes.
func (v *verifier) surveyMetrics() error {
	lowResolution := make([]lowResolutionUnion, len(v.totalChecks))
	var starts []int64
	err := v.eachMetricRecord(func(n uint32, row *rows.MetricRow, archived *archive.Metric) error {
		for tier := range v.expectedEnds {
			starts = v.appendRequiredEnds(starts[:0], n, row, tier)
			v.expectedEnds[tier] += uint64(len(starts))
		}
		if archived != nil {
			v.surveyArchivedMetric(n, archived)
		}
		return v.addLowResolutionToTotals(lowResolution, row)
	})

	for i, union := range lowResolution {
		v.totalChecks[i].lowResolutionSpans = union.spans()
	}
	return err
}

func (v *verifier) surveyArchivedMetric(n uint32, m *archive.Metric) {
	if rows.IsPlaceholder(m.Row.Name) {
		v.placeholders.Add(n)
	} else {
		v.indexCheck.AddMetric(archive.Numbered{Number: n, Metric: m})
	}

	// Most records promise neither stored series nor base rows, and need no second read. A series that they have
	// nevertheless remains unclaimed, and loadMetric adds those with a base row.
	hasStoredSeries := !m.HoldsSeries && m.Row.Nodes > 0
	if hasStoredSeries || !v.state.mayLackBaseRows(m.Row.First) {
		v.metricsToCount.Add(n)
	}
}

// checkArchivedMetrics compares the archived records with the base rows, the series and the indexes.
func (v *verifier) checkArchivedMetrics() error {
	if v.view.archive == nil {
		return nil
	}

	for n := range v.metricsToCount.All {
		m, err := v.view.readArchivedRecord(n)
		if err = cmp.Or(err, v.step()); err != nil {
			return err
		}
		if err := v.checkArchivedMetric(n, m); err != nil {
			return newDamagedError(rows.TableArchivedMetrics, fmt.Sprintf("metric %q", m.Row.Name), err)
		}
	}

	isIndexed := func(n uint32) bool { return !v.residentMetrics.Has(n) && !v.placeholders.Has(n) }
	return v.indexCheck.Finish(*v.view.archive, isIndexed, v.step)
}

func (v *verifier) checkArchivedMetric(n uint32, m *archive.Metric) error {
	if !m.HoldsSeries {
		return v.checkMetric(n, &m.Row, m.Row.Nodes)
	}
	return cmp.Or(v.checkSeries(rows.SeriesKey{Metric: n, Node: m.Nodes.From}, m.Row.Counters), v.checkMetric(n, &m.Row, 0))
}

// checkedMetric holds the facts about a metric or total that the check of its rows needs.
type checkedMetric struct {
	record      rows.MetricRow // without the name
	totals      []*total       // those that include the metric, or the total itself
	hasNodeRows bool
	ruleCutoff  int64 // earlier rows may be absent in every tier
}

// maxCachedMetrics bounds the caches of the verifier. Rows are sorted by time, so these need room only for
// the metrics that are live together.
func (v *verifier) maxCachedMetrics() int {
	return min(1024+2*int(v.state.metricCount-v.state.archive.metricCount), 1<<18)
}

// loadMetric returns the metric or total of a row. The checks of other tiers may run meanwhile.
func (v *verifier) loadMetric(number uint32) (_ *checkedMetric, err error) {
	if v.tier == 0 && v.isArchived(number) {
		v.metricsToCount.Add(number)
	}

	m := v.liveMetrics[number]
	if m == nil && v.isArchived(number) {
		v.waitForTurn(number)
		m = v.liveMetrics[number]
	}
	if m != nil {
		return m, nil
	}

	m = &checkedMetric{hasNodeRows: true}
	if m.record, err = v.readMetricRecord(number); err != nil {
		return nil, err
	}
	m.ruleCutoff = v.state.ruleCutoff(v.retainedName(number, &m.record))
	if t := v.catalogue.metricOrTotalByNumber(number); t != nil {
		m.totals = []*total{t.asTotal}
		m.hasNodeRows = t.hasNodeRows()
	} else if m.totals, err = v.totalsOfMetric(m.record.Name); err != nil {
		return nil, err
	}
	m.record.Name = ""

	if len(v.liveMetrics) >= v.maxCachedMetrics() {
		clear(v.liveMetrics)
	}
	v.liveMetrics[number] = m
	return m, nil
}

// retainedName returns the name by which retention rules apply to a metric or total.
func (v *verifier) retainedName(number uint32, row *rows.MetricRow) string {
	if t := v.catalogue.metricOrTotalByNumber(number); t != nil {
		return t.retainedName()
	}
	return row.Name
}

// totalsOfMetric returns the totals that are switched on and must include a metric.
func (v *verifier) totalsOfMetric(name string) ([]*total, error) {
	f := v.catalogue.family(window.Metric(name).Name())
	if f == nil {
		return nil, nil
	}

	labels := selectableLabels(window.Metric(name))
	totals := make([]*total, 0, len(f.totalSets))
	value := make([]byte, 0, 256)
	for _, g := range f.totalSets {
		if v.totalSets[g.number].Retired {
			continue
		}

		value = appendLabelValues(value[:0], labels, v.labelNamesOfSet[g.number])
		t := g.totalsByLabelValue[string(value)]
		if t == nil {
			return nil, newDamagedError(rows.TableTotals, fmt.Sprintf("total of metric %q", name), rows.ErrMissing)
		}
		totals = append(totals, t)
	}
	return totals, nil
}

var errFirstOrLastRowMissing = errors.New("the metric's first or last rows are missing")

// appendRequiredEnds appends the starts of the fleet rows that a record promises in a tier. Rows that have expired
// may be absent.
func (v *verifier) appendRequiredEnds(starts []int64, number uint32, row *rows.MetricRow, tier int) []int64 {
	ends := row.EndsOf(tier)
	from := v.state.rowDropCutoffOf(v.retainedName(number, row), tier, fleetRows)
	if ends.Exists && ends.Last >= from {
		starts = append(starts, ends.Last)
	}
	if ends.Exists && ends.First >= from && ends.First != ends.Last {
		starts = append(starts, ends.First)
	}
	return starts
}

func (v *verifier) findMetricWithoutEnds() error {
	table := rows.FleetTable(v.width)
	err := v.eachMetricRecord(func(n uint32, row *rows.MetricRow, _ *archive.Metric) error {
		for _, start := range v.appendRequiredEnds(nil, n, row, v.tier) {
			if ok, err := v.rowReader.Fleet(v.width).Has(n, start); !ok {
				return newDamagedError(table, fmt.Sprintf("metric %q", v.view.describeMetric(n)), cmp.Or(err, errFirstOrLastRowMissing))
			}
		}
		return nil
	})
	return cmp.Or(err, error(newDamagedError(table, "all", errFirstOrLastRowMissing)))
}

// isRollupComparable reports whether a metric must have the same values in a tier and in the next finer one
// at a time. While a delete is pending, it may have reached only some of the tiers.
func (v *verifier) isRollupComparable(tier int, metric uint32, lowResolution []rows.LowResolutionSpan, start int64) bool {
	return tier > 0 && tier < len(v.cluster.Tiers) && start >= v.fleetDropCutoffs[tier-1] && start < v.state.rolledUpUntil[tier] &&
		finestTierAfterDeletes(lowResolution, start) < tier && !v.hasPendingRemoval(metric)
}

func (v *verifier) findMetricWithWrongRollup() error {
	table := rows.FleetTable(v.width)
	err := v.eachMetricRecord(func(n uint32, row *rows.MetricRow, _ *archive.Metric) error {
		if n >= rows.FirstTotal {
			return nil
		}
		values, err := v.countComparableValues(n, row, v.tier)
		finerValues, finerErr := v.countComparableValues(n, row, v.tier-1)

		if err = cmp.Or(err, finerErr); err == nil && values != finerValues {
			err = fmt.Errorf("tier holds %d values, but the finer tier holds %d", values, finerValues)
		}
		if err != nil {
			return newDamagedError(table, fmt.Sprintf("metric %q", row.Name), err)
		}
		return nil
	})
	return cmp.Or(err, error(newDamagedError(table, "all", errors.New("the tier and the finer one hold different values"))))
}

// countComparableValues counts the values of a metric in the current tier or the next finer one.
func (v *verifier) countComparableValues(metric uint32, record *rows.MetricRow, tier int) (count uint64, _ error) {
	from := v.state.rowDropCutoffOf(v.retainedName(metric, record), tier, fleetRows)
	retained := record.EndsOf(tier).Clip(window.Span{From: from, To: window.MaxTime})
	for row, err := range v.rowReader.Fleet(v.cluster.Tiers[tier].Width).Rows(metric, retained) {
		if err != nil {
			return 0, err
		}
		if v.isRollupComparable(v.tier, metric, record.LowResolutionSpans, row.Start) {
			count += countValues(row.Sketch)
		}
	}
	return count, nil
}
