package storage

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// loadedFile is the part of a state file that Open reads into memory.
type loadedFile struct {
	state                 state
	cluster               Cluster
	raftConfig            raftConfiguration
	catalogue             *catalogue
	storedProducers       *dedup.Stored
	marks                 *marks.Table
	totalSets             []storedTotalSet
	lowResolutionByMetric map[uint32][]rows.LowResolutionSpan // for verification

	// openCatalogue is set to verify the file of a running DB. To save memory, read then shares the
	// names of that catalogue, and builds no index of marks or of recent series.
	openCatalogue *catalogue
}

// loadFile loads a state file. It first creates the tables if the file is empty.
func loadFile(g *boltfile.File) (*loadedFile, error) {
	l, empty := new(loadedFile), false
	err := g.Read(func(tx *bbolt.Tx) error {
		name, _ := tx.Cursor().First()
		empty = name == nil && tx.ID() <= 1 // after a commit, a file without tables is damaged
		return nil
	})
	if empty {
		err = fileops.Guard(func() error { return g.Update(createTables) })
	}
	if err != nil {
		return nil, err
	}
	return l, g.Read(l.read)
}

func createTables(tx *bbolt.Tx) error {
	for _, name := range []string{rows.TableMeta, rows.TableMetrics, rows.TableNodes, rows.TableProducers} {
		if _, err := tx.CreateBucket([]byte(name)); err != nil {
			return err
		}
	}
	w := newRowWriter(tx)
	w.CreateBlocks(rows.TableSeries)
	w.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, 0))
	w.Put(rows.TableMeta, []byte(metaKeyState), new(state).append(nil))
	// Write empty values, so that a missing key always means corruption.
	w.Put(rows.TableMeta, []byte(metaKeyCluster), nil)
	w.Put(rows.TableMeta, []byte(metaKeyConfiguration), nil)
	dedup.NewStored(dedup.NewTable()).Write(w)
	return w.Err
}

var errNoMetaTable = errors.New("not a state file: it has no meta table")

// read loads everything except the sketch rows.
func (l *loadedFile) read(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(rows.TableMeta)) == nil {
		return errNoMetaTable
	}
	_, err := readFormat(tx) // check the format first: a newer one may change any other record
	if err != nil {
		return err
	}
	if l.state, err = readState(tx); err != nil {
		return err
	}
	if l.cluster, err = readCluster(tx); err != nil {
		return err
	}
	if n := len(l.state.rolledUpUntil); n != len(l.cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaKeyState, fmt.Errorf("record has %d tiers, want %d", n, len(l.cluster.Tiers)))
	}
	if l.raftConfig, err = readConfiguration(tx); err != nil {
		return err
	}
	l.raftConfig.encoded = append([]byte(nil), l.raftConfig.encoded...)
	for _, read := range []func(*bbolt.Tx) error{l.readCatalogue, l.readTotals, l.readLiveness, l.readGaps} {
		if err := read(tx); err != nil {
			return err
		}
	}
	if l.storedProducers, err = readProducers(tx); err != nil {
		return err
	}
	if l.openCatalogue != nil {
		err = marks.Check(tx, l.state.markCount, damagedIn(rows.TableMarks))
	} else {
		l.marks, err = marks.Load(tx, l.state.markCount, damagedIn(rows.TableMarks))
	}
	if err != nil {
		return err
	}
	return tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		if rows.HoldsSketches(string(name)) {
			return nil
		}
		if err := rows.CheckDigest(t); err != nil {
			return newDamagedError(string(name), "all", err)
		}
		return nil
	})
}

// readIndexAndProducers loads these parts of a closed file, as far as they are readable.
func (l *loadedFile) readIndexAndProducers(path string) error {
	file, err := boltfile.OpenToRead(path)
	if err == nil {
		err = file.Check()
	}
	if err != nil {
		return err
	}
	err = file.Read(func(tx *bbolt.Tx) error {
		s, err := readState(tx)
		if err != nil {
			return err
		}
		l.state.index, l.state.term = s.index, s.term
		producers, err := readProducers(tx)
		if err == nil {
			l.storedProducers = producers
		}
		return err
	})
	return errors.Join(err, file.Close())
}

func readProducers(tx *bbolt.Tx) (*dedup.Stored, error) {
	read := func(key []byte) ([]byte, error) { return readChecksummedValue(tx, rows.TableProducers, key) }
	return dedup.Load(read, damagedIn(rows.TableProducers))
}

