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

// Report is what a check of a file found.
type Report struct {
	// State is what the file holds; the zero value where the records that say so
	// are damaged.
	State FlushedState
	// Records is how many were looked at.
	Records uint64
	// Damaged are the first MaxDamaged that are not what was written, More how many
	// there are beyond those.
	Damaged []*DamagedError
	More    int
}

// MaxDamaged is how many damaged records a Report lists.
const MaxDamaged = 100

// VerifyFile reads a whole file that nobody else writes, and returns what it
// holds. It checks the structure of the pages, every checksum, that keys name
// something, that each bucket has the node rows which its fleet row counts, and
// that the counters are those of the rows.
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

// CheckFile reads a whole file that nobody writes, as VerifyFile does, and lists what is
// damaged. progress, unless it is nil, is told now and then how many records were looked
// at. The error is for a file that cannot be checked: ErrLocked where a process has it open.
func CheckFile(ctx context.Context, path string, progress func(records uint64)) (Report, error) {
	r, err := checkFile(ctx, path, progress)
	if err != nil {
		return Report{}, fmt.Errorf("check %s: %w", path, err)
	}
	return r, nil
}

func checkFile(ctx context.Context, path string, progress func(uint64)) (Report, error) {
	v := verifier{ctx: ctx, progress: progress, checkFreePages: true}
	converted, err := v.convertOld(path)
	if err != nil || len(v.Damaged) > 0 {
		return v.Report, err
	}
	err = boltfile.View(cmp.Or(converted, path), v.check)
	if converted != "" {
		err = errors.Join(err, os.Remove(converted))
	}
	return v.Report, err
}

