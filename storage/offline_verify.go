package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"os"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Report is the result of checking a state file.
type Report struct {
	// State describes the file. It is the zero value if the meta records are corrupt.
	State FlushedState
	// Records is the number of records checked.
	Records uint64
	// Damaged lists the first MaxDamaged corrupt records, and More counts the rest.
	Damaged []*DamagedError
	More    int
}

// MaxDamaged is how many corrupt records a Report lists.
const MaxDamaged = 100

// VerifyFile checks a whole state file, which must not be open for writing, and returns its
// FlushedState or the first corruption. It checks the page structure, every checksum and digest, that keys
// refer to known metrics and nodes, that each bucket has the node rows listed in its fleet row, and
// that the counters match the rows.
func VerifyFile(path string) (FlushedState, error) {
	r, err := checkFile(context.Background(), path, nil)
	if err == nil && len(r.Damaged) > 0 {
		err = r.Damaged[0]
	}
	if err != nil {
		return FlushedState{}, fmt.Errorf("verify %s: %w", path, err)
	}
	return r.State, nil
}

// CheckFile performs the checks of VerifyFile and lists the corrupt records. progress, if not nil,
// is called periodically with the number of records checked. An error means that the file could not
// be checked; it is ErrLocked if a process has the file open.
func CheckFile(ctx context.Context, path string, progress func(records uint64)) (Report, error) {
	r, err := checkFile(ctx, path, progress)
	if err != nil {
		return Report{}, fmt.Errorf("check %s: %w", path, err)
	}
	return r, nil
}

func checkFile(ctx context.Context, path string, progress func(uint64)) (Report, error) {
	v := verifier{ctx: ctx, stopSignal: new(stopSignal), onProgress: progress}
	converted, err := v.migrateOldLayoutToCopy(path)
	if err != nil || len(v.Damaged) > 0 {
		return v.Report, err
	}
	err = boltfile.View(cmp.Or(converted, path), v.check)
	return v.Report, errors.Join(err, boltfile.RemoveCopy(converted))
}

