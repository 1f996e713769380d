package storage

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/layout1"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// A file of layout 1 is never read in place. It is
// converted into a new file, which is synced and then renamed over it. Until that rename the old
// file is unchanged, so a crash costs only time.

// migrationSuffix is added to the name of a file for its converted copy.
const migrationSuffix = ".migrate"

// migrationLogInterval is the time between two log messages about progress.
const migrationLogInterval = 5 * time.Second

// ErrNoRoom is returned if there is not enough free disk space to migrate a file of an earlier
// release.
var ErrNoRoom = errors.New("not enough free disk")

// MigrationBytes returns an upper bound on the free disk that Migrate needs. It is 0 for a file
// of the current layout, and for one that is missing, unreadable or open for writing.
func MigrationBytes(path string) int64 {
	g, err := boltfile.OpenToRead(path)
	if err != nil || g.Check() != nil { // a failed Check closes the file
		return 0
	}
	defer func() { _ = g.Close() }() // the file was only read
	if !hasOldLayout(g) {
		return 0
	}
	size, free := g.SizeAndFree()
	return maxMigratedSizeBytes(size - free)
}

// Migrate converts a state file of layout 1 to the current layout. The file must not be
// open. A current file is left unchanged. Open and Replace migrate automatically.
//
// It needs free disk space of about the size of the file, and checks that first. After an error or
// a crash the file is either unchanged or fully converted. log receives the progress, and may be nil.
func Migrate(ctx context.Context, path string, log *slog.Logger) error {
	if _, err := os.Stat(path); err != nil {
		return err
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	g, err := boltfile.Open(path, os.OpenFile)
	if err == nil {
		g, err = migrateIfNeeded(ctx, g, os.OpenFile, log)
	}
	if err != nil {
		return err
	}
	return g.Close()
}

// migrateIfNeeded returns g if it has the current layout, and otherwise the converted file that has
// replaced it. It closes g unless it returns it.
func migrateIfNeeded(ctx context.Context, g *boltfile.File, open boltfile.OpenFunc, log *slog.Logger) (*boltfile.File, error) {
	path := g.Path()
	if err := removeMigrationCopies(path); err != nil {
		log.Warn("cannot remove the temporary file of an interrupted migration", "path", path, "error", err)
	}
	if !hasOldLayout(g) {
		return g, nil
	}
	began, logged := time.Now(), time.Now()
	c := newLayoutMigration(ctx, g)
	c.onProgress = func() {
		if time.Since(logged) >= migrationLogInterval {
			logged = time.Now()
			log.Info("migrating the state file", "path", path, "table", c.currentTable, "percent", c.percentDone())
		}
	}
	var into *boltfile.File
	err := checkFreeSpace(filepath.Dir(path), c.usedBytes)
	if err == nil {
		log.Info("migrating the state file; earlier releases cannot open it once this is done", "path", path, "bytes", c.usedBytes)
		into, err = boltfile.Rewrite(path, path+migrationSuffix, open, c.run)
	}
	switch {
	case errors.As(err, new(*DamagedError)):
		err = fmt.Errorf("%w; the file is unchanged: continue with the previous release, "+
			`or keep its directory for "dmt salvage", and start this member from a backup or an empty directory`, err)
		fallthrough
	case err != nil:
		return nil, errors.Join(fmt.Errorf("migrate %s: %w", path, err), g.Close())
	}
	after, _ := into.SizeAndFree()
	log.Info("migrated the state file", "path", path, "before", c.usedBytes, "after", after, "took", time.Since(began))
	if err := g.Close(); err != nil {
		return nil, errors.Join(err, into.Close())
	}
	return into, nil
}

// removeMigrationCopies removes the converted copies that killed processes have left beside a file.
func removeMigrationCopies(path string) error {
	dir, name := filepath.Split(path)
	entries, err := os.ReadDir(filepath.Clean(dir))
	for _, e := range entries {
		rest, mine := strings.CutPrefix(e.Name(), name)
		number, isCopy := strings.CutSuffix(rest, migrationSuffix)
		if mine && isCopy && strings.Trim(number, ".0123456789") == "" {
			err = errors.Join(err, boltfile.RemoveCopy(dir+e.Name()))
		}
	}
	return err
}

// hasOldLayout reports whether a file needs migration. It is false if the format cannot be read;
// loading the file then reports the error.
func hasOldLayout(g *boltfile.File) (old bool) {
	err := g.Read(func(tx *bbolt.Tx) error {
		f, err := readFormat(tx)
		old = f.layout == layoutUnpacked
		return err
	})
	return err == nil && old
}

// freeDiskBytes returns the bytes available in a directory, or -1. Tests replace it.
var freeDiskBytes = func(dir string) int64 {
	free, _ := fileops.DiskSpace(dir)
	return free
}

const mebibyte = 1 << 20

// maxMigratedSizeBytes returns an upper bound on the size of the converted copy of a file with
// usedBytes of data. Large sketches do not shrink, and may fill their pages a little less.
func maxMigratedSizeBytes(usedBytes int64) int64 { return usedBytes + usedBytes/10 + mebibyte }

// checkFreeSpace returns ErrNoRoom unless dir has enough free space for the converted copy of
// usedBytes.
func checkFreeSpace(dir string, usedBytes int64) error {
	need := maxMigratedSizeBytes(usedBytes)
	if free := freeDiskBytes(dir); free >= 0 && free < need {
		return fmt.Errorf("%w: a converted copy needs up to %d MiB in %s, and %d MiB are free; the file is unchanged: free some space or enlarge the volume",
			ErrNoRoom, (need+mebibyte-1)/mebibyte, dir, free/mebibyte)
	}
	return nil
}

// migrateToTempFile converts the file of c into a temporary file, and returns its path. The copy is
// placed beside the original if possible, and otherwise in the system's temporary directory. The
// caller removes it.
func migrateToTempFile(c *layoutMigration) (path string, err error) {
	var file *os.File
	var dirErrs []error
	for _, dir := range []string{filepath.Dir(c.sourceFile.Path()), os.TempDir()} {
		if err = checkFreeSpace(dir, c.usedBytes); err == nil {
			file, err = os.CreateTemp(dir, filepath.Base(c.sourceFile.Path())+".*"+migrationSuffix)
		}
		dirErrs = append(dirErrs, err)
		if err == nil {
			break
		}
	}
	if err != nil {
		return "", fmt.Errorf("create a temporary converted copy to read a file of an older layout (set TMPDIR to use another directory): %w",
			errors.Join(dirErrs...))
	}
	path = file.Name()
	var into *boltfile.File
	if err = file.Close(); err == nil {
		into, err = boltfile.Open(path, os.OpenFile)
	}
	if err == nil {
		into.NoSync = true
		err = errors.Join(fileops.Guard(func() error { return c.run(into) }), into.Close())
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}

// openMigratedCopy closes a file of layout 1 and opens a converted copy. It returns the
// copy's path, or "" if the open copy could already be unlinked.
func openMigratedCopy(old *boltfile.File) (g *boltfile.File, path string, err error) {
	path, err = migrateToTempFile(newLayoutMigration(context.Background(), old))
	if err = errors.Join(err, old.Close()); err == nil {
		g, err = boltfile.OpenToRead(path)
	}
	if err != nil {
		return nil, "", errors.Join(err, boltfile.RemoveCopy(path))
	}
	if os.Remove(path) == nil {
		path = ""
	}
	return g, path, nil
}

// layoutMigration copies a file of layout 1 into an empty file. It
// verifies every record that it re-encodes, and that no fleet row is missing, so that new checksums
// do not hide old corruption. Other records keep their checksums.
type layoutMigration struct {
	ctx        context.Context
	sourceFile *boltfile.File
	onProgress func()                    // called periodically during the migration
	onCorrupt  func(*DamagedError) error // if this callback returns nil, the corrupt record is skipped
	bytesPerTx int64                     // input bytes per output transaction

	usedBytes, readBytes int64 // size of the old file's data, and how much has been read
	recordCount          uint64
	currentTable         string // name of the table being converted

	sourceTx         *bbolt.Tx
	state            state
	destFile         *boltfile.File
	writer           *rows.Writer
	committedBytes   int64 // value of readBytes at the last commit
	compactSketchBuf []byte
}

// migrationTxBytes is how much input is converted per transaction, which bounds the memory of a
// migration.
const migrationTxBytes = 16 << 20

func newLayoutMigration(ctx context.Context, from *boltfile.File) *layoutMigration {
	size, free := from.SizeAndFree()
	return &layoutMigration{
		ctx: ctx, sourceFile: from, usedBytes: size - free, bytesPerTx: migrationTxBytes,
		onProgress: func() {}, onCorrupt: func(d *DamagedError) error { return d },
	}
}

// percentDone estimates the progress. Pages are not full, so it ends below 100.
func (c *layoutMigration) percentDone() int64 { return min(99, 100*c.readBytes/max(1, c.usedBytes)) }

func (c *layoutMigration) run(into *boltfile.File) error {
	return c.sourceFile.View(func(tx *bbolt.Tx) error {
		c.sourceTx, c.destFile, c.currentTable = tx, into, "pages"
		alive := func() error { c.onProgress(); return c.ctx.Err() }
		if err := boltfile.CheckPages(tx, c.sourceFile.Disk, alive); fileops.IsSystemError(err) {
			return err
		} else if err != nil {
			return cmp.Or(c.ctx.Err(), error(newDamagedError("all", "pages", err)))
		}
		if err := c.beginTx(); err != nil {
			return err
		}
		// Rollback does nothing after a commit.
		defer func() { _ = c.writer.Tx.Rollback() }()
		if err := c.convert(); err != nil {
			return err
		}
		return c.commitTx()
	})
}

func (c *layoutMigration) beginTx() error {
	tx, err := c.destFile.Begin(true)
	if err == nil {
		c.writer = newRowWriter(tx)
	}
	return err
}

func (c *layoutMigration) commitTx() error {
	if err := c.writer.Flush(); err != nil {
		return err
	}
	c.committedBytes = c.readBytes
	if err := c.writer.Tx.Commit(); err != nil {
		return err
	}
	// A failure is harmless: the kernel reclaims the pages when it needs them.
	_, _ = c.sourceFile.ReleaseMapped(), c.destFile.ReleaseMapped()
	return nil
}

// commitIfDue counts a value of the old file, and begins a new transaction when one is due.
func (c *layoutMigration) commitIfDue(key, value []byte) error {
	const elementBytes = 16 // bbolt's overhead per key
	if c.readBytes += int64(elementBytes + len(key) + len(value)); c.readBytes-c.committedBytes < c.bytesPerTx {
		return c.writer.Err
	}
	c.onProgress()
	if err := cmp.Or(c.ctx.Err(), c.commitTx()); err != nil {
		return err
	}
	return c.beginTx()
}

// eachValue calls fn for each value of a table. An error from fn is reported as corruption.
func (c *layoutMigration) eachValue(table string, fn func(key, value []byte) error) error {
	t := c.sourceTx.Bucket([]byte(table))
	c.currentTable = table
	if t == nil {
		return nil
	}
	return t.ForEach(func(key, value []byte) error {
		return cmp.Or(c.countRecordAndReportError(key, fn(key, value)), c.commitIfDue(key, value))
	})
}

// countRecordAndReportError counts a record of the current table, and passes a non-nil err to
// onCorrupt.
func (c *layoutMigration) countRecordAndReportError(key []byte, err error) error {
	c.recordCount++
	if err == nil {
		return nil
	}
	return c.onCorrupt(newDamagedError(c.currentTable, "key "+rows.KeyText(key), err))
}

func (c *layoutMigration) convert() (err error) {
	if c.state, err = readState(c.sourceTx); err != nil {
		return err
	}
	cluster, err := readCluster(c.sourceTx)
	if err != nil {
		return err
	}
	for _, table := range []string{rows.TableMetrics, rows.TableSeries} {
		if c.sourceTx.Bucket([]byte(table)) == nil {
			return newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	if len(c.state.rolledUpUntil) != len(cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaKeyState, errors.New("number of tiers differs from the cluster settings"))
	}
	converted := []string{rows.TableSeries, rows.TableProducers}
	for _, t := range cluster.Tiers {
		converted = append(converted, rows.TierTables(t.Width)...)
	}
	if err := c.copyUnchangedTables(converted); err != nil {
		return err
	}
	c.writer.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, cluster.Format))
	if err := c.convertProducers(); err != nil {
		return err
	}
	if err := c.convertSeries(); err != nil {
		return err
	}
	for tier, t := range cluster.Tiers {
		c.writer.CreateTier(t.Width)
		if err := c.convertFleetRows(tier, t.Width); err != nil {
			return err
		}
		if err := c.convertNodeRows(t.Width); err != nil {
			return err
		}
	}
	return nil
}

// copyUnchangedTables copies the tables that are the same in both layouts.
func (c *layoutMigration) copyUnchangedTables(converted []string) error {
	return c.sourceTx.ForEach(func(name []byte, t *bbolt.Bucket) error {
		table := string(name)
		switch {
		case t == nil:
			return newDamagedError(table, "all", rows.ErrNoTable)
		case slices.Contains(converted, table):
			return nil
		}
		c.writer.Table(table)
		return c.eachValue(table, func(key, value []byte) error {
			c.writer.PutSealed(table, key, value) // value stays valid, because the old file is never remapped
			return nil
		})
	})
}

func (c *layoutMigration) convertProducers() error {
	b, err := readChecksummedValue(c.sourceTx, rows.TableProducers, layout1.ProducersKey)
	if err != nil {
		return err
	}
	table, err := dedup.Parse(b)
	if err != nil {
		return newDamagedError(rows.TableProducers, string(layout1.ProducersKey), err)
	}
	dedup.NewStored(table).Write(c.writer)
	return c.commitIfDue(nil, b)
}

// eachRecordInBlocks calls fn for each record of a table whose values are blocks of records. It
// returns an error if the keys do not ascend.
func (c *layoutMigration) eachRecordInBlocks(table string, fn func(key, value []byte) error) error {
	var before []byte
	return c.eachValue(table, func(key, value []byte) error {
		return layout1.EachRecord(table, key, value, func(key, value []byte) error {
			if bytes.Compare(before, key) >= 0 {
				return rows.ErrOrder
			}
			before = append(before[:0], key...)
			return fn(key, value)
		})
	})
}

func (c *layoutMigration) convertSeries() error {
	c.writer.CreateBlocks(rows.TableSeries)
	return c.eachRecordInBlocks(rows.TableSeries, func(key, value []byte) error {
		s, err := layout1.ParseSeries(key, value)
		if err == nil {
			c.writer.Series(c.state.nodeCount).Put(s.SeriesKey, s.Counters)
		}
		return err
	})
}

// convertNodeRows converts the node rows of a tier. It need not look for missing rows, because the
// fleet rows reveal them in either layout.
func (c *layoutMigration) convertNodeRows(w window.Width) error {
	return c.eachRecordInBlocks(rows.NodeTable(w), func(key, value []byte) error {
		k, err := rows.ParseKey(key)
		if err == nil {
			value, err = c.toCompactSketch(value)
		}
		if err == nil {
			c.writer.Nodes(w).Put(k, value)
		}
		return err
	})
}

// toCompactSketch verifies a sketch in standard encoding and returns its compact encoding, which is
// valid until the next call.
func (c *layoutMigration) toCompactSketch(encoded []byte) (_ []byte, err error) {
	// AppendCompact alone could mistake a corrupt first byte for the compact encoding.
	if _, err := sketch.ReadHeader(encoded); err != nil {
		return nil, err
	}
	c.compactSketchBuf, err = sketch.AppendCompact(c.compactSketchBuf[:0], encoded)
	return c.compactSketchBuf, err
}

// The old layout sorts fleet rows by metric. The new layout divides time into spans of
// rows.ChunkBuckets buckets, and sorts by span before metric. The migration therefore converts all
// metrics for one span before the next span, so that it only appends to the new tables.

// fleetMigrationProgress tracks the conversion of one metric's fleet rows.
type fleetMigrationProgress struct {
	metric                uint32
	nextRowStart          int64     // start of the bucket of the next row to convert
	packedSpanStart       int64     // start of the span of rows.ChunkBuckets buckets that contains the next row
	convertedFirstAndLast rows.Ends // first and last unexpired row converted so far
}

// fleetProgressHeap is a min-heap ordered by packedSpanStart and then by metric.
type fleetProgressHeap []*fleetMigrationProgress

func (h fleetProgressHeap) Len() int      { return len(h) }
func (h fleetProgressHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h fleetProgressHeap) Less(i, j int) bool {
	return cmp.Or(cmp.Compare(h[i].packedSpanStart, h[j].packedSpanStart), cmp.Compare(h[i].metric, h[j].metric)) < 0
}
func (h *fleetProgressHeap) Push(x any) { *h = append(*h, x.(*fleetMigrationProgress)) }
func (h *fleetProgressHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

// fleetRowMigration converts the fleet rows of one tier.
type fleetRowMigration struct {
	*layoutMigration
	width           window.Width
	retentionCutoff int64 // earlier rows have expired and may be missing
	cursor          *bbolt.Cursor
}

func (c *layoutMigration) convertFleetRows(tier int, w window.Width) error {
	c.currentTable = rows.FleetTable(w)
	// Run packing while the tables are still empty. Rows of finished spans are then written in
	// packed order at once, and need not be moved later.
	if _, _, err := c.writer.Fleet(w).Pack(c.state.lateDataCutoff(tier), c.state.lateDataCutoff(tier), 0); err != nil {
		return err
	}
	f := fleetRowMigration{layoutMigration: c, width: w, retentionCutoff: c.state.rowDropCutoffs(fleetRows)[tier]}
	all := make(map[uint32]*fleetMigrationProgress)
	var pending fleetProgressHeap
	if t := c.sourceTx.Bucket([]byte(c.currentTable)); t != nil {
		f.cursor = t.Cursor()
		for n := range c.state.metricNumbers {
			m := &fleetMigrationProgress{metric: n, nextRowStart: 2 * window.MinTime}
			if key, _ := f.cursor.Seek(layout1.FleetKey(n, m.nextRowStart)); f.advanceToKey(m, key) {
				all[n], pending = m, append(pending, m)
			}
		}
	}
	for heap.Init(&pending); len(pending) > 0; {
		more, err := f.convertChunk(pending[0])
		switch {
		case err != nil:
			return err
		case more:
			heap.Fix(&pending, 0)
		default:
			heap.Pop(&pending)
		}
	}
	return f.checkNoFleetRowsLost(tier, all)
}

// advanceToKey records key as the next row to convert for a metric. It returns false if the key is
// corrupt or belongs to another metric. If rows are lost that way, checkNoFleetRowsLost reports it
// later.
func (f *fleetRowMigration) advanceToKey(m *fleetMigrationProgress, key []byte) bool {
	metric, start, err := layout1.ParseFleetKey(key)
	if err != nil || metric != m.metric || start < m.nextRowStart {
		return false
	}
	m.nextRowStart, m.packedSpanStart = start, (rows.ChunkBuckets * f.width).Floor(start)
	return true
}

// convertChunk converts a metric's fleet rows in the span of rows.ChunkBuckets buckets that begins
// at m.packedSpanStart. It reports whether the metric has later rows.
func (f *fleetRowMigration) convertChunk(m *fleetMigrationProgress) (more bool, err error) {
	span := m.packedSpanStart
	for key, value := f.cursor.Seek(layout1.FleetKey(m.metric, m.nextRowStart)); f.advanceToKey(m, key); key, value = f.cursor.Next() {
		if m.packedSpanStart > span {
			return true, nil
		}
		if err := cmp.Or(f.countRecordAndReportError(key, f.convertRow(m, key, value)), f.commitIfDue(key, value)); err != nil {
			return false, err
		}
		m.nextRowStart++
	}
	return false, nil
}

func (f *fleetRowMigration) convertRow(m *fleetMigrationProgress, key, value []byte) error {
	seen := m.convertedFirstAndLast
	if m.nextRowStart >= f.retentionCutoff {
		m.convertedFirstAndLast.Extend(m.nextRowStart)
	}
	row, gap, err := layout1.ParseFleetRow(f.currentTable, key, value)
	if err == nil {
		row.Sketch, err = f.toCompactSketch(row.Sketch)
	}
	previous := m.nextRowStart - gap*int64(f.width)
	switch {
	case err != nil:
		return err
	case f.width.Floor(m.nextRowStart) != m.nextRowStart:
		return errors.New("row time is not the start of a bucket")
	case seen.Exists && previous != seen.Last, !seen.Exists && gap > 0 && previous >= f.retentionCutoff:
		return errors.New("an earlier fleet row of this metric is missing")
	}
	f.writer.Fleet(f.width).Put(m.metric, m.nextRowStart, row)
	return nil
}

// checkNoFleetRowsLost checks that each metric's converted fleet rows end with the row that its
// catalogue record names.
func (f *fleetRowMigration) checkNoFleetRowsLost(tier int, all map[uint32]*fleetMigrationProgress) error {
	for n := range f.state.metricNumbers {
		record, err := readMetricRow(f.sourceTx, n)
		if err != nil {
			return err
		}
		var seen rows.Ends
		if m := all[n]; m != nil {
			seen = m.convertedFirstAndLast
		}
		if !firstAndLastRowsMatch(record.EndsOf(tier), seen, f.retentionCutoff) {
			if err := f.onCorrupt(newDamagedError(f.currentTable, fmt.Sprintf("metric %d %q", n, record.Name), errFirstOrLastRowMissing)); err != nil {
				return err
			}
		}
	}
	return nil
}

// firstAndLastRowsMatch reports whether a metric's first and last row are where its catalogue
// record says. The arguments are the bounds in the record, the bounds found in the file, and the
// retention cutoff. Rows before the cutoff may be absent.
func firstAndLastRowsMatch(named, found rows.Ends, from int64) bool {
	if found.Exists {
		return named.Exists && named.Last == found.Last && (named.First == found.First || named.First < from)
	}
	return !named.Exists || named.Last < from
}
