package main

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"io"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
)

// contentHash computes the ID of a load from its metric and its parsed rows, so flags affect the ID
// only through the rows. The cluster remembers the ID for a week. If this encoding changed, a load
// repeated across the upgrade would be counted twice. Each row is hashed as:
//
//	node, a 0 byte, time (i64 LE), 1 and the value as i64 LE, or 0 and its float64 bits,
//	or 2, width (i64 LE), metric, a 0 byte and the encoded sketch;
//	with label columns, then 3, the metric and a 0 byte
type contentHash struct {
	hash hash.Hash
	row  []byte
}

func newContentHash(metric string) *contentHash {
	s := &contentHash{hash: sha256.New()}
	s.hash.Write([]byte("dmt load\x00" + metric + "\x00"))
	return s
}

func (s *contentHash) add(r datafile.Row) {
	s.row = append(append(s.row[:0], r.Node...), 0)
	s.row = binary.LittleEndian.AppendUint64(s.row, uint64(r.Unix))
	if r.Exported != nil {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 2), uint64(r.Exported.Width))
		s.row = append(append(s.row, r.Exported.Metric...), 0)
		s.row, _ = r.Exported.Sketch.AppendBinary(s.row) // AppendBinary never fails
	} else if n, whole := r.Value.Int64(); whole {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 1), uint64(n))
	} else {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 0), math.Float64bits(r.Value.Float64()))
	}
	if r.Metric != "" {
		s.row = append(append(append(s.row, 3), r.Metric...), 0)
	}
	s.hash.Write(s.row)
}

func (s *contentHash) id() [16]byte { return [16]byte(s.hash.Sum(nil)) }

// loadIDForDuplicateFile derives a new ID for loading the same content a second time in one
// command.
func loadIDForDuplicateFile(id [16]byte) [16]byte {
	sum := sha256.Sum256(id[:])
	return [16]byte(sum[:16])
}

// A load is idempotent even if its input has grown, as a log file does.
//
// A grown file starts with rows that were already ingested. The cluster remembers only producer
// IDs, each for a week, so all knowledge of earlier loads is encoded in producer IDs. They are
// derived from H(n), the content hash of the first n rows:
//
//	H(n)                    producer of a load of rows 1 to n
//	derive(restID, n)       producer of a load up to row n that starts after the last done marker
//	derive(cutID, n-1)      replaces H(n) if row n has no newline, and so may be incomplete
//	derive(cutRestID, n-1)  replaces derive(restID, n) if row n has no newline
//	derive(doneID, n)       done marker: rows 1 to n have been ingested
//	derive(blockID, n)      block marker: a load ends within blockRows rows after row n
//
// A marker is a producer without values. Looking up the IDs of every row would be slow, so rows are
// grouped into blocks of blockRows. A load first looks up the block markers, and then the IDs of
// each row in the marked blocks and in the first block.
//
// Invariants:
//   - The block marker is written before the first batch of a load, so that an interrupted load
//     is found and can be finished under its own ID.
//   - A load of the remaining rows starts only after the done marker for the preceding rows is
//     written. When resumed, it therefore has the same start and the same batches.
//
// Do not change these strings or blockRows: a file loaded across the upgrade would be counted
// twice.
const (
	restID    = "rest"
	cutID     = "cut"
	cutRestID = "cut rest"
	doneID    = "done"
	blockID   = "block"

	// blockRows is the number of rows whose producer IDs are looked up together. Each row has five
	// possible IDs, and a block must fit in one request of maxSettledIDs.
	blockRows     = 800
	maxSettledIDs = 4096
)

func deriveProducerID(kind string, content [16]byte) [16]byte {
	sum := sha256.Sum256(append([]byte("dmt load "+kind+"\x00"), content[:]...))
	return [16]byte(sum[:16])
}

// loadPlan divides the rows of a file into consecutive parts.
type loadPlan struct {
	parts []plannedRowRange
	// first series of the rows that no earlier load covered, for the check for duplicates
	firstSeriesOfNewRows firstSeriesTimeRange
	firstNewLine         int // line number of the first new row of a grown file, or 0
	// number of a line that an earlier load read before it had a newline, and so perhaps
	// incompletely; 0 if there is none
	lineLoadedWithoutNewline int
}