// migrateOldLayoutToCopy returns the path of a converted copy if the file is from an earlier
// release. If it finds corruption, it adds that to the report and returns "".
func (v *verifier) migrateOldLayoutToCopy(path string) (converted string, err error) {
	g, err := boltfile.OpenToRead(path)
	if err != nil || g.Check() != nil { // a failed Check closes the file
		return "", nil //nolint:nilerr // the main check reports the error
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	if !hasOldLayout(g) {
		return "", nil
	}
	c := newLayoutMigration(v.ctx, g)
	c.onCorrupt = func(d *DamagedError) error { v.addCorruptRecord(d); return nil }
	if v.onProgress != nil {
		c.onProgress = func() { v.onProgress(0) } // records are counted later, in the converted copy
	}
	converted, err = migrateToTempFile(c)
	var damaged *DamagedError
	switch {
	case errors.As(err, &damaged):
		v.addCorruptRecord(damaged)
	case errors.Is(err, fileops.ErrPages):
		v.addCorruptRecord(newDamagedError(c.currentTable, "pages", err))
	case err != nil || len(v.Damaged) == 0:
		return converted, err
	default:
		v.Records = c.recordCount
		err = g.View(func(tx *bbolt.Tx) (err error) { v.State, err = readFlushedState(tx); return err })
		if errors.As(err, &damaged) {
			v.addCorruptRecord(damaged)
			err = nil
		}
		return "", errors.Join(err, os.Remove(converted))
	}
	return "", nil
}

// verifier checks each record of a file, and also that the records are complete and consistent with
// each other. The consistency checks stop at the first failure, because later ones would follow
// from it.
type verifier struct {
	Report
	ctx                context.Context
	stopSignal         *stopSignal
	onProgress         func(uint64)
	betweenSteps       func() error // may be nil; an error aborts the check
	abortErr           error
	firstInconsistency *DamagedError // the first failed consistency check

	// The catalogue of the file has only its totals, so that the memory does not grow with its history. It is
	// nil if the file cannot be loaded.
	loadedFile
	view                     *view
	residentMetrics          rows.NodeSet
	removedMetrics           rows.NodeSet // see hasPendingRemoval
	steps                    uint64
	tx                       *bbolt.Tx
	recomputedSeriesCounters map[rows.SeriesKey]rows.Counters // counters recomputed from the base tier's node rows
	recomputedMetricRows     map[uint32]rows.Counters         // counters recomputed from the base tier's fleet rows
	unclaimedSeries          int64                            // stored series that no metric has counted yet
	totalChecks              []totalCheck
	labelNamesOfSet          [][]string // by the number of the set of totals
	rowReader                *rows.Reader
	fleetDropCutoffs         []int64 // per tier, the time from which fleet rows must exist
	// rollupSums holds for each tier its values minus those of the next finer tier, over the time for which both
	// have rows. Each metric has a random weight, so differences almost never cancel.
	rollupSums []uint64
	// foundEnds and expectedEnds count for each tier the first and last fleet rows of all metrics.
	foundEnds, expectedEnds []uint64

	// These describe the archived metrics.
	indexCheck     archive.IndexCheck
	placeholders   rows.NodeSet
	metricsToCount rows.NodeSet // their counters must be compared with the base rows and the series

	liveMetrics map[uint32]*checkedMetric // a bounded cache, which all tiers share

	*tierCheck // of the tier whose turn it is
}

// countRecord counts a record, and periodically reports progress and checks for cancellation.
func (v *verifier) countRecord() error {
	v.Records++
	return v.step()
}

// step is countRecord for work that does not count as a record.
func (v *verifier) step() error {
	if v.abortErr != nil { // the check of another tier has met it
		return v.abortErr
	}
	if v.steps++; v.steps%recordsPerProgressReport != 0 {
		return nil
	}
	return v.reportProgress()
}

func (v *verifier) reportProgress() error {
	if v.tx != nil {
		_ = boltfile.ReleaseMappedIn(v.tx) // otherwise the kernel reclaims the pages when it needs them
	}
	if v.onProgress != nil {
		v.onProgress(v.Records)
	}
	return v.checkAborted()
}

// checkAborted returns an error if the context is done or the DB has stopped, and stores it in
// abortErr.
func (v *verifier) checkAborted() error {
	if v.abortErr = v.stopSignal.checkAborted(v.ctx); v.abortErr == nil && v.betweenSteps != nil {
		v.abortErr = v.betweenSteps()
	}
	return v.abortErr
}

// metaRecordCount is the number of bookkeeping records: four in the meta table, and the row count
// of the deduplication table. Loading the file verifies them, along with producers, node IDs and
// marks.
const metaRecordCount = 5

// check runs the full check, and fills in the report. It returns an error only if the file cannot be checked.
func (v *verifier) check(tx *bbolt.Tx, file *os.File) error {
	// Check the pages first, because bbolt may crash on a corrupt one.
	if err := boltfile.CheckPages(tx, file, v.reportProgress); fileops.IsSystemError(err) {
		return err
	} else if err != nil {
		if v.abortErr == nil {
			v.addCorruptRecord(newDamagedError("all", "pages", err))
		}
		return v.abortErr
	}
	return v.checkRecords(tx)
}

// checkRecords is check for a file whose pages are valid.
func (v *verifier) checkRecords(tx *bbolt.Tx) error {
	v.tx, v.rowReader = tx, &rows.Reader{Tx: tx}
	v.tierCheck = new(tierCheck) // reports of damage outside the tiers read its width too
	err := fileops.Guard(func() error { return v.readAndCheckCatalogue(tx) })
	if err != nil && !errors.As(err, new(*DamagedError)) && !errors.Is(err, fileops.ErrPages) {
		return err // the file is not a state file, or has an unsupported version
	}
	v.checkConsistency(func() error { return err })
	if err == nil {
		v.Records = uint64(v.state.nodeCount) + uint64(v.state.markCount) + v.state.livenessRowCount + v.state.gapRowCount + v.state.deleteRowCount +
			uint64(v.state.numTotalSets) + uint64(v.state.numTotals) + uint64(v.state.pendingRowCount) +
			uint64(v.storedProducers.RowCount()) + uint64(len(v.cluster.Tiers)) + metaRecordCount
		v.checkTables()
	} else {
		v.catalogue = nil
		v.checkRecordsInIsolation()
	}
	if v.abortErr != nil || v.firstInconsistency == nil {
		return v.abortErr
	}
	for _, d := range v.Damaged {
		if d.Table == v.firstInconsistency.Table {
			return nil // the inconsistency most likely follows from this corrupt record
		}
	}
	v.addCorruptRecord(v.firstInconsistency) // every record is valid, but one is missing or extra
	return nil
}

// checkConsistency runs a check across records and keeps its failure, unless an earlier one has
// failed.
func (v *verifier) checkConsistency(check func() error) {
	if v.firstInconsistency != nil || v.abortErr != nil {
		return
	}
	if err := fileops.Guard(check); err != nil && v.abortErr == nil && !errors.As(err, &v.firstInconsistency) {
		v.firstInconsistency = newDamagedError("all", "records", err)
	}
}

// addCorruptRecord adds a corrupt record to the report.
func (v *verifier) addCorruptRecord(d *DamagedError) {
	v.firstInconsistency = cmp.Or(v.firstInconsistency, d)
	if len(v.Damaged) >= MaxDamaged {
		v.More++
		return
	}
	// Copy the strings, which may point into the file's mapping.
	v.Damaged = append(v.Damaged, newDamagedError(strings.Clone(d.Table), strings.Clone(d.Key), d.Err))
}

// checkTables checks all tables of a file whose state was loaded successfully.
func (v *verifier) checkTables() {
	v.checkConsistency(func() (err error) {
		v.State, err = readFlushedState(v.tx)
		return err
	})
	v.recomputedSeriesCounters, v.recomputedMetricRows = make(map[rows.SeriesKey]rows.Counters), make(map[uint32]rows.Counters)
	v.fleetDropCutoffs = v.state.rowDropCutoffs(fleetRows)
	v.rollupSums = make([]uint64, len(v.cluster.Tiers))
	v.foundEnds = make([]uint64, len(v.cluster.Tiers))
	v.expectedEnds = make([]uint64, len(v.cluster.Tiers))

	v.checkArchiveBlocks()
	v.prepareTotalChecks()
	v.checkConsistency(v.surveyMetrics)
	v.checkTiers()
	v.checkBlocks(rows.TableSeries, v.checkSeriesRow, nil)
	v.checkConsistency(v.checkArchivedMetrics)
	v.checkConsistency(v.checkAllSeriesHaveCounters)
	v.checkValues(rows.TableMetrics, v.checkMetricRow)
	v.checkConsistency(v.checkAllSeriesHaveMetrics)
	v.checkConsistency(v.checkTableNamesAndCounts)
}

// checkRecordsInIsolation checks each record in isolation, for a file that could not be loaded.
func (v *verifier) checkRecordsInIsolation() {
	var tables []string
	if err := fileops.Guard(func() error {
		return v.tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
			tables = append(tables, string(name))
			return nil
		})
	}); err != nil {
		v.addCorruptRecord(newDamagedError("all", "tables", err))
	}
	for _, table := range tables {
		if rows.InBlocks(table) {
			v.checkBlocks(table, nil, nil)
		} else {
			v.checkValues(table, nil)
		}
	}
}

