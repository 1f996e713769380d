package load

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
)

// contentHash computes the ID of a load from its metric and its parsed rows. Flags affect the ID
// only if they change the rows. The cluster remembers the ID for a week.
//
// Do not change the encoding, or a load that is repeated across the upgrade would be counted twice.
// Each row is hashed as follows, with little-endian numbers:
//
//	every row:           node, byte 0, time (int64)
//	an integer value:    byte 1, value (int64)
//	a float value:       byte 0, value (float64 bits)
//	an exported sketch:  byte 2, bucket width (int64), metric, byte 0, encoded sketch
//	with label columns:  byte 3, metric, byte 0
//	a count above 1:     byte 4, count (uint64)
//	with a retry ID:     byte 5, retry ID, byte 0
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
	if r.Count > 1 {
		s.row = binary.LittleEndian.AppendUint64(append(s.row, 4), r.Count)
	}
	if r.Exported != nil && r.Exported.RetryID != "" {
		s.row = append(append(append(s.row, 5), r.Exported.RetryID...), 0)
	}
	s.hash.Write(s.row)
}

func (s *contentHash) id() [16]byte { return [16]byte(s.hash.Sum(nil)) }

// A load is idempotent even if its input has grown, as a log file does.
//
// A grown file starts with rows that were already ingested. To skip them, a load must find out
// where the earlier loads ended. The cluster remembers only producer IDs, each for a week, so that
// information is encoded in producer IDs. Each ID is derived from H(n), the hash of the first n
// rows. A load that ends at row n sends its values under one of these IDs:
//
//	H(n)                    the load starts at row 1
//	derive(restID, n)       the load starts after the last done marker
//	derive(cutID, n-1)      replaces H(n) if row n has no newline, and so may be incomplete
//	derive(cutRestID, n-1)  replaces derive(restID, n) if row n has no newline
//
// A load also registers markers, which are producer IDs without values:
//
//	derive(doneID, n)       done marker: rows 1 to n have been sent
//	derive(blockID, n)      resume hint: a load ends within blockRows rows after row n
//
// Further markers record whether the cluster accepted the rows; see record.go.
//
// Looking up the IDs of every row would be slow, so the rows are grouped into blocks. A load first
// looks up the resume hint of each block. It then searches only the blocks with a hint, and the
// first block, beginning with the last. A Bloom filter spares it from sending most of their IDs.
//
// Invariants:
//   - The resume hint is written before the first batch of a load, so that an interrupted load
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

	// blockRows is the number of rows that one request checks for the end of an earlier load. Each
	// row needs five producer IDs, and a filter holds at most maxFilteredIDs.
	blockRows      = 800
	maxFilteredIDs = 4096
)

// maxSettledIDs bounds the IDs that one request lists in full. They take just over a second at 64 kbit/s. More
// would come closer to --timeout, and fewer would need more round trips.
const maxSettledIDs = 512

func deriveProducerID(kind string, content [16]byte) [16]byte {
	sum := sha256.Sum256(append([]byte("dmt load "+kind+"\x00"), content[:]...))
	return [16]byte(sum[:16])
}

// loadPlan lists the ranges of a file's rows to skip or send, in file order.
type loadPlan struct {
	parts   []plannedRowRange
	newRows rowExtent // the rows after the end of the earlier loads
	// number of valid rows up to the end of the earlier loads, and the line of the last of them
	oldRowCount, oldLastLine int
	// number of a line that may have been incomplete when an earlier load read it, because it had
	// no newline; 0 if there is none
	lineLoadedWithoutNewline int
	// the plan sends all rows, even if an earlier load has sent them
	ignoresEarlierLoads bool
	// 1-based numbers of the rows after oldRowCount that earlier loads have sent; see corrected.go
	knownRows map[int]bool
	// the cluster lacks rows of the earlier loads, which were interrupted or deleted; see deleted.go
	mayLackRows bool
}

// isNewRow reports whether no earlier load covers the row with a 1-based number.
func (p loadPlan) isNewRow(n int) bool { return n > p.oldRowCount && !p.knownRows[n] }

func (p loadPlan) hasEarlierRows() bool { return p.oldRowCount > 0 || len(p.knownRows) > 0 }

// hasRejections reports whether the cluster has rejected values of an earlier load.
func (p loadPlan) hasRejections() bool {
	return slices.ContainsFunc(p.parts, func(part plannedRowRange) bool { return part.record.hasRejections })
}