// convertOld returns the path of a converted copy if a file is of an earlier release. It
// returns none if it has found damage, which it adds to the report.
func (v *verifier) convertOld(path string) (converted string, err error) {
	g, err := boltfile.OpenToRead(path)
	if err != nil || g.Check() != nil { // which closes it
		return "", nil //nolint:nilerr // the check proper reports it
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	if !hasOldLayout(g) {
		return "", nil
	}
	c := newConversion(v.ctx, g)
	c.onCorrupt = func(d *DamagedError) error { v.addCorrupt(d); return nil }
	if v.progress != nil {
		c.progress = func() { v.progress(0) } // the records are counted in the copy
	}
	converted, err = temporaryCopy(c)
	var damaged *DamagedError
	switch {
	case errors.As(err, &damaged):
		v.addCorrupt(damaged)
	case errors.Is(err, fileops.ErrPages):
		v.addCorrupt(newDamagedError(c.table, "pages", err))
	case err != nil || len(v.Damaged) == 0:
		return converted, err
	default:
		v.Records = c.records
		err = g.View(func(tx *bbolt.Tx) (err error) { v.State, err = readFlushedState(tx); return err })
		if errors.As(err, &damaged) {
			v.addCorrupt(damaged)
			err = nil
		}
		return "", errors.Join(err, os.Remove(converted))
	}
	return "", nil
}

// Check is CheckFile for the file of a member that runs, after a flush. Queries,
// Apply and flushes go on meanwhile, for which reason it leaves out whether each
// page that is not used is free.
func (db *DB) Check(ctx context.Context, progress func(records uint64)) (Report, error) {
	if err := db.Flush(ctx); err != nil {
		return Report{}, err
	}
	db.mu.RLock()
	file, err := db.file, db.checkUsable()
	if err == nil && !file.Acquire() {
		err = ErrClosed
	}
	db.mu.RUnlock()
	if err != nil {
		return Report{}, err
	}
	defer file.Release()
	v := verifier{ctx: ctx, db: db, progress: progress}
	check := func(tx *bbolt.Tx) error { return v.check(tx, file.Disk) }
	if err := fileops.Guard(func() error { return file.View(check) }); err != nil {
		return Report{}, err
	}
	return v.Report, nil
}

// verifier checks every record of a file, and what no single one can tell: that all of
// them are there, and agree. The first that does not agree ends the second, since more
// would follow from it.
type verifier struct {
	Report
	ctx            context.Context
	db             *DB // nil for a file that nobody has open
	progress       func(uint64)
	checkFreePages bool // nobody writes, so that pages can be checked
	abortErr       error
	inconsistency  *DamagedError // the first that does not agree

	loadedFile
	tx           *bbolt.Tx
	series       map[rows.SeriesKey]*rows.Counters // of the base tier's node rows
	metrics      map[uint32]*rows.MetricRow        // of the base tier's fleet rows
	nodes        map[uint32]uint32                 // series by metric
	totals       []totalCheck
	rows         *rows.Reader
	dropped      []int64                   // by tier: from when on it has fleet rows
	rollupChecks []map[uint32]*rollUpCheck // by tier and metric
	coarsened    map[uint32][]rows.Coarsened

	// of the tier at hand
	tier                    int
	width                   window.Width
	fleetCutoff, nodeCutoff int64                        // from when on it has rows
	ends                    map[uint32]rows.Ends         // of the metrics' fleet rows
	cursors                 map[uint32]*rows.FleetCursor // through these, beside the node rows of one span
	fleetValues, nodeValues uint64                       // values of its fleet rows that have node rows, and of those
	remainingNodes          []uint32                     // nodes of the bucket at hand that are still to come
	bucketValues            uint64                       // values of its nodes so far
	bucketKey               rows.Key                     // the bucket
	wantBucketValues        uint64                       // values of its fleet row
}

// rollUpCheck has the values of a metric in the time for which both a tier and the next finer one have rows.
type rollUpCheck struct{ coarse, fine uint64 }

// progressEvery is how many records lie between two looks at the context.
const progressEvery = 4096

// countRecord counts a record.
func (v *verifier) countRecord() error {
	if v.Records++; v.Records%progressEvery != 0 {
		return nil
	}
	if v.progress != nil {
		v.progress(v.Records)
	}
	return v.checkAborted()
}

// checkAborted returns why the check has to end, and keeps it in stop.
func (v *verifier) checkAborted() error {
	if v.abortErr = v.ctx.Err(); v.abortErr == nil && v.db != nil {
		select {
		case <-v.db.done:
			v.abortErr = v.db.stopReason()
		default:
		}
	}
	return v.abortErr
}

// metaRecords are the four that table meta always has, and the one that counts the rows of producers.
// Like these rows, the names of nodes, and marks, they are checked when they are read.
const metaRecords = 5

// check fills in the report. Its error is for a file that cannot be checked.
func (v *verifier) check(tx *bbolt.Tx, file *os.File) error {
	// First of all, since nothing can be read without harm where it finds something.
	if err := boltfile.CheckPages(tx, file, v.checkFreePages, v.checkAborted); err != nil {
		if v.abortErr == nil {
			v.addCorrupt(newDamagedError("all", "pages", err))
		}
		return v.abortErr
	}
	v.tx, v.rows = tx, &rows.Reader{Tx: tx}
	err := fileops.Guard(func() error { return v.read(tx) })
	if err != nil && !errors.As(err, new(*DamagedError)) && !errors.Is(err, fileops.ErrPages) {
		return err // not a file of ours, or of another version
	}
	v.checkConsistency(func() error { return err })
	if err == nil {
		v.Records = uint64(v.state.nodes) + uint64(v.state.marks) + v.state.livenessRows + uint64(v.state.groupings) + uint64(v.state.totals) +
			uint64(v.storedProducers.fileRows) + uint64(len(v.cluster.Tiers)) + metaRecords
		v.checkTables()
	} else {
		v.catalogue = nil
		v.checkRecordsOnly()
	}
	if v.abortErr != nil || v.inconsistency == nil {
		return v.abortErr
	}
	for _, d := range v.Damaged {
		if d.Table == v.inconsistency.Table {
			return nil // that one, most likely, or what follows from it
		}
	}
	v.addCorrupt(v.inconsistency) // every record is right by itself, and one is missing, or too many
	return nil
}

// checkConsistency notes what a check finds that no single record can tell.
func (v *verifier) checkConsistency(check func() error) {
	if v.inconsistency != nil || v.abortErr != nil {
		return
	}
	if err := fileops.Guard(check); err != nil && !errors.As(err, &v.inconsistency) {
		v.inconsistency = newDamagedError("all", "records", err)
	}
}

// addCorrupt adds a damaged record to the report.
func (v *verifier) addCorrupt(d *DamagedError) {
	v.inconsistency = cmp.Or(v.inconsistency, d)
	if len(v.Damaged) >= MaxDamaged {
		v.More++
		return
	}
	// What it names may lie in the mapping of the file.
	v.Damaged = append(v.Damaged, newDamagedError(strings.Clone(d.Table), strings.Clone(d.Key), d.Err))
}

// checkTables checks all tables of a file whose names and state are right.
func (v *verifier) checkTables() {
	v.checkConsistency(func() (err error) {
		v.State, err = readFlushedState(v.tx)
		return err
	})
	v.series, v.metrics, v.nodes = make(map[rows.SeriesKey]*rows.Counters), make(map[uint32]*rows.MetricRow), make(map[uint32]uint32)
	v.dropped = v.state.dropCutoffs(true)
	v.checkConsistency(v.readCoarsened)
	v.beginTotals()
	for tier := range v.cluster.Tiers {
		v.tier, v.width = tier, v.cluster.Tiers[tier].Width
		v.fleetCutoff, v.nodeCutoff = v.dropped[tier], v.state.dropCutoffs(false)[tier]
		v.ends, v.cursors = make(map[uint32]rows.Ends), make(map[uint32]*rows.FleetCursor)
		v.fleetValues, v.nodeValues, v.remainingNodes, v.bucketValues, v.wantBucketValues = 0, 0, v.remainingNodes[:0], 0, 0
		v.eachFleetRow()
		v.checkBlocks(rows.NodeTable(v.width), v.checkNodeRow, func(r rows.Record) error { return checkSketch(r.Value) })
		v.checkConsistency(v.endBucket)
		v.checkConsistency(v.endTier)
		v.checkConsistency(v.endTotals)
	}
	v.checkBlocks(rows.TableSeries, v.checkSeriesRow, nil)
	v.checkConsistency(v.endSeries)
	v.checkValues(rows.TableMetrics, v.checkMetricRow)
	v.checkConsistency(v.checkUnexpected)
}

// checkRecordsOnly checks each record of a file by itself.
func (v *verifier) checkRecordsOnly() {
	var tables []string
	if err := fileops.Guard(func() error {
		return v.tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
			tables = append(tables, string(name))
			return nil
		})
	}); err != nil {
		v.addCorrupt(newDamagedError("all", "tables", err))
	}
	for _, table := range tables {
		if rows.InBlocks(table) {
			v.checkBlocks(table, nil, nil)
		} else {
			v.checkValues(table, nil)
		}
	}
}