// hasPendingRemoval reports whether a pending delete or quarantine still has to rewrite rows of a
// metric, whose counters then differ from its rows.
func (v *verifier) hasPendingRemoval(metric uint32) bool {
	return v.removedMetrics.Has(metric)
}

// checkRecord checks one record. It normally uses checkInContext, which compares the record with
// other records. From the first inconsistency on, it uses checkAlone, which examines only the
// record itself. wrapErr adds the record's key to an error.
func (v *verifier) checkRecord(wrapErr func(error) *DamagedError, checkInContext, checkAlone func() error) error {
	if err := v.countRecord(); err != nil {
		return err
	}
	if v.firstInconsistency == nil {
		err := checkInContext()
		if err == nil {
			return nil
		}
		v.firstInconsistency = cmp.Or(v.firstInconsistency, wrapErr(err)) // another tier may have had a turn
	}
	if err := checkAlone(); err != nil {
		v.addCorruptRecord(wrapErr(err))
	}
	return nil
}

// checkTable runs the check of one table, and reports an error or panic as corrupt pages.
func (v *verifier) checkTable(name string, check func() error) {
	if v.abortErr != nil {
		return
	}
	if err := fileops.Guard(check); err != nil && v.abortErr == nil {
		v.addCorruptRecord(newDamagedError(name, "pages", err))
	}
}

