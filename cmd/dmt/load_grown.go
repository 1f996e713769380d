package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
)

// This file makes a load idempotent when its input has grown, as a log file does.
//
// A grown file starts with rows that were already ingested. The cluster remembers only producer
// IDs, each for a week, so all knowledge of earlier loads is encoded in IDs derived from H(n), the
// content hash of the first n rows:
//
//	H(n)                  producer of a load of rows 1 to n
//	derive(rest, n)       producer of a load up to row n that starts after the last done marker
//	derive(cut, n-1)      the same two producers if row n has no newline. The row may be
//	derive(cutRest, n-1)  incomplete, so the ID does not depend on its content.
//	derive(done, n)       marker: rows 1 to n have been ingested
//	derive(block, n)      marker: a load ends within blockRows rows after row n, a multiple of blockRows
//
// A marker is a producer without values. Looking up the IDs of every row would be slow, so a load
// first looks up the block markers, and then each row of the marked blocks and of the first block.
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

	// blockRows is chosen so that five IDs per row of a block fit in one Settled request.
	blockRows     = 800
	maxSettledIDs = 4096
)

func deriveID(kind string, content [16]byte) [16]byte {
	sum := sha256.Sum256(append([]byte("dmt load "+kind+"\x00"), content[:]...))
	return [16]byte(sum[:16])
}

// loadPlan divides the rows of a file into consecutive parts.
type loadPlan struct {
	parts            []loadPart
	probe            overlapProbe // describes the rows that no earlier load covered
	firstNewLine     int          // line number of the first new row of a grown file, or 0
	unterminatedLine int          // number of a line that had no newline during an earlier load, or 0
}

// loadPart is a run of rows that are sent under one producer ID.
type loadPart struct {
	end       int      // number of rows from the start of the file to the end of this part
	contentID [16]byte // content hash of rows 1 to end
	id        [16]byte
	ingested  bool // the rows were already ingested and need not be sent

	marksBefore, marksAfter [][16]byte
}

// earlierLoad is a previous load of a prefix of the file, found by its producer ID.
type earlierLoad struct {
	end, line    int
	contentID    [16]byte // content hash of rows 1 to end
	id           [16]byte
	coversPrefix bool // this load alone accounts for rows 1 to end
	done         bool
	unterminated bool // the load's last row had no newline and may have changed since
}

// plan finds earlier loads of a prefix of f, and returns the parts to skip, resume and send.
func (l *loader) plan(ctx context.Context, f *loadFile) (loadPlan, error) {
	ids := make([][16]byte, len(f.blockIDs))
	for i, content := range f.blockIDs {
		ids[i] = deriveID(blockID, content)
	}
	known, err := l.knownProducers(ctx, append(ids, f.contentID))
	if err != nil {
		return loadPlan{}, err
	}
	marked := []int{0}
	for i, id := range ids {
		if known[id] || i == len(ids)-1 && known[f.contentID] { // earlier releases wrote no block markers
			marked = append(marked, i+1)
		}
	}
	rows, err := l.openRowStream(f, io.Discard)
	if err != nil {
		return loadPlan{}, err
	}
	s := prefixSearch{loader: l, file: f, rows: rows}
	err = s.run(ctx, marked)
	if err = errors.Join(err, rows.Close()); err != nil {
		return loadPlan{}, err
	}
	if !slices.ContainsFunc(s.found, func(e earlierLoad) bool { return e.coversPrefix }) {
		s.found = nil // the marker for the preceding rows has expired
	}
	if len(s.found) > 0 && s.probe.line > 0 && l.wasDeleted(ctx, f) {
		s.found = nil
	}
	plan := planParts(f, s.found)
	if plan.probe = f.probe; len(s.found) > 0 {
		plan.probe, plan.firstNewLine = s.probe, s.probe.line
		plan.probe.continues = true
	}
	return plan, nil
}