// plannedRowRange is a range of consecutive rows that are sent under one producer ID.
type plannedRowRange struct {
	end         int      // 1-based number of the last row in this range
	contentID   [16]byte // hash of all rows from the start of the file to the end of this range
	id          [16]byte
	isEarlier   bool       // an earlier load has begun to send these rows
	alreadySent bool       // the cluster has processed all these rows
	record      loadRecord // outcome of the earlier runs under id

	markerIDsBeforeSend [][16]byte
	rowMarkerIDs        [][16]byte // markers of corrected rows, to write after the rows
	// markers to write after the rows, the done marker among them; nil if id alone identifies the load
	markerIDsAfterSend [][16]byte
}

// earlierLoad is a previous run of "dmt load" that the cluster still remembers. It loaded this
// file, or a shorter version of it.
type earlierLoad struct {
	end, lastLine int
	contentID     [16]byte // hash of the file's rows, up to the last row of this load
	id            [16]byte
	// the load accounts for all rows up to its end: it began at row 1, or its completion was
	// recorded
	coversFileFromFirstRow bool
	completed              bool
	lastLineUnterminated   bool // the last line had no newline when it was loaded, and may have grown since
}

// planLoad decides which rows of the file to skip and which to send, based on the earlier loads
// that the cluster remembers.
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
		// Search a block of rows if an earlier load recorded that it ends there. Earlier releases
		// did not record that, so also search the last block if the whole file was loaded before.
		if known[id] || i == len(ids)-1 && known[f.contentID] {
			marked = append(marked, i+1)
		}
	}
	s, err := l.searchBlocks(ctx, f, marked)
	if err != nil {
		return loadPlan{}, err
	}

	plan := planResumedLoad(f, s.earlierLoads)
	if err := l.resumeReload(ctx, &plan.parts[0]); err != nil {
		return loadPlan{}, err
	}
	if err := l.fetchRecordsOfPlan(ctx, plan); err != nil {
		return loadPlan{}, err
	}

	plan.newRows = f.rows
	if len(s.earlierLoads) > 0 {
		plan.newRows = s.newRows
	}
	return plan, nil
}

// searchBlocks finds the last load that covers the file from its first row, and all later ones.
func (l *loader) searchBlocks(ctx context.Context, f *loadFile, blocks []int) (*earlierLoadSearch, error) {
	// That load ends in the last of the blocks, unless a later one was interrupted. Each round reads
	// the file again, so the rounds grow quickly.
	for count := 1; ; count *= 8 {
		rows, err := l.openRowStream(f, noBar)
		if err != nil {
			return nil, err
		}

		rows.hash = newContentHash(l.metric)
		s := &earlierLoadSearch{loader: l, file: f, rows: rows}
		err = s.run(ctx, blocks[max(0, len(blocks)-count):])
		if err = errors.Join(err, rows.Close()); err != nil {
			return nil, err
		}

		if slices.ContainsFunc(s.earlierLoads, func(e earlierLoad) bool { return e.coversFileFromFirstRow }) {
			return s, nil
		}
		if count >= len(blocks) {
			// The cluster remembers at most loads of appended rows, and has forgotten the load of the
			// file's start. Treat the whole file as new.
			s.earlierLoads = nil
			return s, nil
		}
	}
}

// fetchRecordsOfPlan sets the record of each part of a plan.
func (l *loader) fetchRecordsOfPlan(ctx context.Context, plan loadPlan) (err error) {
	for i := range plan.parts {
		part := &plan.parts[i]
		if part.record, err = l.fetchRecord(ctx, part.id); err != nil {
			return err
		}
	}
	return nil
}

// fetchKnownProducerIDs returns the subset of ids that is in the cluster's deduplication table.
func (l *loader) fetchKnownProducerIDs(ctx context.Context, ids [][16]byte) (map[[16]byte]bool, error) {
	var candidates [][16]byte
	for chunk := range slices.Chunk(ids, maxFilteredIDs) {
		ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
		passed, err := clienthook.Of(l.client).FilterProducers(ctx, chunk)
		cancel()
		if err != nil {
			return nil, err
		}
		candidates = append(candidates, passed...)
	}

	known := map[[16]byte]bool{}
	for chunk := range slices.Chunk(candidates, maxSettledIDs) {
		ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
		settled, err := clienthook.Of(l.client).Settled(ctx, chunk)
		cancel()
		if err != nil {
			return nil, err
		}
		for _, p := range settled.GetProducers() {
			known[[16]byte(p.GetProducer())] = true
		}
	}
	return known, nil
}