// checkValues checks every record of a table of checksummed values.
func (v *verifier) checkValues(table string, fn func(table string, key, value []byte) error) {
	v.checkTable(table, func() error {
		t := v.tx.Bucket([]byte(table))
		if t == nil {
			return nil
		}
		return t.ForEach(func(key, value []byte) error {
			return v.checkRecord(func(err error) *DamagedError { return newDamagedError(table, "key "+rows.KeyText(key), err) },
				func() error { return fn(table, key, value) },
				func() error { _, err := rows.VerifyChecksum(table, key, value); return err })
		})
	})
}

// checkBlocks checks every block of a table and every record in it. checkRecord describes the two
// callbacks. checkAlone may be nil.
func (v *verifier) checkBlocks(table string, checkInContext, checkAlone func(rows.Record) error) {
	if checkAlone == nil {
		checkAlone = func(rows.Record) error { return nil }
	}
	v.checkTable(table, func() error {
		return v.rowReader.Blocks(table).Check(func(r rows.Record) error {
			return v.checkRecord(func(err error) *DamagedError { return v.rowError(table, r.Key, err) },
				func() error { return checkInContext(r) }, func() error { return checkAlone(r) })
		}, func(key []byte, err error) error { return v.reportCorruptBlock(table, key, err) })
	})
}

// checkFleetRows checks the fleet rows of the current tier.
func (v *verifier) checkFleetRows() {
	table := rows.FleetTable(v.width)
	v.checkTable(table, func() error {
		return v.rowReader.Fleet(v.width).Check(func(metric uint32, row rows.FleetRowAt) error {
			k := rows.Key{Start: row.Start, Metric: metric, Node: fleetRowNodeNumber}
			return v.checkRecord(func(err error) *DamagedError { return v.rowError(table, k, err) },
				func() error { return v.checkFleetRow(k, row.FleetRow) }, func() error { return checkSketch(row.Sketch) })
		}, v.reportCorruptBlock)
	})
}

func (v *verifier) checkRowKey(metric uint32, start int64) error {
	if !v.state.hasMetricRecord(metric) || start+int64(v.width) <= window.MinTime || start >= window.MaxTime || v.width.Floor(start) != start {
		return fmt.Errorf("invalid row key: metric %d, start %d", metric, start)
	}
	return nil
}

func (v *verifier) sketchValueCount(b []byte) (uint64, error) {
	h, err := sketch.ReadCompactHeader(b)
	switch {
	case err != nil:
		return 0, err
	case h.Precision != v.cluster.Precision:
		return 0, sketch.ErrPrecision
	case h.Count == 0:
		return 0, errors.New("row holds an empty sketch")
	}
	return h.Count, nil
}

func (v *verifier) checkFleetRow(k rows.Key, row rows.FleetRow) error {
	if err := v.checkRowKey(k.Metric, k.Start); err != nil {
		return err
	}
	if _, err := rows.CheckNodeSet(row.Set, v.state.nodeCount); err != nil {
		return err
	}
	count, err := v.sketchValueCount(row.Sketch)
	if err != nil {
		return err
	}
	if k.Start < v.fleetCutoff {
		return nil // the row has expired and will be dropped
	}

	m, err := v.loadMetric(k.Metric)
	if err != nil || k.Start < m.ruleCutoff {
		return err
	}
	ends := m.record.EndsOf(v.tier)
	if ends.Clip(window.Span{From: k.Start, To: k.Start + 1}).Empty() {
		return errFirstOrLastRowMissing
	}
	if k.Start == ends.First || k.Start == ends.Last {
		v.foundEnds[v.tier]++
	}

	if k.Start >= v.nodeCutoff && m.hasNodeRows {
		v.fleetRowValueCount += count
		if node, ok := v.omittedNode(row); ok {
			v.countNodeRow(rows.Key{Start: k.Start, Metric: k.Metric, Node: node}, m, count)
		}
	}
	v.addToTotalChecks(k, m, count)
	// A total skips the checks below. It is compared with the metrics that it includes.
	if k.Metric >= rows.FirstTotal {
		return nil
	}
	weighted := count * (maphash.Comparable(checkSeed, k.Metric) | 1)
	if v.isRollupComparable(v.tier, k.Metric, m.record.LowResolutionSpans, k.Start) {
		v.rollupSums[v.tier] += weighted
	}
	if v.isRollupComparable(v.tier+1, k.Metric, m.record.LowResolutionSpans, k.Start) {
		v.rollupSums[v.tier+1] -= weighted
	}
	if v.tier > 0 {
		return nil
	}
	counters := v.recomputedMetricRows[k.Metric]
	counters.Add(count, k.Start, false)
	v.recomputedMetricRows[k.Metric] = counters
	return nil
}

