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
	err = scanMetricRecords(tx, &v.state, func(uint32, rows.MetricRow) error { return v.step() })

	for _, check := range []func(*bbolt.Tx) error{v.checkNodeIDs, v.readTotalRecords, v.checkLivenessAndGaps, v.checkProducersAndMarks} {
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

func (v *verifier) checkLivenessAndGaps(tx *bbolt.Tx) error {
	if err := scanLivenessTable(tx, &v.state, func(rows.LivenessKey, *livenessRowUpdater) error { return v.step() }); err != nil {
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
	next := uint32(0)
	visitArchivedBefore := func(end uint32) error {
		for ; next < end; next++ {
			m, err := v.view.loadArchivedMetric(next)
			if err == nil {
				err = cmp.Or(fn(next, &m.archived.Row, m.archived), v.step())
			}
			if err != nil {
				return err
			}
		}
		return nil
	}

	err := scanMetricRecords(v.tx, &v.state, func(n uint32, row rows.MetricRow) error {
		if err := visitArchivedBefore(n); err != nil {
			return err
		}
		next++
		return cmp.Or(fn(n, &row, nil), v.step())
	})
	if err == nil {
		err = visitArchivedBefore(v.state.metricCount)
	}

	for i := 0; i < len(v.catalogue.totals) && err == nil; i++ {
		var row rows.MetricRow
		t := v.catalogue.totals[i]
		if row, err = v.view.metricRowReader.read(v.tx, t.number); err == nil {
			err = fn(t.number, &row, nil)
		}
	}
	return err
}

// checkArchivedMetrics compares the archived records with the rows, the series and the indexes.
func (v *verifier) checkArchivedMetrics() error {
	if v.view.archive == nil {
		return nil
	}

	var indexes archive.IndexCheck
	var unindexed rows.NodeSet // the resident metrics and the placeholders
	err := v.eachMetricRecord(func(n uint32, row *rows.MetricRow, archived *archive.Metric) error {
		if archived == nil {
			if n < rows.FirstTotal {
				unindexed.Add(n)
			}
			return nil
		}

		if rows.IsPlaceholder(row.Name) {
			unindexed.Add(n)
		} else {
			indexes.AddMetric(archive.Numbered{Number: n, Metric: archived})
		}
		if err := v.checkArchivedMetric(n, archived); err != nil && v.abortErr == nil {
			return newDamagedError(rows.TableArchivedMetrics, fmt.Sprintf("metric %q", row.Name), err)
		}
		return v.abortErr
	})
	if err != nil {
		return err
	}
	return indexes.Finish(*v.view.archive, func(n uint32) bool { return !unindexed.Has(n) }, v.step)
}

func (v *verifier) checkArchivedMetric(n uint32, m *archive.Metric) error {
	if !m.HoldsSeries {
		return v.checkMetric(n, &m.Row, m.Row.Nodes)
	}
	return cmp.Or(v.checkSeries(rows.SeriesKey{Metric: n, Node: m.Nodes.From}, m.Row.Counters), v.checkMetric(n, &m.Row, 0))
}

// metricInTier holds the facts about a metric or total that the check of its rows needs.
type metricInTier struct {
	ends        rows.Ends
	totals      []*total // those that include the metric, or the total itself
	hasNodeRows bool

	fleetCutoff, nodeCutoff int64 // times from which its fleet rows and node rows must exist

	lowResolutionSpans []rows.LowResolutionSpan
}

// maxCachedMetrics bounds the caches of the verifier. Rows are sorted by time, so these need room only for
// the metrics that are live together.
func (v *verifier) maxCachedMetrics() int {
	return min(1024+2*int(v.state.metricCount-v.state.archive.metricCount), 1<<18)
}

func (v *verifier) metricInTier(number uint32) (metricInTier, error) {
	if m, ok := v.metricsInTier[number]; ok {
		return m, nil
	}

	row, err := v.readMetricRecord(number)
	if err != nil {
		return metricInTier{}, err
	}
	m := metricInTier{ends: row.EndsOf(v.tier), hasNodeRows: true}
	m.fleetCutoff = v.rowDropCutoffOf(number, &row, v.tier, fleetRows)
	m.nodeCutoff = v.rowDropCutoffOf(number, &row, v.tier, nodeRows)
	m.lowResolutionSpans = row.LowResolutionSpans
	if t := v.catalogue.metricOrTotalByNumber(number); t != nil {
		m.totals = []*total{t.asTotal}
		m.hasNodeRows = t.hasNodeRows()
	} else if m.totals, err = v.totalsOfMetric(row.Name); err != nil {
		return m, err
	}

	if len(v.metricsInTier) >= v.maxCachedMetrics() {
		clear(v.metricsInTier)
	}
	v.metricsInTier[number] = m
	return m, nil
}

// rowDropCutoffOf returns the time from which the rows of a metric or total must exist in a tier.
func (v *verifier) rowDropCutoffOf(number uint32, row *rows.MetricRow, tier int, kind rowKind) int64 {
	name := row.Name
	if t := v.catalogue.metricOrTotalByNumber(number); t != nil {
		name = t.retainedName()
	}
	return v.state.rowDropCutoffOf(name, tier, kind)
}

func (v *verifier) readMetricRecord(number uint32) (rows.MetricRow, error) {
	row, err := v.view.metricRowReader.read(v.tx, number)
	if !errors.Is(err, rows.ErrMissing) || v.view.archive == nil {
		return row, err
	}

	m, err := v.view.loadArchivedMetric(number)
	if err != nil {
		return row, err
	}
	return m.archived.Row, nil
}

// totalsOfMetric returns the totals that are switched on and must include a metric.
func (v *verifier) totalsOfMetric(name string) (totals []*total, _ error) {
	f := v.catalogue.family(window.Metric(name).Name())
	if f == nil {
		return nil, nil
	}

	labels := selectableLabels(window.Metric(name))
	for _, g := range f.totalSets {
		if v.totalSets[g.number].Retired {
			continue
		}

		t := g.totalsByLabelValue[joinLabelValues(labels, g.labelNames())]
		if t == nil {
			return nil, newDamagedError(rows.TableTotals, fmt.Sprintf("total of metric %q", name), rows.ErrMissing)
		}
		totals = append(totals, t)
	}
	return totals, nil
}

var errFirstOrLastRowMissing = errors.New("the metric's first or last rows are missing")

// requiredEnds returns the starts of the fleet rows that a record promises in a tier. Rows that have expired
// may be absent.
func (v *verifier) requiredEnds(number uint32, row *rows.MetricRow, tier int) (starts []int64) {
	ends := row.EndsOf(tier)
	from := v.rowDropCutoffOf(number, row, tier, fleetRows)
	if ends.Exists && ends.Last >= from {
		starts = append(starts, ends.Last)
	}
	if ends.Exists && ends.First >= from && ends.First != ends.Last {
		starts = append(starts, ends.First)
	}
	return starts
}

func (v *verifier) countExpectedEnds() error {
	v.expectedEnds = make([]uint64, len(v.cluster.Tiers))
	return v.eachMetricRecord(func(n uint32, row *rows.MetricRow, _ *archive.Metric) error {
		for tier := range v.expectedEnds {
			v.expectedEnds[tier] += uint64(len(v.requiredEnds(n, row, tier)))
		}
		return nil
	})
}

func (v *verifier) findMetricWithoutEnds() error {
	table := rows.FleetTable(v.width)
	err := v.eachMetricRecord(func(n uint32, row *rows.MetricRow, _ *archive.Metric) error {
		for _, start := range v.requiredEnds(n, row, v.tier) {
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
	from := v.rowDropCutoffOf(metric, record, tier, fleetRows)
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