// earlierLoadSearch finds the rows at which earlier loads of the file ended. A load's producer ID
// is derived from the rows up to its end. The search therefore computes the possible IDs for each
// candidate row, and looks them up in the cluster.
type earlierLoadSearch struct {
	loader *loader
	file   *loadFile
	rows   *rowStream

	earlierLoads []earlierLoad // earlier loads found so far, ordered by the row at which they end
	newRows      rowExtent     // the rows after the last of them
}

func (s *earlierLoadSearch) run(ctx context.Context, blocks []int) error {
	for _, block := range blocks {
		if err := s.skipToRow(ctx, block*blockRows); err != nil {
			return err
		}
		if err := s.findLoadsInNextBlock(ctx); err != nil {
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
		if len(s.earlierLoads) > 0 {
			s.newRows.add(r)
		}
	}
	return ctx.Err()
}

func (s *earlierLoadSearch) findLoadsInNextBlock(ctx context.Context) error {
	var rows []datafile.Row
	// candidates[i] lists the possible earlier loads that end at rows[i], in order of preference.
	var candidates [][]earlierLoad
	var ids [][16]byte
	for end := min(s.rows.rowsRead+blockRows, s.file.rowCount); s.rows.rowsRead < end; {
		before := s.rows.hash.id()
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		content := s.rows.hash.id()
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
		s.newRows.add(r)
		if at := slices.IndexFunc(candidates[i], func(e earlierLoad) bool { return known[e.id] }); at >= 0 {
			s.earlierLoads, s.newRows = append(s.earlierLoads, candidates[i][at]), rowExtent{}
		}
	}
	return nil
}

// planResumedLoad builds the plan for a file, given its earlier loads. The plan skips the completed
// loads, finishes the interrupted ones, and then sends the remaining rows.
func planResumedLoad(f *loadFile, found []earlierLoad) (plan loadPlan) {
	for i, e := range slices.Backward(found) {
		if e.coversFileFromFirstRow {
			found = found[i:]
			break
		}
	}
	for _, e := range found {
		plan.oldRowCount = e.end
		plan.oldLastLine = e.lastLine
		plan.parts = append(plan.parts, plannedRowRange{
			end: e.end, contentID: e.contentID, id: e.id, isEarlier: true, alreadySent: e.completed,
			markerIDsBeforeSend: f.resumeHintIDs(e.end), markerIDsAfterSend: [][16]byte{deriveProducerID(doneID, e.contentID)},
		})
		if e.lastLineUnterminated {
			plan.lineLoadedWithoutNewline = e.lastLine
		}
	}
	if len(found) > 0 && found[len(found)-1].end == f.rowCount {
		return plan
	}
	last := plannedRowRange{end: f.rowCount, contentID: f.contentID, id: f.contentID, markerIDsBeforeSend: f.resumeHintIDs(f.rowCount)}
	switch cut := f.contentIDWithoutLastRow != [16]byte{}; {
	case cut && len(found) > 0:
		last.id = deriveProducerID(cutRestID, f.contentIDWithoutLastRow)
	case cut:
		last.id = deriveProducerID(cutID, f.contentIDWithoutLastRow)
	case len(found) > 0:
		last.id = deriveProducerID(restID, f.contentID)
	}
	if last.id != f.contentID {
		last.markerIDsAfterSend = [][16]byte{deriveProducerID(doneID, f.contentID)}
	}
	plan.parts = append(plan.parts, last)
	return plan
}

// planFullLoad builds a plan that sends all rows under id, ignoring earlier loads.
func planFullLoad(f *loadFile, id [16]byte) loadPlan {
	part := plannedRowRange{end: f.rowCount, contentID: f.contentID, id: id}
	if f.rowCount > 0 {
		part.markerIDsAfterSend = append(f.resumeHintIDs(f.rowCount), deriveProducerID(doneID, f.contentID))
	}
	return loadPlan{parts: []plannedRowRange{part}, ignoresEarlierLoads: true}
}

// resumeHintIDs returns the producer IDs that record roughly where a load ends, so that a later
// load can find it quickly. There is one ID, for the block of rows that contains lastRow. The first
// block needs no ID, because it is always searched.
func (f *loadFile) resumeHintIDs(lastRow int) [][16]byte {
	if lastRow <= blockRows {
		return nil
	}
	return [][16]byte{deriveProducerID(blockID, f.prefixHashes[(lastRow-1)/blockRows-1])}
}