func (v *verifier) checkNodeRow(r rows.Record) error {
	k, value := r.Key, r.Value
	hasExpired, err := v.hasNodeRowExpired(k)
	if err != nil {
		return err
	}
	if hasExpired || v.state.isRowInPartialRollup(v.tier, v.width, k) {
		_, err := v.sketchValueCount(value)
		return err // the row has expired, or belongs to a partial rollup
	}
	if k.Start != v.currentBucketKey.Start || k.Metric != v.currentBucketKey.Metric || v.wantBucketValueCount == 0 {
		if err := v.finishBucketCheck(); err != nil {
			return err
		}
		if err := v.beginBucketCheck(k); err != nil {
			return err
		}
	}
	if len(v.nodesExpectedInBucket) == 0 || v.nodesExpectedInBucket[0] != k.Node {
		return fmt.Errorf("found a row of node %d, which is not the next node that the bucket's fleet row lists", k.Node)
	}
	v.nodesExpectedInBucket = v.nodesExpectedInBucket[1:]
	count, err := v.sketchValueCount(value)
	if err != nil {
		return err
	}
	v.bucketValueCount += count
	if v.isBucketCounted {
		return nil
	}

	m, err := v.loadMetric(k.Metric)
	if err == nil {
		v.countNodeRow(k, m, count)
	}
	return err
}

func (v *verifier) hasNodeRowExpired(k rows.Key) (bool, error) {
	if k.Start < v.nodeCutoff {
		return true, nil
	}

	m, err := v.loadMetric(k.Metric)
	return err == nil && k.Start < m.ruleCutoff, err
}

// omittedNode returns the node for which a fleet row also serves as the node row.
func (v *verifier) omittedNode(row rows.FleetRow) (uint32, bool) {
	node, ok := row.SoleNode()
	return node, ok && v.cluster.Format.omitsSoleNodeRows()
}

// countNodeRow adds a node row to the checks of its tier, its totals and its series.
func (v *verifier) countNodeRow(k rows.Key, m *checkedMetric, count uint64) {
	v.nodeRowValueCount += count
	v.addToTotalChecks(k, m, count)
	if v.tier > 0 || k.Metric >= rows.FirstTotal {
		return
	}
	s := v.recomputedSeriesCounters[rows.SeriesKey{Metric: k.Metric, Node: k.Node}]
	s.Add(count, k.Start, false)
	v.recomputedSeriesCounters[rows.SeriesKey{Metric: k.Metric, Node: k.Node}] = s
}

// beginBucketCheck reads a bucket's fleet row to learn which node rows must follow.
func (v *verifier) beginBucketCheck(k rows.Key) error {
	if err := v.checkRowKey(k.Metric, k.Start); err != nil {
		return err
	}
	if span := rows.ChunkBuckets * v.width; span.Floor(k.Start) != span.Floor(v.currentBucketKey.Start) || len(v.fleetCursorsByMetric) >= v.maxCachedMetrics() {
		// drop the cursors of earlier buckets, because each keeps a decoded block in memory
		clear(v.fleetCursorsByMetric)
	}
	cursor := v.fleetCursorsByMetric[k.Metric]
	if cursor == nil {
		cursor = new(v.rowReader.Fleet(v.width).Cursor(k.Metric))
		v.fleetCursorsByMetric[k.Metric] = cursor
	}
	row, err := cursor.Next(window.Span{From: k.Start, To: k.Start + 1})
	if row.Sketch == nil {
		return cmp.Or(err, errors.New("the bucket has no fleet row"))
	}
	if v.nodesExpectedInBucket, err = rows.AppendNumbers(v.nodesExpectedInBucket[:0], row.Set, v.state.nodeCount); err != nil {
		return err
	}
	v.wantBucketValueCount, err = v.sketchValueCount(row.Sketch)
	v.currentBucketKey, v.bucketValueCount = k, 0
	_, v.isBucketCounted = v.omittedNode(row.FleetRow)
	return err
}

