package storage

import (
	"bytes"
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
	v := verifier{ctx: ctx, progress: progress, pages: true}
	err := boltfile.View(path, func(tx *bbolt.Tx, file *os.File) error { return v.check(tx, file) })
	return v.Report, err
}

// Check is CheckFile for the file of a member that runs, after a flush. Queries,
// Apply and flushes go on meanwhile, for which reason it leaves out whether each
// page that is not used is free.
func (db *DB) Check(ctx context.Context, progress func(records uint64)) (Report, error) {
	if err := db.Flush(ctx); err != nil {
		return Report{}, err
	}
	db.mu.RLock()
	gen, err := db.gen, db.usable()
	if err == nil && !gen.Acquire() {
		err = ErrClosed
	}
	db.mu.RUnlock()
	if err != nil {
		return Report{}, err
	}
	defer gen.Release()
	v := verifier{ctx: ctx, db: db, progress: progress}
	check := func(tx *bbolt.Tx) error { return v.check(tx, gen.Disk) }
	if err := fileops.Guard(func() error { return gen.View(check) }); err != nil {
		return Report{}, err
	}
	return v.Report, nil
}

// verifier checks every record of a file, and what no single one can tell: that all of
// them are there, and agree. The first that does not agree ends the second, since more
// would follow from it.
type verifier struct {
	Report
	ctx      context.Context
	db       *DB // nil for a file that nobody has open
	progress func(uint64)
	pages    bool // nobody writes, so that pages can be checked
	stop     error
	fault    *DamagedError // the first that does not agree

	loaded
	tx      *bbolt.Tx
	series  map[rows.SeriesKey]*rows.Counters // of the base tier's node rows
	metrics map[uint32]*rows.MetricRow        // of the base tier's fleet rows
	nodes   map[uint32]uint32                 // series by metric
	totals  []totalCheck

	// of the tier at hand
	tier         int
	width        window.Width
	fleet, node  int64                 // from when on it has rows
	ends         map[uint32]rows.Chain // of the metrics' fleet rows
	fleets, sums uint64                // values of its fleet rows that have node rows, and of those
	rest         []uint32              // nodes of the bucket at hand that are still to come
	sum          uint64                // values of its nodes so far
	at           rows.NodeKey          // the bucket
	want         uint64                // values of its fleet row
}

// progressEvery is how many records lie between two looks at the context.
const progressEvery = 4096

// seen counts a record.
func (v *verifier) seen() error {
	if v.Records++; v.Records%progressEvery != 0 {
		return nil
	}
	if v.progress != nil {
		v.progress(v.Records)
	}
	return v.alive()
}

// alive returns why the check has to end, and keeps it in stop.
func (v *verifier) alive() error {
	if v.stop = v.ctx.Err(); v.stop == nil && v.db != nil {
		select {
		case <-v.db.done:
			v.stop = v.db.stopped()
		default:
		}
	}
	return v.stop
}

// metaRecords are those of table meta, and the one of the producers. Like the
// names of nodes, and marks, they are checked when they are read.
const metaRecords = 5

// check fills in the report. Its error is for a file that cannot be checked.
func (v *verifier) check(tx *bbolt.Tx, file *os.File) error {
	// First of all, since nothing can be read without harm where it finds something.
	if err := boltfile.CheckPages(tx, file, v.pages, v.alive); err != nil {
		if v.stop == nil {
			v.found(damagedAt("all", "pages", err))
		}
		return v.stop
	}
	v.tx = tx
	err := fileops.Guard(func() error { return v.read(tx) })
	if err != nil && !errors.As(err, new(*DamagedError)) && !errors.Is(err, fileops.ErrPages) {
		return err // not a file of ours, or of another version
	}
	v.agree(func() error { return err })
	if err == nil {
		v.Records = uint64(v.state.nodes) + uint64(v.state.marks) + v.state.livenessRows + uint64(v.state.groupings) + uint64(v.state.totals) + metaRecords
		v.tables()
	} else {
		v.names = nil
		v.tablesAlone()
	}
	if v.stop != nil || v.fault == nil {
		return v.stop
	}
	for _, d := range v.Damaged {
		if d.Table == v.fault.Table {
			return nil // that one, most likely, or what follows from it
		}
	}
	v.found(v.fault) // every record is right by itself, and one is missing, or too many
	return nil
}

// agree notes what a check finds that no single record can tell.
func (v *verifier) agree(check func() error) {
	if v.fault != nil || v.stop != nil {
		return
	}
	if err := fileops.Guard(check); err != nil && !errors.As(err, &v.fault) {
		v.fault = damagedAt("all", "records", err)
	}
}

// found adds a damaged record to the report.
func (v *verifier) found(d *DamagedError) {
	v.fault = cmp.Or(v.fault, d)
	if len(v.Damaged) >= MaxDamaged {
		v.More++
		return
	}
	// What it names may lie in the mapping of the file.
	v.Damaged = append(v.Damaged, damagedAt(strings.Clone(d.Table), strings.Clone(d.Key), d.Err))
}

