package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/ingest/layout"
	"github.com/distributed-median-tracker/dmt/internal/query/accpool"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Loss describes data that could not be read from a damaged file.
type Loss struct {
	Kind   LossKind
	Metric window.Metric // empty if any metric may be affected
	Span   window.Span   // window.MinTime and window.MaxTime are open ends
}

// LossKind is the kind of data that a Loss concerns.
type LossKind string

// The kinds of Loss.
const (
	LossOfValues        LossKind = "values"        // results for the span may be wrong
	LossOfResolution    LossKind = "resolution"    // values remain, but only in wider buckets
	LossOfName          LossKind = "name"          // the metric or one of its nodes has a substitute name
	LossOfLiveness      LossKind = "liveness"      // idle series may appear absent
	LossOfGaps          LossKind = "gaps"          // rates may show a spike after a sender's outage
	LossOfCheckpoints   LossKind = "checkpoints"   // the next point of each stream is only a baseline
	LossOfDeduplication LossKind = "deduplication" // some producers and idempotency keys of the span are forgotten
	LossOfWrites        LossKind = "writes"        // writes that arrived in the span are missing, whatever their timestamps
)

// Rebuild writes everything that is readable in a damaged state file to a new file that passes
// VerifyFile, and returns the losses. The damaged file is only read, and must have no writer.
func Rebuild(ctx context.Context, damagedPath, newPath string) ([]Loss, error) {
	if _, err := os.Lstat(newPath); err == nil {
		return nil, fmt.Errorf("rebuild into %s: %w", newPath, os.ErrExist)
	}
	file, err := os.Open(damagedPath)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // the file was only read
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	err = errors.New("it is not a state file, or its first two pages are destroyed")
	for _, source := range boltfile.FindRemains(file, info.Size()) {
		r := &rebuilder{ctx: ctx, source: source}
		var into *boltfile.File
		if into, err = boltfile.Rewrite(newPath, newPath+".rebuild", os.OpenFile, r.run); err == nil {
			return r.losses, into.Close()
		}
		if !errors.As(err, new(*DamagedError)) {
			break
		}
	}
	return nil, fmt.Errorf("rebuild %s: %w", damagedPath, err)
}

// rebuilder copies the readable records of a damaged file, and then derives the missing ones. It keeps
// the records of all metrics in rowTx.metricRows. See "Rebuilding a damaged file" in DESIGN.md.
type rebuilder struct {
	*rowTx
	ctx    context.Context
	source *boltfile.Remains
	losses []Loss

	metrics          []*metric // by number
	hadArchive       bool
	archived         []archive.Numbered // the readable records of the archive, which the new file does not have
	uncommittedBytes int
	holesByTable     map[string]rows.Holes
	storedEnds       map[*metric][]rows.Ends // from the damaged file; nil if the metric's record is lost
	renamedNodes     rows.NodeSet
}

func (r *rebuilder) run(into *boltfile.File) error {
	tx, err := into.Begin(true)
	if err != nil {
		return err
	}
	r.rowTx = newRowTx(newCatalogue(), Cluster{}, state{}, state{})
	r.use(tx)
	defer func() { _ = r.writer.Tx.Rollback() }() // the last transaction only verifies
	if err := r.copyMeta(); err != nil {
		return err
	}
	r.acc = accpool.Get(r.cluster.Precision)
	defer accpool.Put(r.acc)
	for _, step := range []func() error{
		r.copyCatalogue, r.copyRows, r.copyArchivedSeries, r.finishRemovals, r.reconcileAllRows, r.recount,
		r.copyLivenessAndGaps, r.copyProducers, r.copyMarks, r.copyArchivedLayouts, r.writeState,
	} {
		if err := cmp.Or(step(), r.commit()); err != nil {
			return err
		}
	}
	v := verifier{ctx: r.ctx, stopSignal: new(stopSignal)}
	if err := v.check(r.writer.Tx, into.Disk); err != nil || len(v.Damaged) == 0 {
		return err
	}
	return v.Damaged[0]
}

// commit commits the transaction and begins the next one, which invalidates all tables and values.
func (r *rebuilder) commit() error {
	w, db := r.writer, r.writer.Tx.DB()
	if w.Err == nil && r.cluster.Format >= ClusterFormat7 {
		w.StartDigests()
	}
	if w.Err = cmp.Or(w.Err, r.ctx.Err()); w.Err != nil || w.Flush() != nil {
		return w.Err
	}
	if w.Err = w.Tx.Commit(); w.Err != nil {
		return w.Err
	}
	tx, err := db.Begin(true)
	w.Err = err
	if err == nil {
		r.use(tx)
		r.uncommittedBytes = 0
	}
	return err
}