// plannedRowRange is a range of consecutive rows that are sent under one producer ID.
type plannedRowRange struct {
	end             int      // number of rows from the start of the file to the end of this part
	contentID       [16]byte // content hash of rows 1 to end
	id              [16]byte
	alreadyIngested bool // the rows were already ingested and need not be sent

	producerIDsToMarkBefore, producerIDsToMarkAfter [][16]byte
}

// earlierLoad is a previous "dmt load" of the same file, or of its first rows. The cluster still
// remembers its producer ID.
type earlierLoad struct {
	end, lastLine int
	contentID     [16]byte // content hash of rows 1 to end
	id            [16]byte
	// the load began at the file's first row, or has recorded that all rows up to its end are
	// ingested
	coversFileFromFirstRow bool
	completed              bool
	lastLineUnterminated   bool // the load's last row had no newline and may have changed since
}

// planLoad finds earlier loads of a prefix of f, and returns the parts to skip, resume and send.
func (l *loader) planLoad(ctx context.Context, f *loadFile) (loadPlan, error) {
	ids := make([][16]byte, len(f.prefixHashes))
	for i, content := range f.prefixHashes {
		ids[i] = deriveProducerID(blockID, content)
	}
	known, err := l.fetchKnownProducerIDs(ctx, append(ids, f.contentID))
	if err != nil {
		return loadPlan{}, err
	}
	marked := []int{0}
	for i, id := range ids {
		// Search the blocks of rows in which an earlier load marked its end. Earlier releases wrote
		// no such marks, so also search the last block if the cluster knows the ID of the whole
		// file.
		if known[id] || i == len(ids)-1 && known[f.contentID] {
			marked = append(marked, i+1)
		}
	}
	rows, err := l.openRowStream(f, io.Discard)
	if err != nil {
		return loadPlan{}, err
	}
	s := earlierLoadSearch{loader: l, file: f, rows: rows}
	err = s.run(ctx, marked)
	if err = errors.Join(err, rows.Close()); err != nil {
		return loadPlan{}, err
	}
	if !slices.ContainsFunc(s.earlierLoads, func(e earlierLoad) bool { return e.coversFileFromFirstRow }) {
		// The cluster remembers loads of appended rows, but has forgotten the load of the first
		// rows. Ignore these loads, and load the whole file.
		s.earlierLoads = nil
	}
	if len(s.earlierLoads) > 0 && s.firstSeriesOfNewRows.firstLine > 0 && l.clusterHasNoValuesInRange(ctx, f) {
		s.earlierLoads = nil
	}
	plan := planResumedLoad(f, s.earlierLoads)
	if plan.firstSeriesOfNewRows = f.firstSeries; len(s.earlierLoads) > 0 {
		plan.firstSeriesOfNewRows, plan.firstNewLine = s.firstSeriesOfNewRows, s.firstSeriesOfNewRows.firstLine
		plan.firstSeriesOfNewRows.isInAppendedRows = true
	}
	return plan, nil
}

// fetchKnownProducerIDs returns the subset of ids that is in the cluster's deduplication table.
func (l *loader) fetchKnownProducerIDs(ctx context.Context, ids [][16]byte) (map[[16]byte]bool, error) {
	known := map[[16]byte]bool{}
	for chunk := range slices.Chunk(ids, maxSettledIDs) {
		ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
		settled, err := l.client.Settled(ctx, chunk)
		cancel()
		if err != nil {
			return nil, err
		}
		for id := range settled.Producers {
			known[id] = true
		}
	}
	return known, nil
}

// earlierLoadSearch finds earlier loads of the file's first rows. For each row at which such a load
// may have ended, it computes the load's producer IDs and looks them up in the cluster.
type earlierLoadSearch struct {
	loader *loader
	file   *loadFile
	rows   *rowStream

	earlierLoads []earlierLoad // loads found so far, sorted by their last row
	// first series of the rows that follow the last load found, for the check for duplicates
	firstSeriesOfNewRows firstSeriesTimeRange
}

func (s *earlierLoadSearch) run(ctx context.Context, blocks []int) error {
	for _, block := range blocks {
		if err := s.skipToRow(ctx, block*blockRows); err != nil {
			return err
		}
		if err := s.findLoadsEndingInNextRows(ctx); err != nil {
			return err
		}
	}
	if len(s.earlierLoads) == 0 {
		return nil
	}
	return s.skipToRow(ctx, s.file.rowCount)
}

func (s *earlierLoadSearch) skipToRow(ctx context.Context, end int) error {
	for s.rows.rowsRead < end && ctx.Err() == nil {
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		s.firstSeriesOfNewRows.add(r)
	}
	return ctx.Err()
}