// knownProducers returns the subset of ids that is in the cluster's deduplication table.
func (l *loader) knownProducers(ctx context.Context, ids [][16]byte) (map[[16]byte]bool, error) {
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

// prefixSearch finds earlier loads of a file's prefixes, by looking up the IDs of each row in
// selected blocks.
type prefixSearch struct {
	loader *loader
	file   *loadFile
	rows   *rowStream

	found []earlierLoad // sorted by end row
	probe overlapProbe  // describes the rows after the last load in found
}

func (s *prefixSearch) run(ctx context.Context, blocks []int) error {
	for _, block := range blocks {
		if err := s.skipTo(ctx, block*blockRows); err != nil {
			return err
		}
		if err := s.searchBlock(ctx); err != nil {
			return err
		}
	}
	if len(s.found) == 0 {
		return nil
	}
	return s.skipTo(ctx, s.file.rows)
}

func (s *prefixSearch) skipTo(ctx context.Context, end int) error {
	for s.rows.read < end && ctx.Err() == nil {
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		s.probe.add(r)
	}
	return ctx.Err()
}

func (s *prefixSearch) searchBlock(ctx context.Context) error {
	var rows []datafile.Row
	var candidates [][]earlierLoad // per row, in order of priority; the first known ID wins
	var ids [][16]byte
	for end := min(s.rows.read+blockRows, s.file.rows); s.rows.read < end; {
		before := s.rows.sum.id()
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		content := s.rows.sum.id()
		loads := []earlierLoad{
			{id: deriveID(doneID, content), coversPrefix: true, done: true},
			{id: content, coversPrefix: true},
			{id: deriveID(cutID, before), coversPrefix: true, unterminated: true},
			{id: deriveID(restID, content)},
			{id: deriveID(cutRestID, before), unterminated: true},
		}
		for i := range loads {
			loads[i].end, loads[i].line, loads[i].contentID = s.rows.read, r.Line, content
			ids = append(ids, loads[i].id)
		}
		rows, candidates = append(rows, r), append(candidates, loads)
	}
	known, err := s.loader.knownProducers(ctx, ids)
	if err != nil {
		return err
	}
	for i, r := range rows {
		s.probe.add(r)
		if at := slices.IndexFunc(candidates[i], func(e earlierLoad) bool { return known[e.id] }); at >= 0 {
			s.found, s.probe = append(s.found, candidates[i][at]), overlapProbe{}
		}
	}
	return nil
}

// planParts builds a plan that skips ingested rows, resumes interrupted loads, and then loads the
// remaining rows.
func planParts(f *loadFile, found []earlierLoad) (plan loadPlan) {
	for i, e := range slices.Backward(found) {
		if e.coversPrefix {
			found = found[i:]
			break
		}
	}
	for _, e := range found {
		plan.parts = append(plan.parts, loadPart{
			end: e.end, contentID: e.contentID, id: e.id, ingested: e.done,
			marksBefore: f.blockMark(e.end), marksAfter: [][16]byte{deriveID(doneID, e.contentID)},
		})
		if e.unterminated {
			plan.unterminatedLine = e.line
		}
	}
	if len(found) > 0 && found[len(found)-1].end == f.rows {
		return plan
	}
	last := loadPart{end: f.rows, contentID: f.contentID, id: f.contentID, marksBefore: f.blockMark(f.rows)}
	switch cut := f.idWithoutLastRow != [16]byte{}; {
	case cut && len(found) > 0:
		last.id = deriveID(cutRestID, f.idWithoutLastRow)
	case cut:
		last.id = deriveID(cutID, f.idWithoutLastRow)
	case len(found) > 0:
		last.id = deriveID(restID, f.contentID)
	}
	if last.id != f.contentID {
		last.marksAfter = [][16]byte{deriveID(doneID, f.contentID)}
	}
	plan.parts = append(plan.parts, last)
	return plan
}

// planAll builds a plan that sends all rows under id, ignoring earlier loads.
func planAll(f *loadFile, id [16]byte) loadPlan {
	part := loadPart{end: f.rows, contentID: f.contentID, id: id}
	if f.rows > 0 {
		part.marksAfter = append(f.blockMark(f.rows), deriveID(doneID, f.contentID))
	}
	return loadPlan{parts: []loadPart{part}}
}

// blockMark returns the block marker for a load that ends at row end. A load that ends in the first
// block needs no marker, because that block is always searched.
func (f *loadFile) blockMark(end int) [][16]byte {
	if end <= blockRows {
		return nil
	}
	return [][16]byte{deriveID(blockID, f.blockIDs[(end-1)/blockRows-1])}
}