func (r *rebuilder) commitIfDue(writtenBytes int) error {
	if r.uncommittedBytes += writtenBytes; r.uncommittedBytes < migrationTxBytes {
		return r.writer.Err
	}
	return r.commit()
}

// copyValues copies the readable values of a table that is not stored in blocks, and returns their number.
func (r *rebuilder) copyValues(table string) (count uint64, isIntact bool) {
	values, condition := rows.ReadableValues(r.source, table)
	for key, value := range values {
		if old, err := r.writer.Value(table, key); err == nil && old == nil { // a misplaced page may repeat a key
			count++
			r.writer.PutSealed(table, key, bytes.Clone(value))
		}
		if r.commitIfDue(len(key)+len(value)) != nil {
			break // the writer keeps the error
		}
	}
	return count, condition == rows.Intact
}

// copyMeta copies the records without which nothing else can be interpreted.
func (r *rebuilder) copyMeta() error {
	if _, isIntact := r.copyValues(rows.TableMeta); !isIntact {
		return newDamagedError(rows.TableMeta, "all", errors.New("the settings and the log position are unreadable"))
	}
	format, err := readFormat(r.writer.Tx)
	if err != nil {
		return err
	}
	if format.layout == layoutUnpacked {
		return errors.New("it has the table layout of release 0.2.0 or earlier")
	}
	if r.cluster, err = readCluster(r.writer.Tx); err != nil || r.cluster.ID == "" {
		return cmp.Or(err, ErrNotInitialised)
	}
	s, err := readState(r.writer.Tx)
	// The member builds totals and the archive, and repeats unfinished rollups by itself.
	s.numTotalSets, s.numTotals = 0, 0
	r.hadArchive = s.archive.exists()
	s.archive = archiveState{}
	r.writer.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, r.cluster.Format))

	clear(s.rollupProgress)
	r.tiers, r.fileState, r.newState = r.cluster.Tiers, s, s
	if r.source.IsPrevious {
		r.losses = append(r.losses, Loss{Kind: LossOfWrites, Span: window.Span{From: s.clockMs / 1000, To: window.MaxTime}})
	}
	return err
}

// copyCatalogue copies the metrics and nodes. Those whose record is lost keep their rows under a substitute name.
func (r *rebuilder) copyCatalogue() error {
	r.writer.Table(rows.TableMetrics)
	r.writer.Table(rows.TableNodes)
	r.copyValues(rows.TableMetrics)
	r.copyValues(rows.TableNodes)
	if err := r.copyArchivedMetrics(); err != nil {
		return err
	}

	r.storedEnds = make(map[*metric][]rows.Ends)
	for n := range r.newState.metricCount {
		row, err := readMetricRow(r.writer.Tx, n)
		m, _ := r.catalogue.ensureMetric(cmp.Or(row.Name, fmt.Sprint("lost_metric_", n)))
		for tier := 0; err == nil && tier < len(r.tiers); tier++ {
			r.storedEnds[m] = append(r.storedEnds[m], row.EndsOf(tier))
		}
		row.Name, row.Ends = m.name, make([]rows.Ends, len(r.tiers))
		r.metricRows[m] = &row
		r.metrics = append(r.metrics, m)
	}
	for n := range r.newState.nodeCount {
		key := rows.NumberKey(nil, n)
		id, err := readRecord(r.writer.Tx, rows.TableNodes, key, "node", rows.ParseNodeRow)
		if err != nil {
			id = fmt.Sprint("lost-node-", n)
			r.writer.Put(rows.TableNodes, key, []byte(id))
			r.renamedNodes.Add(n)
		}
		r.catalogue.ensureNode(id)
	}
	return nil
}