// endTier checks that the fleet's rows hold as many values as those of the nodes, the last
// row of each metric, and that a tier holds as many values as the finer rows that it was
// rolled up from.
func (v *verifier) endTier() error {
	if v.fleetValues != v.nodeValues {
		return newDamagedError(rows.NodeTable(v.width), "all", fmt.Errorf("rows of %d values, the fleet rows have %d", v.nodeValues, v.fleetValues))
	}
	table := rows.FleetTable(v.width)
	for n := range v.state.metricNumbers {
		row, err := readMetricRow(v.tx, n)
		if err != nil {
			return err
		}
		if !endsAgree(row.EndsOf(v.tier), v.ends[n], v.fleetCutoff) {
			return newDamagedError(table, fmt.Sprintf("metric %q", v.catalogue.byNumber(n).name), errEndsMissing)
		}
		// During a removal the tiers are cleaned one after the other.
		if c := v.rollupChecks[v.tier][n]; c != nil && c.coarse != c.fine && !v.beingRemoved(n) {
			return newDamagedError(table, fmt.Sprintf("metric %q", row.Name), fmt.Errorf("%d values, the finer tier has %d", c.coarse, c.fine))
		}
	}
	return nil
}

var errEndsMissing = errors.New("its first or last rows are missing")

// endsAgree compares the ends that the record of a metric names with those of its rows from a time on.
func endsAgree(named, found rows.Ends, from int64) bool {
	if found.Some {
		return named.Some && named.Last == found.Last && (named.First == found.First || named.First < from)
	}
	return !named.Some || named.Last < from
}

