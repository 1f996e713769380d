package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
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
// FlushedState or the first corruption. It checks the page structure, every checksum, that keys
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
	v := verifier{ctx: ctx, stopSignal: new(stopSignal), onProgress: progress, shouldCheckFreePages: true}
	converted, err := v.migrateOldLayoutToCopy(path)
	if err != nil || len(v.Damaged) > 0 {
		return v.Report, err
	}
	err = boltfile.View(cmp.Or(converted, path), v.check)
	if converted != "" {
		err = errors.Join(err, os.Remove(converted))
	}
	return v.Report, err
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

// Check flushes, and then checks the open file as CheckFile does. Queries, Apply and flushes
// continue meanwhile. Flushes change the free list, so Check skips the test that every unused page
// is on it.
func (db *DB) Check(ctx context.Context, progress func(records uint64)) (Report, error) {
	if err := db.Flush(ctx); err != nil {
		return Report{}, err
	}
	file, err := db.acquireFile()
	if err != nil {
		return Report{}, err
	}
	defer file.Release()
	v := verifier{ctx: ctx, stopSignal: &db.stopSignal, onProgress: progress}
	if err := file.Read(func(tx *bbolt.Tx) error { return v.check(tx, file.Disk) }); err != nil {
		return Report{}, err
	}
	return v.Report, nil
}

// verifier checks each record of a file, and also that the records are complete and consistent with
// each other. The consistency checks stop at the first failure, because later ones would follow
// from it.
type verifier struct {
	Report
	ctx                  context.Context
	stopSignal           *stopSignal
	onProgress           func(uint64)
	shouldCheckFreePages bool // true if the file has no writer, so its free list is stable
	abortErr             error
	firstInconsistency   *DamagedError // the first failed consistency check

	loadedFile
	tx                       *bbolt.Tx
	recomputedSeriesCounters map[rows.SeriesKey]*rows.Counters // counters recomputed from the base tier's node rows
	recomputedMetricRows     map[uint32]*rows.MetricRow        // counters recomputed from the base tier's fleet rows
	seriesCountByMetric      map[uint32]uint32                 // number of series per metric
	totalChecks              []totalCheck
	rowReader                *rows.Reader
	fleetDropCutoffs         []int64                   // per tier, the time from which fleet rows must exist
	rollupChecks             []map[uint32]*rollupCheck // indexed by tier, then keyed by metric number
	lowResolutionByMetric    map[uint32][]rows.LowResolutionSpan

	// The fields below describe the tier being checked.
	tier                    int
	width                   window.Width
	fleetCutoff, nodeCutoff int64                // times from which fleet rows and node rows must exist
	firstAndLastRowByMetric map[uint32]rows.Ends // first and last fleet row found per metric
	// fleetCursorsByMetric finds the fleet row that belongs to each bucket of node rows.
	fleetCursorsByMetric map[uint32]*rows.FleetCursor
	// These two sums must match. They count the values in this tier's fleet rows and in its node
	// rows. Both exclude time whose node rows have expired.
	fleetRowValueCount, nodeRowValueCount uint64
	nodesExpectedInBucket                 []uint32 // nodes still expected in the current bucket
	bucketValueCount                      uint64   // values in the current bucket's node rows so far
	currentBucketKey                      rows.Key // key of the current bucket
	wantBucketValueCount                  uint64   // values in the current bucket's fleet row
}

// rollupCheck counts a metric's values in a tier and in the next finer one, over the time for which
// both have rows.
type rollupCheck struct{ valuesInTier, valuesInFinerTier uint64 }

// recordsPerProgressReport is the number of records between two progress reports and checks for
// cancellation.
const recordsPerProgressReport = 4096

// countRecord counts a record, and periodically reports progress and checks for cancellation.
func (v *verifier) countRecord() error {
	if v.Records++; v.Records%recordsPerProgressReport != 0 {
		return nil
	}
	if v.onProgress != nil {
		v.onProgress(v.Records)
	}
	return v.checkAborted()
}

// checkAborted returns an error if the context is done or the DB has stopped, and stores it in
// abortErr.
func (v *verifier) checkAborted() error {
	v.abortErr = v.stopSignal.checkAborted(v.ctx)
	return v.abortErr
}

// metaRecordCount is the number of bookkeeping records: four in the meta table, and the row count
// of the deduplication table. Loading the file verifies them, along with producers, node IDs and
// marks.
const metaRecordCount = 5