// copyArchivedMetrics writes the catalogue records of the archived metrics.
func (r *rebuilder) copyArchivedMetrics() error {
	if !r.hadArchive {
		return nil
	}

	_, err := rows.ReadBlocks(r.source, rows.TableArchivedMetrics, func(record rows.Record) error {
		if m, err := archive.ParseMetric(record.Value); err == nil && record.Metric < r.newState.metricCount {
			r.archived = append(r.archived, archive.Numbered{Number: record.Metric, Metric: m})
		}
		return r.ctx.Err()
	})
	if err != nil {
		return err
	}

	// An outdated block may list a metric that has been recalled.
	slices.SortFunc(r.archived, func(a, b archive.Numbered) int { return cmp.Compare(a.Number, b.Number) })
	r.archived = slices.DeleteFunc(r.archived, func(m archive.Numbered) bool {
		_, err := readMetricRow(r.writer.Tx, m.Number)
		return err == nil
	})

	for _, m := range r.archived {
		r.writer.Put(rows.TableMetrics, rows.NumberKey(nil, m.Number), m.Row.Append(nil))
		if err := r.commitIfDue(len(m.Row.Name)); err != nil {
			return err
		}
	}
	return nil
}

// copyArchivedSeries writes the series that the archived records hold.
func (r *rebuilder) copyArchivedSeries() error {
	for _, m := range r.archived {
		if m.HoldsSeries && m.Nodes.From < r.newState.nodeCount {
			r.writer.Series(r.newState.nodeCount).Put(rows.SeriesKey{Metric: m.Number, Node: m.Nodes.From}, m.Row.Counters)
		}
		if err := r.commitIfDue(len(m.Row.Name)); err != nil {
			return err
		}
	}
	return nil
}

// copyArchivedLayouts adds the layout records of the archived metrics to the table of marks.
func (r *rebuilder) copyArchivedLayouts() error {
	layouts := make(map[MarkKey]marks.Stored)
	for _, m := range r.archived {
		if m.Layout.Value != nil {
			layouts[layout.Key(window.Metric(m.Row.Name))] = m.Layout
		}
	}

	for _, key := range slices.SortedFunc(maps.Keys(layouts), func(a, b MarkKey) int { return bytes.Compare(a[:], b[:]) }) {
		if old, err := r.writer.Value(rows.TableMarks, key[:]); err == nil && old == nil {
			layouts[key].Write(r.writer, key)
			r.newState.markCount++
		}
		if err := r.commitIfDue(len(layouts[key].Value)); err != nil {
			return err
		}
	}
	return nil
}