// readCatalogue reads the metric names and node IDs, which are numbered without gaps.
func (l *loadedFile) readCatalogue(tx *bbolt.Tx) error {
	c, s := newCatalogue(), &l.state
	l.catalogue, l.lowResolutionByMetric = c, make(map[uint32][]rows.LowResolutionSpan)
	for _, table := range []string{rows.TableMetrics, rows.TableNodes, rows.TableSeries, rows.TableProducers} {
		if tx.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	var key []byte
	var known []*metric
	if l.openCatalogue != nil {
		known, _ = l.openCatalogue.names()
	}
	series := 0
	for n := range s.metricCount {
		row, err := readMetricRow(tx, n)
		if err != nil {
			return err
		}
		if c.metricsByName[row.Name] != nil {
			return newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %d", n), fmt.Errorf("metric %q is in the catalogue twice", row.Name))
		}
		if int(n) < len(known) && known[n].name == row.Name {
			row.Name = known[n].name
		}
		m := c.addMetric(row.Name)
		series += int(row.Nodes)
		if row.Count > 0 {
			m.extendValueSpan(window.Span{From: row.First, To: row.Last + 1})
		}
		for _, h := range row.LowResolutionSpans {
			m.extendValueSpan(h.Span)
			c.markLowResolution(m)
			l.lowResolutionByMetric[n] = row.LowResolutionSpans
		}
	}
	for n := range s.nodeCount {
		key = rows.NumberKey(key[:0], n)
		b, err := rows.VerifyChecksum(rows.TableNodes, key, tx.Bucket([]byte(rows.TableNodes)).Get(key))
		var id string
		if err == nil {
			id, err = rows.ParseNodeRow(b)
		}
		if err != nil {
			return newDamagedError(rows.TableNodes, fmt.Sprintf("node %d", n), err)
		}
		if _, isNew := c.ensureNode(id); !isNew {
			return newDamagedError(rows.TableNodes, fmt.Sprintf("node %d", n), fmt.Errorf("node %q is in the catalogue twice", id))
		}
	}
	// Widen the bounds for rows that a pending quarantine or release will move. The stored counters
	// do not include those rows yet.
	for _, r := range s.pendingRemovals {
		if r.isQuarantineOrRelease && int(r.destinationMetric) < len(c.metrics) {
			span := window.Span{From: r.span.From, To: min(r.span.To, r.affectedRowsEnd)}
			c.metrics[r.destinationMetric].extendValueSpan(span)
			c.metrics[r.destinationMetric].nodeSetIncomplete = true
			c.extendNodeTimeBounds(r.nodeSet, span)
		}
	}
	c.loadSeries(tx, series)
	return nil
}

// loadSeries reads from the file which nodes each metric has, and when each node has data. missing
// starts as the number of series in the metrics' records.
//
// If a series record is corrupt or missing, the catalogue treats every node as a
// possible match. A query then reaches the corrupt record and reports it.
func (c *catalogue) loadSeries(tx *bbolt.Tx, missing int) {
	series := (&rows.Reader{Tx: tx}).Series(c.nodes.Len())
	for _, m := range c.metrics {
		for s, err := range series.Of(m.number) {
			m.hasCorruptSeries = err != nil
			if err == nil {
				c.addSeries(m, s.Node)
				c.nodeTimeBounds.Widen(s.Node, s.First, s.Last)
				missing--
			}
		}
	}
	if missing != 0 {
		c.extendNodeTimeBounds(nil, allTime)
		for _, m := range c.metrics {
			m.nodeSetIncomplete = true
		}
	}
}

// extendNodeTimeBounds adds a span to the time bounds of an encoded set of nodes. An empty or
// corrupt set means all nodes.
func (c *catalogue) extendNodeTimeBounds(set []byte, span window.Span) {
	if nodes, err := rows.AppendNumbers(nil, set, c.nodes.Len()); err == nil && len(nodes) > 0 {
		for _, n := range nodes {
			c.nodeTimeBounds.Widen(n, span.From, span.To-1)
		}
		return
	}
	for n := range c.nodes.Len() {
		c.nodeTimeBounds.Widen(n, span.From, span.To-1)
	}
}

// readTotals loads the records of all totals into the catalogue, which must already contain the
// metrics.
func (l *loadedFile) readTotals(tx *bbolt.Tx) error {
	c := l.catalogue
	for n := range l.state.numTotalSets {
		record, err := readTotalSet(tx, n)
		if err != nil {
			return err
		}
		f, key := c.familiesByName[record.Name], totalSetKey{record.Label, record.AcrossTargets, record.ByNode}
		isUnknown := func(label string) bool { return f.labelIndexes[label] == nil }
		if f == nil || f.labelIndexes == nil || slices.ContainsFunc(key.labelNames(), isUnknown) {
			return newDamagedError(rows.TableTotalSets, fmt.Sprint("total set ", n), fmt.Errorf("catalogue has no metrics named %q with the label %q", record.Name, record.Label))
		}
		c.newTotalSet(f, key)
		l.totalSets = append(l.totalSets, storedTotalSet{TotalSet: record})
	}
	for n := range l.state.numTotals {
		row, err := new(metricRowReader).readTotal(tx, rows.FirstTotal+n)
		if err != nil {
			return err
		}
		if row.TotalSet >= l.state.numTotalSets || c.totalSets[row.TotalSet].totalsByLabelValue[row.Value] != nil || len(row.Ends) != len(l.cluster.Tiers) {
			return newDamagedError(rows.TableTotals, fmt.Sprint("total ", n), errors.New("invalid record of a total: it is a duplicate, refers to an unknown set of totals, or has the wrong number of tiers"))
		}
		c.newTotal(c.totalSets[row.TotalSet], row.Value)
	}
	for n, g := range c.totalSets {
		if !l.totalSets[n].Retired {
			c.switchOnTotals(g)
		}
	}
	if len(c.totals) > int(l.state.numTotals) {
		return newDamagedError(rows.TableTotals, c.totals[l.state.numTotals].name, rows.ErrMissing)
	}
	return nil
}

// readLiveness checks all liveness rows, and rebuilds the in-memory index of recently written
// series from them.
func (l *loadedFile) readLiveness(tx *bbolt.Tx) error {
	if l.cluster.ID == "" {
		return nil
	}
	active := &l.catalogue.recentSeries
	active.baseWidth = l.cluster.Tiers.Base()
	var updater livenessRowUpdater
	var n uint64
	indexer := active.metricsByNode.NewLoader(l.state.clockMs / 60_000)
	if table := tx.Bucket([]byte(rows.TableLiveness)); table != nil {
		err := table.ForEach(func(key, value []byte) error {
			k, err := rows.ParseLivenessKey(key)
			if err != nil {
				return livenessRowError(key, err)
			}
			if err := updater.loadRow(key, value); err != nil {
				return err
			}
			nodes := uint64(k.Group)*rows.GroupSize + uint64(bits.Len64(updater.Present))
			if updater.Present == 0 || k.Metric >= l.state.metricCount || nodes > uint64(l.state.nodeCount) {
				return livenessRowError(key, errors.New("the series is not in the catalogue"))
			}
			n++
			if l.openCatalogue != nil {
				return nil
			}
			indexer.AddRow(k, &updater.LivenessRow)
			for slot := range rows.SetBits(updater.Present) {
				for _, s := range updater.Series[slot].Spans {
					l.catalogue.extendLiveTimeBounds(l.catalogue.metrics[k.Metric], k.Group*rows.GroupSize+uint32(slot), s)
				}
			}
			active.restoreFromRow(l.catalogue.metrics[k.Metric], k.Group, &updater.LivenessRow, l.state.clockMs/60_000)
			return nil
		})
		if err != nil {
			return err
		}
	}
	indexer.Finish()
	if n != l.state.livenessRowCount {
		return newDamagedError(rows.TableLiveness, "all", fmt.Errorf("table has %d records, want %d", n, l.state.livenessRowCount))
	}
	if l.openCatalogue == nil && (l.cluster.Format < ClusterFormat2 || l.state.livenessEnabledAt != 0) {
		l.restoreSeriesFromCounters(tx)
	}
	return nil
}

// restoreSeriesFromCounters adds to the index the recently written series that have no liveness
// row, because they were last written before ClusterFormat2. It uses the time of their last value
// as the write time. Corrupt counters are skipped; readers of the metric report them.
func (l *loadedFile) restoreSeriesFromCounters(tx *bbolt.Tx) {
	active, now := &l.catalogue.recentSeries, l.state.clockMs/60_000
	series := (&rows.Reader{Tx: tx}).Series(l.state.nodeCount)
	for _, m := range l.catalogue.metrics {
		for s, err := range series.Of(m.number) {
			if err == nil && isRecentlyWritten(s.Last/60, now) && !m.holdsQuarantinedValues && m.recentSeries.find(s.Node) == nil {
				active.recordWrite(m, s.Node, rows.LiveSpan{First: s.Last, Last: s.Last}, min(s.Last/60, now))
			}
		}
	}
}

// readGaps checks all gap rows, and records their spans in the catalogue.
func (l *loadedFile) readGaps(tx *bbolt.Tx) error {
	var n uint64
	err := scanGaps(tx, &l.state, nil, func(g rows.Gap) bool {
		l.catalogue.metrics[g.Metric].addGapSpans(g.Span)
		n++
		return true
	})
	if err == nil && n != l.state.gapRowCount {
		return newDamagedError(rows.TableGaps, "all", fmt.Errorf("table has %d records, want %d", n, l.state.gapRowCount))
	}
	return err
}