// readCoarsened prepares the comparison of the tiers.
func (v *verifier) readCoarsened() error {
	for range v.cluster.Tiers {
		v.rollupChecks = append(v.rollupChecks, make(map[uint32]*rollUpCheck))
	}
	v.coarsened = make(map[uint32][]rows.Coarsened)
	for _, m := range v.catalogue.metrics {
		if m.coarsened {
			row, err := readMetricRow(v.tx, m.number)
			if err != nil {
				return err
			}
			v.coarsened[m.number] = row.Coarsened
		}
	}
	return nil
}

// rollUpCheckOf returns the check that compares a tier with the next finer one, nil if these do not
// both have rows of a metric at a time.
func (v *verifier) rollUpCheckOf(tier int, metric uint32, start int64) *rollUpCheck {
	if tier == 0 || tier == len(v.rollupChecks) || start < v.dropped[tier-1] || start >= v.state.rolledUp[tier] || coarsenedTo(v.coarsened[metric], start) >= tier {
		return nil
	}
	c := v.rollupChecks[tier][metric]
	if c == nil {
		c = new(rollUpCheck)
		v.rollupChecks[tier][metric] = c
	}
	return c
}

// beingRemoved reports whether rows of a metric are still to go that its counters
// do not count any more.
func (v *verifier) beingRemoved(metric uint32) bool {
	return anyRemovalAffects(v.state.removals, func(n uint32) bool { return n == metric })
}

// checkRecord checks one record: with together until something does not agree, and from then on by
// itself. Their errors are about the record of a key.
func (v *verifier) checkRecord(damaged func(error) *DamagedError, together, alone func() error) error {
	if err := v.countRecord(); err != nil {
		return err
	}
	if v.inconsistency == nil {
		err := together()
		if err == nil {
			return nil
		}
		v.inconsistency = damaged(err)
	}
	if err := alone(); err != nil {
		v.addCorrupt(damaged(err))
	}
	return nil
}

// checkTable runs the check of one table.
func (v *verifier) checkTable(name string, check func() error) {
	if v.abortErr != nil {
		return
	}
	if err := fileops.Guard(check); err != nil && v.abortErr == nil {
		v.addCorrupt(newDamagedError(name, "pages", err))
	}
}

// checkValues checks every record of a table of sealed values.
func (v *verifier) checkValues(table string, fn func(table string, key, value []byte) error) {
	v.checkTable(table, func() error {
		t := v.tx.Bucket([]byte(table))
		if t == nil {
			return nil
		}
		return t.ForEach(func(key, value []byte) error {
			return v.checkRecord(func(err error) *DamagedError { return newDamagedError(table, "key "+rows.KeyText(key), err) },
				func() error { return fn(table, key, value) },
				func() error { _, err := rows.Unseal(table, key, value); return err })
		})
	})
}

// checkBlocks checks every block of a table, and its records as record does. alone may be nil.
func (v *verifier) checkBlocks(table string, together, alone func(rows.Record) error) {
	if alone == nil {
		alone = func(rows.Record) error { return nil }
	}
	v.checkTable(table, func() error {
		return v.rows.Blocks(table).Check(func(r rows.Record) error {
			return v.checkRecord(func(err error) *DamagedError { return v.rowError(table, r.Key, err) },
				func() error { return together(r) }, func() error { return alone(r) })
		}, func(key []byte, err error) error { return v.reportCorruptBlock(table, key, err) })
	})
}

// eachFleetRow checks the fleet rows of the tier at hand.
func (v *verifier) eachFleetRow() {
	table := rows.FleetTable(v.width)
	v.checkTable(table, func() error {
		return v.rows.Fleet(v.width).Check(func(metric uint32, row rows.FleetRowAt) error {
			k := rows.Key{Start: row.Start, Metric: metric, Node: allNodes}
			return v.checkRecord(func(err error) *DamagedError { return v.rowError(table, k, err) },
				func() error { return v.checkFleetRow(k, row.FleetRow) }, func() error { return checkSketch(row.Sketch) })
		}, v.reportCorruptBlock)
	})
}