func (v *verifier) finishBucketCheck() error {
	if len(v.nodesExpectedInBucket) > 0 {
		return fmt.Errorf("the row of node %d is missing", v.nodesExpectedInBucket[0])
	}
	if v.bucketValueCount != v.wantBucketValueCount {
		return fmt.Errorf("the node rows of a bucket hold %d values, but its fleet row holds %d", v.bucketValueCount, v.wantBucketValueCount)
	}
	return nil
}

// checkCounters compares stored counters with the counters recomputed from the retained rows. They
// are zero if there are no rows.
func (v *verifier) checkCounters(c, found rows.Counters) error {
	within := found.Count == 0 || found.Count <= c.Count && c.First <= found.First && found.Last <= c.Last
	if found == c || within && v.state.mayLackBaseRows(c.First) {
		return nil
	}
	return errors.New("the catalogue's value count or time range does not match the stored sketch rows")
}

func (v *verifier) checkSeriesRow(r rows.Record) error {
	row, err := v.rowReader.Series(v.state.nodeCount).Parse(r)
	if err != nil {
		return err
	}
	v.unclaimedSeries++
	return v.checkSeries(row.SeriesKey, row.Counters)
}

func (v *verifier) checkSeries(k rows.SeriesKey, c rows.Counters) error {
	if err := v.checkCounters(c, v.recomputedSeriesCounters[k]); err != nil && !v.hasPendingRemoval(k.Metric) {
		return err
	}
	delete(v.recomputedSeriesCounters, k)
	return nil
}

// checkAllSeriesHaveCounters checks that every series with rows has counters.
func (v *verifier) checkAllSeriesHaveCounters() error {
	maps.DeleteFunc(v.recomputedSeriesCounters, func(k rows.SeriesKey, _ rows.Counters) bool { return v.hasPendingRemoval(k.Metric) })
	if len(v.recomputedSeriesCounters) > 0 {
		return newDamagedError(rows.TableSeries, "counters", fmt.Errorf("%d series have sketch rows but no catalogue record", len(v.recomputedSeriesCounters)))
	}
	return nil
}

// checkAllSeriesHaveMetrics checks that the metrics have counted every stored series.
func (v *verifier) checkAllSeriesHaveMetrics() error {
	if v.unclaimedSeries != 0 {
		return newDamagedError(rows.TableSeries, "all", fmt.Errorf("%d series belong to no metric", v.unclaimedSeries))
	}
	return nil
}

func (v *verifier) checkMetricRow(_ string, key, value []byte) error {
	n, row, err := parseMetricRecord(key, value)
	if err != nil {
		return err
	}
	return v.checkMetric(n, &row, row.Nodes)
}

// checkMetric compares the record of a metric with its rows, and with the table of series.
func (v *verifier) checkMetric(n uint32, row *rows.MetricRow, wantSeries uint32) error {
	series := uint32(0)
	for _, err := range v.view.seriesTable().Of(n) {
		if err = cmp.Or(err, v.step()); err != nil {
			return err
		}
		series++
	}

	v.unclaimedSeries -= int64(series)
	if series != wantSeries {
		return seriesCountError(series, wantSeries)
	}

	found := v.recomputedMetricRows[n]
	if row.Count == 0 && found.Count == 0 || v.hasPendingRemoval(n) {
		return nil // the metric was deleted, or a delete is pending
	}
	return v.checkCounters(row.Counters, found)
}