// check fills in the report. It returns an error only if the file cannot be checked.
func (v *verifier) check(tx *bbolt.Tx, file *os.File) error {
	// Check the pages first, because bbolt may crash on a corrupt one.
	if err := boltfile.CheckPages(tx, file, v.shouldCheckFreePages, v.checkAborted); err != nil {
		if v.abortErr == nil {
			v.addCorruptRecord(newDamagedError("all", "pages", err))
		}
		return v.abortErr
	}
	v.tx, v.rowReader = tx, &rows.Reader{Tx: tx}
	err := fileops.Guard(func() error { return v.read(tx) })
	if err != nil && !errors.As(err, new(*DamagedError)) && !errors.Is(err, fileops.ErrPages) {
		return err // the file is not a state file, or has an unsupported version
	}
	v.checkConsistency(func() error { return err })
	if err == nil {
		v.Records = uint64(v.state.nodeCount) + uint64(v.state.markCount) + v.state.livenessRowCount + v.state.gapRowCount +
			uint64(v.state.numTotalSets) + uint64(v.state.numTotals) +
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
	if err := fileops.Guard(check); err != nil && !errors.As(err, &v.firstInconsistency) {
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

// checkTables checks all tables of a file whose catalogue and state were loaded successfully.
func (v *verifier) checkTables() {
	v.checkConsistency(func() (err error) {
		v.State, err = readFlushedState(v.tx)
		return err
	})
	v.recomputedSeriesCounters, v.recomputedMetricRows, v.seriesCountByMetric = make(map[rows.SeriesKey]*rows.Counters), make(map[uint32]*rows.MetricRow), make(map[uint32]uint32)
	v.fleetDropCutoffs = v.state.rowDropCutoffs(true)
	v.checkConsistency(v.prepareRollupChecks)
	v.prepareTotalChecks()
	for tier := range v.cluster.Tiers {
		v.tier, v.width = tier, v.cluster.Tiers[tier].Width
		v.fleetCutoff, v.nodeCutoff = v.fleetDropCutoffs[tier], v.state.rowDropCutoffs(false)[tier]
		v.firstAndLastRowByMetric, v.fleetCursorsByMetric = make(map[uint32]rows.Ends), make(map[uint32]*rows.FleetCursor)
		v.fleetRowValueCount, v.nodeRowValueCount, v.nodesExpectedInBucket, v.bucketValueCount, v.wantBucketValueCount = 0, 0, v.nodesExpectedInBucket[:0], 0, 0
		v.checkFleetRows()
		v.checkBlocks(rows.NodeTable(v.width), v.checkNodeRow, func(r rows.Record) error { return checkSketch(r.Value) })
		v.checkConsistency(v.finishBucketCheck)
		v.checkConsistency(v.finishTierChecks)
		v.checkConsistency(v.finishTotalChecks)
	}
	v.checkBlocks(rows.TableSeries, v.checkSeriesRow, nil)
	v.checkConsistency(v.checkAllSeriesHaveCounters)
	v.checkValues(rows.TableMetrics, v.checkMetricRow)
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

// finishTierChecks runs the checks for a whole tier. Fleet rows and node rows must hold the same
// number of values, each metric's first and last row must exist, and the tier must hold as many
// values as the finer rows it was rolled up from.
func (v *verifier) finishTierChecks() error {
	if v.fleetRowValueCount != v.nodeRowValueCount {
		return newDamagedError(rows.NodeTable(v.width), "all", fmt.Errorf("node rows hold %d values, but the fleet rows hold %d", v.nodeRowValueCount, v.fleetRowValueCount))
	}
	table := rows.FleetTable(v.width)
	for n := range v.state.metricNumbers {
		row, err := readMetricRow(v.tx, n)
		if err != nil {
			return err
		}
		if !firstAndLastRowsMatch(row.EndsOf(v.tier), v.firstAndLastRowByMetric[n], v.fleetCutoff) {
			return newDamagedError(table, fmt.Sprintf("metric %q", v.catalogue.metricOrTotalByNumber(n).name), errFirstOrLastRowMissing)
		}
		// While a delete is pending, it may have reached only some of the tiers.
		if c := v.rollupChecks[v.tier][n]; c != nil && c.valuesInTier != c.valuesInFinerTier && !v.hasPendingRemoval(n) {
			return newDamagedError(table, fmt.Sprintf("metric %q", row.Name), fmt.Errorf("tier holds %d values, but the finer tier holds %d", c.valuesInTier, c.valuesInFinerTier))
		}
	}
	return nil
}

var errFirstOrLastRowMissing = errors.New("the metric's first or last rows are missing")

// firstAndLastRowsMatch reports whether a metric's first and last row are where its catalogue
// record says. The arguments are the bounds in the record, the bounds found in the file, and the
// retention cutoff. Rows before the cutoff may be absent.
func firstAndLastRowsMatch(named, found rows.Ends, from int64) bool {
	if found.Exists {
		return named.Exists && named.Last == found.Last && (named.First == found.First || named.First < from)
	}
	return !named.Exists || named.Last < from
}

// prepareRollupChecks prepares to compare each tier with the next finer one. It loads the spans
// that the comparison must skip, because a delete or quarantine made their finer fleet rows
// unusable.
func (v *verifier) prepareRollupChecks() error {
	for range v.cluster.Tiers {
		v.rollupChecks = append(v.rollupChecks, make(map[uint32]*rollupCheck))
	}
	v.lowResolutionByMetric = make(map[uint32][]rows.LowResolutionSpan)
	for _, m := range v.catalogue.metrics {
		if m.hasLowResolutionSpans {
			row, err := readMetricRow(v.tx, m.number)
			if err != nil {
				return err
			}
			v.lowResolutionByMetric[m.number] = row.LowResolutionSpans
		}
	}
	return nil
}

// rollupCheckOf returns the counters that compare a metric's values in a tier and in the next finer
// one. It returns nil if the two tiers cannot be compared at the given time, because one of them
// need not have rows there.
func (v *verifier) rollupCheckOf(tier int, metric uint32, start int64) *rollupCheck {
	if tier == 0 || tier == len(v.rollupChecks) || start < v.fleetDropCutoffs[tier-1] || start >= v.state.rolledUpUntil[tier] || finestTierAfterDeletes(v.lowResolutionByMetric[metric], start) >= tier {
		return nil
	}
	c := v.rollupChecks[tier][metric]
	if c == nil {
		c = new(rollupCheck)
		v.rollupChecks[tier][metric] = c
	}
	return c
}

// hasPendingRemoval reports whether a pending delete or quarantine still has to rewrite rows of a
// metric, whose counters then differ from its rows.
func (v *verifier) hasPendingRemoval(metric uint32) bool {
	return anyRemovalAffects(v.state.pendingRemovals, func(n uint32) bool { return n == metric })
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
		v.firstInconsistency = wrapErr(err)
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