// tables checks all tables of a file whose names and state are right.
func (v *verifier) tables() {
	v.agree(func() (err error) {
		v.State, err = flushed(v.tx)
		return err
	})
	v.series, v.metrics, v.nodes = make(map[rows.SeriesKey]*rows.Counters), make(map[uint32]*rows.MetricRow), make(map[uint32]uint32)
	v.agree(v.beginTotals)
	for tier := range v.cluster.Tiers {
		v.tier, v.width = tier, v.cluster.Tiers[tier].Width
		v.fleet, v.node = v.state.dropped(true)[tier], v.state.dropped(false)[tier]
		v.ends = make(map[uint32]rows.Chain)
		v.fleets, v.sums, v.rest, v.sum, v.want = 0, 0, v.rest[:0], 0, 0
		v.each(rows.FleetTable(v.width), v.fleetRow)
		v.each(rows.NodeTable(v.width), v.nodeRow)
		v.agree(v.endBucket)
		v.agree(v.endTier)
		v.agree(v.endTotals)
	}
	v.each(rows.TableSeries, v.seriesRow)
	v.agree(v.endSeries)
	v.each(rows.TableMetrics, v.metricRow)
	v.agree(v.others)
}

// tablesAlone checks each record of a file by itself.
func (v *verifier) tablesAlone() {
	var tables []string
	if err := fileops.Guard(func() error {
		return v.tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
			tables = append(tables, string(name))
			return nil
		})
	}); err != nil {
		v.found(damagedAt("all", "tables", err))
	}
	for _, table := range tables {
		v.each(table, nil)
	}
}

// endTier checks that the fleet's rows hold as many values as those of the nodes, the ends
// of the chains, and that a tier holds as many values as the finer rows that it was
// rolled up from.
func (v *verifier) endTier() error {
	if v.fleets != v.sums {
		return damagedAt(rows.NodeTable(v.width), "all", fmt.Errorf("rows of %d values, the fleet rows have %d", v.sums, v.fleets))
	}
	table := rows.FleetTable(v.width)
	for n := range v.state.numbers {
		row, err := readMetricRow(v.tx, n)
		if err != nil {
			return err
		}
		want, got := row.Chain(v.tier), v.ends[n]
		if got.Some && (!want.Some || got.Last != want.Last) || !got.Some && want.Some && want.Last >= v.fleet {
			return damagedAt(table, fmt.Sprintf("metric %q", v.names.numbered(n).name), errors.New("the rows behind the last one are missing"))
		}
		if v.tier == 0 || n >= rows.FirstTotal { // a total is compared with its members
			continue
		}
		finer := v.tier - 1
		from, to := v.state.dropped(true)[finer], v.state.rolledUp[v.tier]
		if v.beingRemoved(n) {
			continue // the tiers are cleaned one after the other
		}
		coarse, fine := uint64(0), uint64(0)
		for _, c := range (&resolution{coarsened: row.Coarsened}).cut(window.Span{From: from, To: to}) {
			if c.low > finer {
				continue // the finer tier has none, since a node was deleted
			}
			more, err := v.values(v.tier, n, c.span.From, c.span.To)
			if err != nil {
				return err
			}
			coarse += more
			if more, err = v.values(finer, n, c.span.From, c.span.To); err != nil {
				return err
			}
			fine += more
		}
		if coarse != fine {
			return damagedAt(table, fmt.Sprintf("metric %q", row.Name), fmt.Errorf("%d values, the finer tier has %d", coarse, fine))
		}
	}
	return nil
}

// beingRemoved reports whether rows of a metric are still to go that its counters
// do not count any more.
func (v *verifier) beingRemoved(metric uint32) bool {
	return concernsAny(v.state.removals, func(n uint32) bool { return n == metric })
}

// values adds up the fleet rows of a metric in [from, to).
func (v *verifier) values(tier int, metric uint32, from, to int64) (sum uint64, err error) {
	for row, err := range rows.FleetRows(v.tx, v.cluster.Tiers[tier].Width, metric, window.Span{From: from, To: to}, false) {
		if err != nil {
			return 0, err
		}
		count, err := v.header(row.Sketch)
		if err != nil {
			return 0, err
		}
		sum += count
	}
	return sum, nil
}

// each checks every record of a table: with fn until something does not agree, and from
// then on by itself.
func (v *verifier) each(table string, fn func(table string, key, value []byte) error) {
	if v.stop != nil {
		return
	}
	one := func(key, value []byte) error {
		if err := v.seen(); err != nil {
			return err
		}
		if v.fault == nil {
			err := fn(table, key, value)
			if err == nil {
				return nil
			}
			v.fault = v.damagedKey(table, key, err)
		}
		if err := checkRecord(table, key, value); err != nil {
			v.found(v.damagedKey(table, key, err))
		}
		return nil
	}
	var b rows.Block
	var before []byte // the key of the record before
	err := fileops.Guard(func() error {
		t := v.tx.Bucket([]byte(table))
		switch {
		case t == nil:
			return nil
		case !rows.InBlocks(table):
			return t.ForEach(one)
		}
		return t.ForEach(func(key, value []byte) error {
			if err := b.Parse(table, key, value); err != nil {
				v.found(v.damagedKey(table, key, err))
				return v.seen()
			}
			return b.Each(func(key, value []byte) error {
				if before != nil && bytes.Compare(before, key) >= 0 {
					v.agree(func() error { return v.damagedKey(table, key, rows.ErrOrder) })
				}
				before = append(before[:0], key...)
				return one(key, value)
			})
		})
	})
	if err != nil && v.stop == nil {
		v.found(damagedAt(table, "pages", err))
	}
}