// knownTables returns the tables that a file with this state may have, and whether it must have each.
func (l *loadedFile) knownTables() (isRequired map[string]bool) {
	isRequired = make(map[string]bool)
	required := []string{rows.TableMeta, rows.TableMetrics, rows.TableNodes, rows.TableSeries, rows.TableProducers}
	for _, t := range l.cluster.Tiers {
		required = append(required, rows.TierTables(t.Width)...)
	}

	if l.state.archive.exists() {
		required = append(required, archive.Tables()...)
		isRequired[rows.TableMarks] = false // it may keep only lists of edges
	}
	if l.state.numTotalSets > 0 {
		required = append(required, rows.TableTotalSets)
		isRequired[rows.TableTotals] = l.state.numTotals > 0
	}
	if l.state.markCount > 0 {
		required = append(required, rows.TableMarks)
	}
	if l.cluster.Format.separatesLayouts() {
		required = append(required, rows.TableMarks, rows.TableLayouts)
	}
	if l.state.pendingRowCount > 0 {
		required = append(required, rows.TablePending)
	}
	if l.state.gapRowCount > 0 {
		required = append(required, rows.TableGaps)
	}
	if l.state.deleteRowCount > 0 {
		required = append(required, rows.TableDeletes)
	}
	if l.state.livenessRowCount > 0 {
		required = append(required, rows.TableLiveness)
	}

	for _, table := range required {
		isRequired[table] = true
	}
	return isRequired
}

// checkTableNames looks for missing and unknown tables.
func (l *loadedFile) checkTableNames(tx *bbolt.Tx) error {
	isRequired := l.knownTables()
	for _, table := range slices.Sorted(maps.Keys(isRequired)) {
		if isRequired[table] && tx.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}

	return tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		if _, isKnown := isRequired[string(name)]; !isKnown || t == nil {
			return newDamagedError("all", "records", fmt.Errorf("table %q is not known", name))
		}
		return nil
	})
}

// checkTableNamesAndCounts looks for missing and unknown tables, and wrong record counts.
func (v *verifier) checkTableNamesAndCounts() error {
	if err := v.checkTableNames(v.tx); err != nil {
		return err
	}

	want := map[string]uint32{rows.TableMetrics: v.state.metricCount - v.state.archive.metricCount, rows.TableNodes: v.state.nodeCount, rows.TableProducers: uint32(v.storedProducers.RowCount()) + 1}
	want[rows.TableTotalSets], want[rows.TableTotals] = v.state.numTotalSets, v.state.numTotals
	want[rows.TableDeletes] = uint32(v.state.deleteRowCount)

	return v.tx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		n, counted := want[string(name)]
		if counted && uint32(t.Stats().KeyN) != n {
			return newDamagedError(string(name), "all", fmt.Errorf("table has %d records, want %d", t.Stats().KeyN, n))
		}
		return nil
	})
}

func checkSketch(compact []byte) error {
	_, err := sketch.ReadCompactHeader(compact)
	return err
}

// rowError returns the error for a corrupt record in a table of blocks. It names the metric, node
// and bucket if the key's numbers are valid.
func (v *verifier) rowError(table string, k rows.Key, err error) *DamagedError {
	text := "key " + rows.KeyText(k.Append(nil))
	if v.catalogue == nil || !rows.HoldsSketches(table) || !v.state.hasMetricRecord(k.Metric) {
		return newDamagedError(table, text, err)
	}

	id := window.AllNodes
	if k.Node < v.state.nodeCount {
		id = v.view.nodes.describe(k.Node)
	}
	return newDamagedError(table, text+": "+describeRow(v.view.describeMetric(k.Metric), id, window.Bucket{Start: k.Start, Width: v.width}), err)
}

// reportCorruptBlock reports an unreadable block, with the metric or time of its records. key is
// nil if the whole table is affected.
func (v *verifier) reportCorruptBlock(table string, key []byte, err error) error {
	text := "key " + rows.KeyText(key)
	switch k, bad := rows.ParseKey(key); {
	case key == nil:
		text = "all"
	case bad != nil || v.catalogue == nil:
	case table == rows.TableSeries && k.Start >= 0 && k.Start < int64(v.state.metricCount):
		text += fmt.Sprintf(": series of metric %q", v.view.describeMetric(uint32(k.Start)))
	case rows.HoldsSketches(table) && k.Start >= window.MinTime && k.Start < window.MaxTime:
		b := window.Bucket{Start: k.Start, Width: v.width}
		if table == rows.FleetTable(v.width) {
			b.Width *= rows.ChunkBuckets
		}
		text += fmt.Sprintf(": rows of bucket %v", b)
	}
	v.addCorruptRecord(newDamagedError(table, text, err))
	return v.countRecord()
}