func (s *earlierLoadSearch) findLoadsEndingInNextRows(ctx context.Context) error {
	var rows []datafile.Row
	// for each row, the loads that could have ended there; the first one whose ID the cluster knows
	// is taken
	var candidates [][]earlierLoad
	var ids [][16]byte
	for end := min(s.rows.rowsRead+blockRows, s.file.rowCount); s.rows.rowsRead < end; {
		before := s.rows.sum.id()
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		content := s.rows.sum.id()
		loads := []earlierLoad{
			{id: deriveProducerID(doneID, content), coversFileFromFirstRow: true, completed: true},
			{id: content, coversFileFromFirstRow: true},
			{id: deriveProducerID(cutID, before), coversFileFromFirstRow: true, lastLineUnterminated: true},
			{id: deriveProducerID(restID, content)},
			{id: deriveProducerID(cutRestID, before), lastLineUnterminated: true},
		}
		for i := range loads {
			loads[i].end, loads[i].lastLine, loads[i].contentID = s.rows.rowsRead, r.Line, content
			ids = append(ids, loads[i].id)
		}
		rows, candidates = append(rows, r), append(candidates, loads)
	}
	known, err := s.loader.fetchKnownProducerIDs(ctx, ids)
	if err != nil {
		return err
	}
	for i, r := range rows {
		s.firstSeriesOfNewRows.add(r)
		if at := slices.IndexFunc(candidates[i], func(e earlierLoad) bool { return known[e.id] }); at >= 0 {
			s.earlierLoads, s.firstSeriesOfNewRows = append(s.earlierLoads, candidates[i][at]), firstSeriesTimeRange{}
		}
	}
	return nil
}

// planResumedLoad builds a plan that skips ingested rows, resumes interrupted loads, and then loads the
// remaining rows.
func planResumedLoad(f *loadFile, found []earlierLoad) (plan loadPlan) {
	for i, e := range slices.Backward(found) {
		if e.coversFileFromFirstRow {
			found = found[i:]
			break
		}
	}
	for _, e := range found {
		plan.parts = append(plan.parts, plannedRowRange{
			end: e.end, contentID: e.contentID, id: e.id, alreadyIngested: e.completed,
			producerIDsToMarkBefore: f.producerIDMarkingRowBlock(e.end), producerIDsToMarkAfter: [][16]byte{deriveProducerID(doneID, e.contentID)},
		})
		if e.lastLineUnterminated {
			plan.lineLoadedWithoutNewline = e.lastLine
		}
	}
	if len(found) > 0 && found[len(found)-1].end == f.rowCount {
		return plan
	}
	last := plannedRowRange{end: f.rowCount, contentID: f.contentID, id: f.contentID, producerIDsToMarkBefore: f.producerIDMarkingRowBlock(f.rowCount)}
	switch cut := f.contentIDWithoutLastRow != [16]byte{}; {
	case cut && len(found) > 0:
		last.id = deriveProducerID(cutRestID, f.contentIDWithoutLastRow)
	case cut:
		last.id = deriveProducerID(cutID, f.contentIDWithoutLastRow)
	case len(found) > 0:
		last.id = deriveProducerID(restID, f.contentID)
	}
	if last.id != f.contentID {
		last.producerIDsToMarkAfter = [][16]byte{deriveProducerID(doneID, f.contentID)}
	}
	plan.parts = append(plan.parts, last)
	return plan
}

// planFullLoad builds a plan that sends all rows under id, ignoring earlier loads.
func planFullLoad(f *loadFile, id [16]byte) loadPlan {
	part := plannedRowRange{end: f.rowCount, contentID: f.contentID, id: id}
	if f.rowCount > 0 {
		part.producerIDsToMarkAfter = append(f.producerIDMarkingRowBlock(f.rowCount), deriveProducerID(doneID, f.contentID))
	}
	return loadPlan{parts: []plannedRowRange{part}}
}

// producerIDMarkingRowBlock returns a producer ID that tells later loads where to search for a load
// that ends at row end. The ID identifies the block of blockRows rows that contains that row. The
// result is nil for the first block, which is always searched.
func (f *loadFile) producerIDMarkingRowBlock(end int) [][16]byte {
	if end <= blockRows {
		return nil
	}
	return [][16]byte{deriveProducerID(blockID, f.prefixHashes[(end-1)/blockRows-1])}
}