// copyRows copies the series counters and the sketch rows, except those of totals and unfinished rollups.
func (r *rebuilder) copyRows() error {
	r.holesByTable = make(map[string]rows.Holes)
	r.writer.CreateBlocks(rows.TableSeries)
	if err := r.copyBlocks(rows.TableSeries, func(rows.Key) bool { return true }); err != nil {
		return err
	}
	for tier, t := range r.tiers {
		tables := rows.TierTables(t.Width)
		for _, table := range tables {
			r.writer.CreateBlocks(table)
		}
		for _, table := range tables {
			isFleet := table != rows.NodeTable(t.Width)
			err := r.copyBlocks(table, func(k rows.Key) bool {
				start, ok := k.Start, true
				if isFleet {
					start, ok = r.fleetTable(tier).BucketOf(table, k)
				}
				isRolledUp, _ := r.isRolledUp(tier, start, k.Metric)
				if ok = ok && isRolledUp && k.Metric < r.newState.metricCount; ok && isFleet {
					r.metricRows[r.metrics[k.Metric]].Ends[tier].Extend(start)
				}
				return ok
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *rebuilder) copyBlocks(table string, keep func(rows.Key) bool) (err error) {
	r.holesByTable[table], err = rows.ReadBlocks(r.source, table, func(record rows.Record) error {
		if keep(record.Key) {
			r.writer.Blocks(table).Put(record.Key, record.Value)
		}
		return r.commitIfDue(len(record.Value))
	})
	return err
}

// finishRemovals completes the pending deletes and quarantines. Until then, the tiers of their metrics
// differ, and cannot replace each other's rows.
func (r *rebuilder) finishRemovals() error {
	if len(r.fileState.pendingRemovals) == 0 {
		return nil
	}
	isPending := func(metric uint32) bool {
		return anyRemovalAffects(r.fileState.pendingRemovals, func(n uint32) bool { return n == metric })
	}
	if err := (&reconciler{rebuilder: r, includes: isPending}).run(); err != nil {
		return err
	}
	r.newState.pendingRemovals = nil
	err := cmp.Or((&remover{rowTx: r.rowTx}).executeRemovals(math.MaxInt), r.writeCounters())
	r.seriesChanges = nil
	return err
}

func (r *rebuilder) reconcileAllRows() error {
	return (&reconciler{rebuilder: r, includes: func(uint32) bool { return true }, comparesTiers: true}).run()
}

func (r *rebuilder) copyLivenessAndGaps() error {
	copyTable := func(table string, kind LossKind, want uint64) uint64 {
		if want == 0 {
			return 0
		}
		count, isIntact := r.copyValues(table)
		if !isIntact || count != want {
			r.addLossUntil(kind, r.newState.clockMs)
		}
		return count
	}
	r.newState.livenessRowCount = copyTable(rows.TableLiveness, LossOfLiveness, r.newState.livenessRowCount)
	r.newState.gapRowCount = copyTable(rows.TableGaps, LossOfGaps, r.newState.gapRowCount)
	return nil
}

// copyProducers copies the readable producers, unless they may be outdated and would admit a retry.
func (r *rebuilder) copyProducers() error {
	values, condition := rows.ReadableValues(r.source, rows.TableProducers)
	table, isComplete := dedup.ReadRemains(values)
	if condition == rows.Outdated || condition == rows.Incomplete && isComplete {
		table = dedup.NewTable()
	}
	dedup.NewStored(table).Write(r.writer)
	if condition != rows.Intact || !isComplete {
		r.newState.noteLostProducers()
		r.addLossUntil(LossOfDeduplication, r.newState.clockMs)
	}
	return nil
}

// copyMarks copies the marks if they are intact. Otherwise it evicts all streams, and sets the
// watermark after every point that may have been counted.
func (r *rebuilder) copyMarks() error {
	s := &r.newState
	if s.markCount == 0 {
		return nil
	}
	values, condition := rows.ReadableValues(r.source, rows.TableMarks)
	count, layouts := marks.ReadRemains(values)
	if condition == rows.Intact && count == s.markCount {
		r.copyValues(rows.TableMarks)
		return nil
	}
	watermark := marks.Watermark{NewestPointMs: s.clockMs, LastChangeMs: s.clockMs}
	for _, row := range r.metricRows { // a sender's clock may be ahead
		watermark.NewestPointMs = max(watermark.NewestPointMs, 1000*row.Span(r.tiers.Base()).To)
	}
	watermark.Write(r.writer)
	r.addLossUntil(LossOfCheckpoints, watermark.NewestPointMs)
	for key, value := range layouts {
		r.writer.Put(rows.TableMarks, key[:], value)
	}
	s.markCount = uint32(len(layouts)) + 1
	return nil
}

func (r *rebuilder) writeState() error {
	r.writer.Put(rows.TableMeta, []byte(metaKeyState), r.newState.append(nil))
	return nil
}

func (r *rebuilder) addLossUntil(kind LossKind, ms int64) {
	r.losses = append(r.losses, Loss{Kind: kind, Span: window.Span{From: window.MinTime, To: ms/1000 + 1}})
}

// reconciler makes the rows that a rebuilder has copied agree with each other. A value is stored in a
// node row and a fleet row of several tiers. Going from the finest tier to the coarsest, the reconciler
// rewrites each bucket whose copies differ from the copy with the most values.
type reconciler struct {
	*rebuilder
	includes      func(metric uint32) bool
	comparesTiers bool

	holes           []metricHoles // of the current tier, by metric number
	lost, coarsened map[*metric]spanset.Set
}

func (r *reconciler) run() error {
	r.lost, r.coarsened = make(map[*metric]spanset.Set), make(map[*metric]spanset.Set)
	for tier := range r.tiers {
		r.holes = make([]metricHoles, len(r.metrics))
		for _, m := range r.metrics {
			if r.includes(m.number) {
				r.holes[m.number] = r.holesOf(tier, m)
				r.updateLossesFromHoles(tier, m)
			}
		}
		buckets, err := r.findMismatches(tier)
		if err != nil {
			return err
		}
		for _, k := range buckets {
			if err := cmp.Or(r.reconcileBucket(tier, r.metrics[k.Metric], k.Start), r.commitIfDue(0)); err != nil {
				return err
			}
		}
		if err := r.commit(); err != nil {
			return err
		}
	}
	for _, m := range r.metrics {
		r.addLosses(LossOfValues, m, r.lost[m])
		r.addLosses(LossOfResolution, m, spanset.Subtract(r.coarsened[m], r.lost[m]))
	}
	return nil
}

func (r *rebuilder) addLosses(kind LossKind, m *metric, spans spanset.Set) {
	for _, span := range spans {
		r.losses = append(r.losses, Loss{kind, unshadowedName(m), span})
	}
}

func unshadowedName(m *metric) window.Metric {
	return window.Metric(strings.TrimPrefix(m.name, rows.ShadowMark))
}

// storedSpan returns the time for which a tier must have all its fleet rows, or node rows.
func (r *rebuilder) storedSpan(tier int, kind rowKind) window.Span {
	span := window.Span{From: r.fileState.rowDropCutoff(tier, kind), To: window.MaxTime}
	if tier > 0 {
		span.To = r.fileState.rolledUpUntil[tier]
	}
	return span
}

// hasFinerRows reports whether a metric's fleet rows at a time must agree with the next finer tier.
func (r *reconciler) hasFinerRows(tier int, m *metric, at int64) bool {
	return r.comparesTiers && tier > 0 && r.storedSpan(tier-1, fleetRows).Contains(at) && r.storedSpan(tier, fleetRows).Contains(at) &&
		finestTierAfterDeletes(r.metricRows[m].LowResolutionSpans, at) < tier
}

// metricHoles is the time in which a metric's fleet rows and its node rows may be incomplete.
type metricHoles struct{ fleet, nodes spanset.Set }

func (r *reconciler) holesOf(tier int, m *metric) metricHoles {
	w := r.tiers[tier].Width
	fleet := r.holesByTable[rows.FleetTable(w)].SpansOf(m.number, rows.ChunkBuckets*w)
	fleet = spanset.AddAll(fleet, r.holesByTable[rows.RecentTable(w)].SpansOf(m.number, w))
	expired := window.Span{From: window.MinTime, To: r.storedSpan(tier, nodeRows).From}
	return metricHoles{fleet, spanset.Add(r.holesByTable[rows.NodeTable(w)].SpansOf(m.number, w), expired)}
}

// updateLossesFromHoles accounts for buckets that may have vanished without a trace, because their fleet
// rows are in holes, and their node rows are too or were omitted. At all other times, the tier either makes
// up for the losses of finer tiers, or reconcileBucket notices that it cannot.
func (r *reconciler) updateLossesFromHoles(tier int, m *metric) {
	stored := spanset.Add(nil, r.storedSpan(tier, fleetRows))
	unknown := spanset.Intersect(stored, r.holes[m.number].fleet)
	if !r.cluster.Format.omitsSoleNodeRows() {
		unknown = spanset.Intersect(unknown, r.holes[m.number].nodes)
	}
	if r.comparesTiers && tier > 0 {
		r.lost[m] = spanset.Subtract(r.lost[m], spanset.Subtract(stored, unknown))
		finer := spanset.Add(nil, r.storedSpan(tier-1, fleetRows))
		for _, low := range r.metricRows[m].LowResolutionSpans {
			if low.Tier >= tier {
				finer = spanset.Subtract(finer, spanset.Set{low.Span})
			}
		}
		unknown = spanset.Subtract(unknown, finer)
	}
	for _, span := range unknown {
		if ends := r.storedEnds[m]; ends != nil {
			span = ends[tier].Clip(span)
		}
		if !span.Empty() {
			r.lost[m] = spanset.Add(r.lost[m], span.Outward(r.tiers[tier].Width).Intersect(allTime))
		}
	}
}

// findMismatches returns a tier's buckets whose value counts differ between the fleet row and the node
// rows or the finer tier. A first pass finds their times and metrics, so that other rows need no memory.
func (r *reconciler) findMismatches(tier int) ([]rows.Key, error) {
	byStart, byMetric, byBucket := make(map[int64]uint64), make(map[uint32]uint64), make(map[rows.Key]uint64)
	firstErr := r.weighRows(tier, func(k rows.Key, weight uint64) {
		byStart[k.Start] += weight
		byMetric[k.Metric] += weight
	})
	err := r.weighRows(tier, func(k rows.Key, weight uint64) {
		if byStart[k.Start] != 0 && byMetric[k.Metric] != 0 && r.includes(k.Metric) {
			byBucket[k] += weight
		}
	})
	maps.DeleteFunc(byBucket, func(_ rows.Key, sum uint64) bool { return sum == 0 })
	return slices.SortedFunc(maps.Keys(byBucket), func(a, b rows.Key) int {
		return cmp.Or(cmp.Compare(a.Start, b.Start), cmp.Compare(a.Metric, b.Metric))
	}), cmp.Or(firstErr, err)
}

// weighRows passes on each row's count times a random factor, like totalCheck. The weights of a bucket
// sum to 0 if its copies agree.
func (r *reconciler) weighRows(tier int, visit func(bucket rows.Key, weight uint64)) (err error) {
	nodesSeed, finerSeed := maphash.MakeSeed(), maphash.MakeSeed()
	add := func(seed maphash.Seed, metric uint32, at int64, count uint64) {
		k := rows.Key{Start: r.tiers[tier].Width.Floor(at), Metric: metric}
		visit(k, count*(maphash.Comparable(seed, k)|1))
	}
	withNodes := r.storedSpan(tier, nodeRows)
	for record, err := range r.nodeRows(tier).Records(rows.Key{Start: withNodes.From}, withNodes.To) {
		if err != nil {
			return err
		}
		add(nodesSeed, record.Metric, record.Start, -countValues(record.Value))
	}
	for t := max(0, tier-1); t <= tier && err == nil; t++ {
		err = r.fleetTable(t).Check(func(metric uint32, row rows.FleetRowAt) error {
			count := countValues(row.Sketch)
			if t < tier {
				count = -count
			} else if withNodes.Contains(row.Start) {
				isOmitted, err := r.isNodeRowOmitted(tier, metric, row)
				if err != nil {
					return err
				}
				if !isOmitted {
					add(nodesSeed, metric, row.Start, count)
				}
			}
			if r.hasFinerRows(tier, r.metrics[metric], row.Start) {
				add(finerSeed, metric, row.Start, count)
			}
			return r.ctx.Err()
		}, func(table string, key []byte, err error) error { return newDamagedError(table, rows.KeyText(key), err) })
	}
	return err
}

// isNodeRowOmitted reports whether a fleet row is the only copy of an unexpired node row.
func (r *reconciler) isNodeRowOmitted(tier int, metric uint32, row rows.FleetRowAt) (bool, error) {
	if _, ok := row.SoleNode(); !ok || !r.cluster.Format.omitsSoleNodeRows() || !r.storedSpan(tier, nodeRows).Contains(row.Start) {
		return false, nil
	}
	first, err := r.nodeRows(tier).First(rows.Key{Start: row.Start, Metric: metric}, row.Start+1)
	return first.Value == nil || first.Metric != metric, err
}

// countValues returns the number of values in compact sketches.
func countValues(sketches ...[]byte) (sum uint64) {
	for _, s := range sketches {
		count, _ := sketch.CompactCount(s) // a malformed sketch fails the merge or the final verification
		sum += count
	}
	return sum
}

// bucketContent holds a metric's sketches for one bucket, from the bucket's own tier or a finer one.
type bucketContent struct {
	fleet             [][]byte
	fleetNodes        []uint32 // nodes that the fleet rows list
	byNode            map[uint32][][]byte
	hasStoredNodeRows bool
}

func (b *bucketContent) nodeSketches() [][]byte {
	return slices.Concat(slices.Collect(maps.Values(b.byNode))...)
}

func (r *reconciler) readRows(tier int, m *metric, span window.Span) (bucketContent, error) {
	b := bucketContent{byNode: make(map[uint32][][]byte)}
	nodesErr := r.eachNodeRow(tier, m, span, func(row rows.Record) {
		b.byNode[row.Node], b.hasStoredNodeRows = append(b.byNode[row.Node], bytes.Clone(row.Value)), true
	})
	err := r.eachFleetRow(m, tier, span, func(row rows.FleetRowAt, nodes []uint32) error {
		b.fleet, b.fleetNodes = append(b.fleet, bytes.Clone(row.Sketch)), append(b.fleetNodes, nodes...)
		isOmitted, err := r.isNodeRowOmitted(tier, m.number, row)
		if isOmitted {
			b.byNode[nodes[0]] = append(b.byNode[nodes[0]], b.fleet[len(b.fleet)-1])
		}
		return err
	})
	return b, cmp.Or(nodesErr, err)
}

// eachNodeRow calls fn for a metric's unexpired node rows in a span, whether or not a fleet row lists them.
func (r *reconciler) eachNodeRow(tier int, m *metric, span window.Span, fn func(rows.Record)) error {
	span = span.Intersect(r.storedSpan(tier, nodeRows))
	for start := span.From; start < span.To; start += int64(r.tiers[tier].Width) {
		for row, err := range r.nodeRows(tier).Records(rows.Key{Start: start, Metric: m.number}, start+1) {
			if err != nil {
				return err
			}
			if row.Metric != m.number {
				break
			}
			fn(row)
		}
	}
	return nil
}

func (r *reconciler) reconcileBucket(tier int, m *metric, start int64) error {
	span := window.Span{From: start, To: start + int64(r.tiers[tier].Width)}
	var finer bucketContent
	b, err := r.readRows(tier, m, span)
	if err == nil && r.hasFinerRows(tier, m, start) {
		finer, err = r.readRows(tier-1, m, span)
	}
	if err != nil {
		return err
	}
	holes := r.holes[m.number]
	want, finerCount := countValues(b.fleet...), countValues(finer.fleet...)
	switch inFleetHole, inNodeHole := spanset.Overlaps(holes.fleet, span), spanset.Overlaps(holes.nodes, span); {
	case inFleetHole && !inNodeHole && (b.hasStoredNodeRows || !r.cluster.Format.omitsSoleNodeRows()):
		if r.comparesTiers { // the node rows are complete
			r.lost[m] = spanset.Subtract(r.lost[m], spanset.Set{span})
		}
		want = countValues(b.nodeSketches()...)
	case inFleetHole && r.hasFinerRows(tier, m, start):
		want = max(want, finerCount)
	case inNodeHole && len(b.fleetNodes) == 1:
		b.byNode = map[uint32][][]byte{b.fleetNodes[0]: b.fleet}
	}
	if r.storedSpan(tier, nodeRows).Contains(start) {
		for node, sketches := range finer.byNode {
			if countValues(sketches...) > countValues(b.byNode[node]...) {
				b.byNode[node] = sketches
			}
		}
		b.fleet, b.fleetNodes = b.nodeSketches(), slices.Collect(maps.Keys(b.byNode))
	} else if finerCount > countValues(b.fleet...) {
		b = finer
	}
	count := countValues(b.fleet...)
	if count != want || count < finerCount {
		r.lost[m] = spanset.Add(r.lost[m], span)
	}
	if count == finerCount || !r.hasFinerRows(tier, m, start) {
		return r.replaceRows(tier, m, span, b)
	}
	// The finer tiers cannot be completed, so they receive the whole bucket as coarse values.
	if count > 0 {
		coarse := Coarse{Name: unshadowedName(m).Name(), Width: r.tiers[tier].Width, Span: span}
		r.newState.coarseSpans = r.newState.coarseSpans.withSpans([]Coarse{coarse}, r.tiers, r.newState.cutoffs)
		r.coarsened[m] = spanset.Add(r.coarsened[m], span)
	}
	for t := finestTierAfterDeletes(r.metricRows[m].LowResolutionSpans, start); t <= tier && err == nil; t++ {
		err = r.replaceRows(t, m, span, b)
	}
	return err
}

// replaceRows deletes a metric's rows in a span of a tier, and stores b in the span's first bucket.
func (r *reconciler) replaceRows(tier int, m *metric, span window.Span, b bucketContent) error {
	err := cmp.Or(
		r.eachNodeRow(tier, m, span, func(row rows.Record) { r.nodeRows(tier).Delete(row.Key) }),
		r.eachFleetRow(m, tier, span, func(row rows.FleetRowAt, _ []uint32) error { return r.deleteFleetRow(tier, m, row.Start) }),
	)
	if err != nil || len(b.fleet) == 0 || !r.storedSpan(tier, fleetRows).Contains(span.From) {
		return err
	}
	if r.storedSpan(tier, nodeRows).Contains(span.From) {
		for _, node := range slices.Sorted(maps.Keys(b.byNode)) {
			if err := r.mergeForRollup(&r.mergedSketch, b.byNode[node]); err != nil {
				return err
			}
			r.nodeRows(tier).Put(rows.Key{Start: span.From, Metric: m.number, Node: node}, r.mergedSketch)
			r.uncommittedBytes += len(r.mergedSketch)
		}
	}
	if err := r.mergeForRollup(&r.fleetSketch, b.fleet); err != nil {
		return err
	}
	r.nodeSet = *newNodeSet(b.fleetNodes)
	r.uncommittedBytes += len(r.fleetSketch)
	return r.putFleetRow(tier, m, span.From)
}

// recount makes the counters of all metrics and series agree with the rebuilt rows.
func (r *rebuilder) recount() error {
	for _, m := range r.metrics {
		if err := cmp.Or(r.ctx.Err(), r.recountMetric(m)); err != nil {
			return err
		}
	}
	return r.writeCounters()
}

func (r *rebuilder) recountMetric(m *metric) error {
	whole, byNode, err := r.countRows(m)
	if err != nil {
		return err
	}
	series := r.writer.Series(r.newState.nodeCount)
	for s, err := range series.Of(m.number) {
		if err != nil {
			return err
		}
		if r.areCountersPlausible(s.Counters, byNode[s.Node]) {
			byNode[s.Node] = rowCounters{Counters: s.Counters}
		}
	}
	series.Drop(m.number)
	var sum rows.Counters
	var renamed spanset.Set
	if r.storedEnds[m] == nil {
		renamed = spanset.Set{allTime}
	}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		c := byNode[node].Counters
		series.Put(rows.SeriesKey{Metric: m.number, Node: node}, c)
		sum.Add(c.Count, c.First, true)
		sum.Add(0, c.Last, true)
		if r.renamedNodes.Has(node) {
			renamed = spanset.Add(renamed, c.Span(r.tiers.Base()))
		}
	}
	r.addLosses(LossOfName, m, renamed)
	record := r.metricRows[m]
	record.Nodes = uint32(len(byNode))
	if record.Count != sum.Count || !r.areCountersPlausible(record.Counters, whole) {
		sum.Buckets = min(whole.Buckets, sum.Count)
		record.Counters = sum
	}
	return nil
}

// rowCounters are counters that were computed from the retained rows.
type rowCounters struct {
	rows.Counters
	firstBucket    window.Bucket
	estimatedCount uint64 // the part of Count whose node rows have expired
}

func (c *rowCounters) addBucket(b window.Bucket, isBaseTier bool) {
	if c.firstBucket.Width == 0 {
		c.First, c.firstBucket = b.Start, b
	}
	c.Last = b.Start
	if isBaseTier {
		c.Buckets++
	}
}

// areCountersPlausible reports whether stored counters fit the rows. If so they are preferable, because
// they also describe expired rows.
func (r *rebuilder) areCountersPlausible(stored rows.Counters, found rowCounters) bool {
	if r.fileState.cutoffs.nodeRows[0] == window.MinTime { // nothing has expired
		return stored == found.Counters
	}
	hasExpiredValues := stored.First < r.storedSpan(len(r.tiers)-1, nodeRows).From
	coversRows := found.Count == 0 || stored.First < found.firstBucket.End() && stored.Last >= found.Last
	return coversRows && (stored.Count == found.Count || hasExpiredValues && stored.Count >= found.Count-found.estimatedCount)
}

// countRows computes a metric's counters. Times come from the finest fleet rows, and counts from the
// finest node rows. Where no node rows are left, the nodes of a fleet row get equal shares.
func (r *rebuilder) countRows(m *metric) (whole rowCounters, byNode map[uint32]rowCounters, err error) {
	byNode = make(map[uint32]rowCounters)
	fleetCutoffs, nodeCutoffs := r.fileState.rowDropCutoffs(fleetRows), r.fileState.rowDropCutoffs(nodeRows)
	finder := finestTierFinder{tiers: r.tiers, cutoffs: fleetCutoffs, lowResolutionSpans: r.metricRows[m].LowResolutionSpans}
	for _, s := range finder.tierSpans() {
		err = cmp.Or(err, r.eachFleetRow(m, s.tier, s.span, func(row rows.FleetRowAt, nodes []uint32) error {
			bucket, count := r.tiers[s.tier].Width.Bucket(row.Start), countValues(row.Sketch)
			whole.addBucket(bucket, s.tier == 0)
			whole.Count += count
			for i, node := range nodes {
				c := byNode[node]
				c.addBucket(bucket, s.tier == 0)
				if row.Start < nodeCutoffs[len(r.tiers)-1] {
					share := (count + uint64(i)) / uint64(len(nodes))
					c.Count, c.estimatedCount = c.Count+share, c.estimatedCount+share
				}
				byNode[node] = c
			}
			return nil
		}))
	}
	for tier := range r.tiers {
		err = cmp.Or(err, r.eachFleetRow(m, tier, spanWhereTierIsFinest(nodeCutoffs, tier), func(row rows.FleetRowAt, nodes []uint32) error {
			for _, node := range nodes {
				value, err := r.nodeRow(tier, m, node, row.Start)
				if err != nil {
					return err
				}
				c := byNode[node]
				c.Count += countValues(value)
				byNode[node] = c
			}
			return nil
		}))
	}
	return whole, byNode, err
}
