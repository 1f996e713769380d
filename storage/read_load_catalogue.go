package storage

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// catalogueLoader reads the resident metrics and nodes of a file. Its work does not depend on the number
// of archived ones.
type catalogueLoader struct {
	*loadedFile
	view    *view
	groups  *archive.ResidentGroups
	metrics []*metric // sorted by number
	// recentCounters holds the series that may have been written in the last hour, but before ClusterFormat2.
	recentCounters []rows.SeriesRow
}

func (l *loadedFile) readCatalogue(tx *bbolt.Tx) error {
	c := newCatalogue()
	c.archiveVersion = l.state.archive.version
	c.metricCount, c.nodeCount = l.state.metricCount, l.state.nodeCount
	if l.cluster.ID != "" {
		c.recentSeries.baseWidth = l.cluster.Tiers.Base()
	}
	l.catalogue = c

	loader := &catalogueLoader{loadedFile: l, view: newFileView(&rows.Reader{Tx: tx}, c, l.cluster, l.state), groups: new(archive.ResidentGroups)}
	for _, step := range []func() error{
		loader.readArchive, loader.readNodes, loader.readMetrics, loader.readLiveness, loader.readGaps, loader.readTotals,
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func (l *catalogueLoader) readArchive() (err error) {
	if a := l.view.archive; a != nil {
		l.groups, err = a.ResidentGroups()
	}
	return err
}

// residentGroups yields the numbers of the resident node groups.
func (l *catalogueLoader) residentGroups(yield func(uint32) bool) {
	number := l.groups.Next(0)
	for number < countNodeGroups(l.state.nodeCount) && yield(number) {
		number = l.groups.Next(number + 1)
	}
}

func (l *catalogueLoader) readNodes() (err error) {
	c := l.catalogue
	c.nodeGroups = make([]*nodeGroup, countNodeGroups(l.state.nodeCount))
	c.nodeNumbersByID = make(map[string]uint32, len(slices.Collect(l.residentGroups))*rows.GroupSize)

	for number := range l.residentGroups {
		g := new(nodeGroup)
		if g.ids, err = readNodeIDs(l.view.tx, number, l.state.nodeCount); err == nil && l.view.archive != nil {
			g.bounds, err = l.view.archive.NodeBounds(number)
		}
		if err != nil {
			return err
		}

		before := len(c.nodeNumbersByID)
		c.addNodeGroup(number, g)
		if len(c.nodeNumbersByID) != before+len(g.ids) {
			return newDamagedError(rows.TableNodes, fmt.Sprint("nodes from ", number*rows.GroupSize), errors.New("a node is in the catalogue twice"))
		}
	}
	return nil
}

// scanMetricRecords calls fn for the records of the metrics that are not archived, in the order of their
// numbers. It checks that a file with the state s has no others.
func scanMetricRecords(tx *bbolt.Tx, s *state, fn func(number uint32, row rows.MetricRow) error) error {
	count := uint32(0)
	next := uint32(0)
	err := tx.Bucket([]byte(rows.TableMetrics)).ForEach(func(key, value []byte) error {
		number, row, err := parseMetricRecord(key, value)
		if err == nil && (number < next || number >= s.metricCount) {
			err = rows.ErrOrder
		}
		if err == nil && number > next && s.archive.metricCount == 0 {
			err = rows.ErrMissing
		}
		if err != nil {
			if s.archive.metricCount == 0 { // the key may be corrupt
				number = next
			}
			return newDamagedError(rows.TableMetrics, fmt.Sprint("metric ", number), err)
		}

		count++
		next = number + 1
		return fn(number, row)
	})
	if err != nil {
		return err
	}
	return checkRowCount(rows.TableMetrics, uint64(count), uint64(s.metricCount-s.archive.metricCount))
}

func parseMetricRecord(key, value []byte) (number uint32, row rows.MetricRow, err error) {
	if len(key) != 4 {
		return 0, row, fmt.Errorf("key has %d bytes, want 4", len(key))
	}

	payload, err := rows.VerifyChecksum(rows.TableMetrics, key, value)
	if err == nil {
		row, err = rows.ParseMetricRow(payload)
	}
	return binary.BigEndian.Uint32(key), row, err
}

func (l *catalogueLoader) readMetrics() error {
	c := l.catalogue
	hasAllSeries := true
	err := scanMetricRecords(l.view.tx, &l.state, func(n uint32, row rows.MetricRow) error {
		if c.metricsByName[row.Name] != nil {
			return newDamagedError(rows.TableMetrics, fmt.Sprint("metric ", n), fmt.Errorf("metric %q is in the catalogue twice", row.Name))
		}

		m := newMetric(row.Name, n)
		c.addResident(m)
		l.metrics = append(l.metrics, m)

		if row.Count > 0 {
			m.extendValueSpan(window.Span{From: row.First, To: row.Last + 1})
		}
		m.addLowResolutionSpans(row.LowResolutionSpans)

		hasAllSeries = l.readSeries(m, row.Nodes) && hasAllSeries
		return nil
	})
	if err != nil {
		return err
	}

	// If a series record is corrupt or missing, treat every node as a possible match. A query then
	// reaches the corrupt record and reports it.
	if !hasAllSeries {
		c.extendNodeTimeBounds(nil, allTime)
		for _, m := range l.metrics {
			m.nodeSetIncomplete = true
		}
	}

	// Widen the bounds for rows that a pending quarantine or release will move. The stored counters
	// do not include those rows yet.
	for _, r := range l.state.pendingRemovals {
		if m := c.metricsByNumber[r.destinationMetric]; r.isQuarantineOrRelease && m != nil {
			span := window.Span{From: r.span.From, To: min(r.span.To, r.affectedRowsEnd)}
			m.extendValueSpan(span)
			m.nodeSetIncomplete = true
			c.extendNodeTimeBounds(r.nodeSet, span)
		}
	}
	return nil
}

// readSeries reads which nodes a metric has, and when each has data. It may skip archived nodes. It
// reports whether the series agree with the number in the metric's record.
func (l *catalogueLoader) readSeries(m *metric, want uint32) bool {
	c := l.catalogue
	now := l.state.clockMs / 60_000
	nextWanted := func(node uint32) int64 {
		return max(int64(node), int64(l.groups.Next(node/rows.GroupSize))*rows.GroupSize)
	}

	count, skipped, err := scanSeries(l.view.seriesTable(), m.number, nextWanted, func(s rows.SeriesRow) error {
		c.addSeries(m, s.Node)
		g := c.groupOf(s.Node)
		if g == nil {
			return nil
		}
		g.bounds.AddValues(s.Node, window.Span{From: s.First, To: s.Last + 1})

		// A series that was last written before ClusterFormat2 has no liveness row.
		isBeforeLiveness := l.cluster.Format < ClusterFormat2 || l.state.livenessEnabledAt != 0
		if isBeforeLiveness && isRecentlyWritten(s.Last/60, now) && !m.holdsQuarantinedValues {
			l.recentCounters = append(l.recentCounters, s)
		}
		return nil
	})

	m.hasCorruptSeries = err != nil
	if count < want {
		m.unlistedNodes = skipped
	}
	return count == want || count < want && !skipped.Empty() && err == nil
}

// extendNodeTimeBounds adds a span to the time bounds of the resident nodes in an encoded set. An empty or
// corrupt set means all nodes.
func (c *catalogue) extendNodeTimeBounds(set []byte, span window.Span) {
	var nodes rows.NodeSet
	isAll := len(set) == 0 || nodes.Union(set, c.nodeCount) != nil

	for _, n := range c.nodeNumbersByID {
		if (isAll || nodes.Has(n)) && !span.Empty() {
			c.groupOf(n).bounds.Widen(n, span)
		}
	}
}

// readLiveness checks the liveness rows of the resident series, and rebuilds the in-memory index of
// recently written series from them.
func (l *catalogueLoader) readLiveness() error {
	if l.cluster.ID == "" {
		return nil
	}

	c := l.catalogue
	now := l.state.clockMs / 60_000
	err := l.eachResidentLivenessRow(func(k rows.LivenessKey, row *livenessRowUpdater) error {
		m := c.metricsByNumber[k.Metric]
		for slot := range rows.SetBits(row.Present) {
			for _, s := range row.Series[slot].Spans {
				c.extendLiveTimeBounds(m, k.Group*rows.GroupSize+uint32(slot), s)
			}
		}

		c.recentSeries.restoreFromRow(m, k.Group, &row.LivenessRow, now)
		return nil
	})
	if err != nil {
		return err
	}

	for _, s := range l.recentCounters { // the time of the last value serves as that of the write
		if m := c.metricsByNumber[s.Metric]; m.recentSeries.find(s.Node) == nil {
			c.recentSeries.recordWrite(m, s.Node, rows.LiveSpan{First: s.Last, Last: s.Last}, min(s.Last/60, now), federation.SenderUnknown)
		}
	}
	return nil
}

// eachResidentLivenessRow calls fn for the liveness rows of resident metrics and nodes. It gives the metrics
// the stored bounds of their other rows.
func (l *catalogueLoader) eachResidentLivenessRow(fn func(rows.LivenessKey, *livenessRowUpdater) error) error {
	if l.view.archive == nil {
		return scanLivenessTable(l.view.tx, &l.state, fn)
	}

	for _, m := range l.metrics {
		stored, err := l.view.archive.Liveness(m.number)
		if err != nil {
			return err
		}
		m.extendLiveness(stored)
	}

	cursor, err := l.view.livenessCursor()
	numbers := lists.Map(l.metrics, func(m *metric) uint32 { return m.number })
	row := new(livenessRowUpdater)
	visit := func(_ int, key, value []byte) error {
		k, err := row.loadStoredRow(&l.state, key, value)
		if err != nil {
			return err
		}
		return fn(k, row)
	}

	for group := range l.residentGroups {
		err = cmp.Or(err, joinLivenessRows(cursor, group, numbers, visit))
	}
	return err
}

// readGaps checks the gap rows of the resident metrics, and records their spans.
func (l *catalogueLoader) readGaps() error {
	if l.view.archive == nil {
		return scanGapTable(l.view.tx, &l.state, func(g rows.Gap) error {
			l.catalogue.metricsByNumber[g.Metric].addGapSpans(g.Span)
			return nil
		})
	}

	for _, m := range l.metrics {
		if err := scanGapsOfMetric(l.view.tx, &l.state, m.number, anyGap, func(g rows.Gap) { m.addGapSpans(g.Span) }); err != nil {
			return err
		}
	}
	return nil
}

// readTotalRecords adds all sets of totals and their totals to the catalogue, switched off.
func (l *loadedFile) readTotalRecords(tx *bbolt.Tx) error {
	c := l.catalogue
	for n := range l.state.numTotalSets {
		record, err := readTotalSet(tx, n)
		if err != nil {
			return err
		}

		c.newTotalSet(c.ensureFamily(record.Name), totalSetKey{record.Label, record.AcrossTargets, record.ByNode})
		l.totalSets = append(l.totalSets, storedTotalSet{TotalSet: record})
	}

	reader := new(metricRowReader)
	for n := range l.state.numTotals {
		row, err := reader.readTotal(tx, rows.FirstTotal+n)
		if err != nil {
			return err
		}

		if row.TotalSet >= l.state.numTotalSets || c.totalSets[row.TotalSet].totalsByLabelValue[row.Value] != nil || len(row.Ends) != len(l.cluster.Tiers) {
			return newDamagedError(rows.TableTotals, fmt.Sprint("total ", n), errors.New("invalid record of a total: it is a duplicate, refers to an unknown set of totals, or has the wrong number of tiers"))
		}
		c.newTotal(c.totalSets[row.TotalSet], row.Value)
	}
	return nil
}

// readTotals loads the totals, and assigns the metrics to those that are switched on.
func (l *catalogueLoader) readTotals() error {
	if err := l.readTotalRecords(l.view.tx); err != nil {
		return err
	}

	c := l.catalogue
	for n, g := range c.totalSets {
		if l.totalSets[n].Retired {
			continue
		}
		draft, err := l.draftTotals(g)
		if err != nil {
			return err
		}
		c.switchOnTotals(g, draft)
	}

	if len(c.totals) > int(l.state.numTotals) {
		return newDamagedError(rows.TableTotals, c.totals[l.state.numTotals].name, rows.ErrMissing)
	}
	return nil
}

// draftTotals combines the resident metrics of a set of totals with the stored summaries of the archived ones.
func (l *catalogueLoader) draftTotals(g *totalSet) (*totalsDraft, error) {
	metrics, err := l.view.readFamily(context.Background(), g.family.name, seesAllMetrics)
	if err != nil {
		return nil, err
	}

	draft := newTotalsDraft(g.totalSetKey)
	err = metrics.visitResident(anyTime, func(sets labelSets, positions *rows.NodeSet) error { return draft.add(l.catalogue, sets, positions) })
	if err != nil || l.view.archive == nil {
		return draft, err
	}

	for _, t := range g.totals {
		summary, err := l.view.archive.TotalSummary(t.number)
		if err != nil {
			return nil, err
		}
		if summary.First != "" {
			draft.merge(summary)
		}
	}
	return draft, nil
}
