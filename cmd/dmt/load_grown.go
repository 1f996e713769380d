package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
)

// A log that has grown since its load begins with rows that are already counted. The cluster
// remembers only producer IDs, each for a week, so everything about earlier loads is encoded in
// IDs derived from H(n), the content sum of the first n rows:
//
//	H(n)                  the producer of a load of rows 1 to n
//	derive(rest, n)       the producer of a load up to row n that begins after the done rows
//	derive(cut, n-1)      the same two if row n has no line end. Its writer may be in the
//	derive(cutRest, n-1)  middle of it, so the ID does not depend on its content.
//	derive(done, n)       mark: rows 1 to n are counted
//	derive(block, n)      mark: a load ends after row n, within blockRows; n is a multiple of that
//
// A mark is a producer without values. Looking up the IDs of every row would be slow, so a
// load looks up the block marks, and then each row of the marked blocks and of the first block.
//
// Invariants:
//   - The block mark is written before the first batch of a load, so that an interrupted load
//     is found, and can be finished under its own ID.
//   - A load of the rest begins only after the done mark of its start is written. The last such
//     mark therefore gives it the same start, and the same batches, when it is resumed.
//
// Clusters hold these IDs for a week: with other names or another block size, a file that is
// loaded across the upgrade is counted twice.
const (
	restID    = "rest"
	cutID     = "cut"
	cutRestID = "cut rest"
	doneID    = "done"
	blockID   = "block"

	// blockRows makes the five IDs for each row of a block fit one Settled request.
	blockRows     = 800
	maxSettledIDs = 4096
)

func derive(kind string, content [16]byte) [16]byte {
	sum := sha256.Sum256(append([]byte("dmt load "+kind+"\x00"), content[:]...))
	return [16]byte(sum[:16])
}

// loadPlan divides the rows of a file into consecutive parts.
type loadPlan struct {
	parts   []loadPart
	probe   overlapProbe // of the rows that no earlier load has covered
	newLine int          // the line where those begin in a file that has grown, or 0
	cutLine int          // a line that an earlier load read before it was complete, or 0
}

// loadPart is a run of rows that are sent under one producer ID.
type loadPart struct {
	end     int      // the number of rows up to its end
	content [16]byte // H(end)
	id      [16]byte
	counted bool // all rows are counted, and need not be sent

	marksBefore, marksAfter [][16]byte
}

// earlierLoad is a load of the first rows of a file that the cluster remembers.
type earlierLoad struct {
	end, line int
	content   [16]byte // H(end)
	id        [16]byte
	fromTop   bool // it covers all rows up to its end without another load
	done      bool
	cut       bool // its last row had no line end, and is not known to be the same now
}

// plan finds the earlier loads of the beginning of a file.
func (l *loader) plan(ctx context.Context, f *loadFile) (loadPlan, error) {
	ids := make([][16]byte, len(f.blocks))
	for i, content := range f.blocks {
		ids[i] = derive(blockID, content)
	}
	known, err := l.remembered(ctx, append(ids, f.content))
	if err != nil {
		return loadPlan{}, err
	}
	marked := []int{0}
	for i, id := range ids {
		if known[id] || i == len(ids)-1 && known[f.content] { // earlier releases wrote no marks
			marked = append(marked, i+1)
		}
	}
	rows, err := l.stream(f, io.Discard)
	if err != nil {
		return loadPlan{}, err
	}
	s := prefixSearch{loader: l, file: f, rows: rows}
	err = s.run(ctx, marked)
	if err = errors.Join(err, rows.Close()); err != nil {
		return loadPlan{}, err
	}
	if !slices.ContainsFunc(s.found, func(e earlierLoad) bool { return e.fromTop }) {
		s.found = nil // the mark of their start has expired
	}
	if len(s.found) > 0 && s.probe.line > 0 && l.wasDeleted(ctx, f) {
		s.found = nil
	}
	plan := planParts(f, s.found)
	if plan.probe = f.probe; len(s.found) > 0 {
		plan.probe, plan.newLine = s.probe, s.probe.line
		plan.probe.continues = true
	}
	return plan, nil
}

// remembered returns those of the IDs that the cluster knows.
func (l *loader) remembered(ctx context.Context, ids [][16]byte) (map[[16]byte]bool, error) {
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

// prefixSearch looks up the IDs of each row in some blocks of a file.
type prefixSearch struct {
	loader *loader
	file   *loadFile
	rows   *rowStream

	found []earlierLoad // ascending
	probe overlapProbe  // of the rows after the last of them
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
	var candidates [][]earlierLoad // for each row; the first that the cluster knows applies
	var ids [][16]byte
	for end := min(s.rows.read+blockRows, s.file.rows); s.rows.read < end; {
		before := s.rows.sum.id()
		r, err := s.rows.next()
		if err != nil {
			return err
		}
		content := s.rows.sum.id()
		loads := []earlierLoad{
			{id: derive(doneID, content), fromTop: true, done: true},
			{id: content, fromTop: true},
			{id: derive(cutID, before), fromTop: true, cut: true},
			{id: derive(restID, content)},
			{id: derive(cutRestID, before), cut: true},
		}
		for i := range loads {
			loads[i].end, loads[i].line, loads[i].content = s.rows.read, r.Line, content
			ids = append(ids, loads[i].id)
		}
		rows, candidates = append(rows, r), append(candidates, loads)
	}
	known, err := s.loader.remembered(ctx, ids)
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

// planParts skips the rows that are counted, finishes the loads that were begun after them,
// and then loads the rest.
func planParts(f *loadFile, found []earlierLoad) (plan loadPlan) {
	for i, e := range slices.Backward(found) {
		if e.fromTop {
			found = found[i:]
			break
		}
	}
	for _, e := range found {
		plan.parts = append(plan.parts, loadPart{
			end: e.end, content: e.content, id: e.id, counted: e.done,
			marksBefore: f.blockMark(e.end), marksAfter: [][16]byte{derive(doneID, e.content)},
		})
		if e.cut {
			plan.cutLine = e.line
		}
	}
	if len(found) > 0 && found[len(found)-1].end == f.rows {
		return plan
	}
	last := loadPart{end: f.rows, content: f.content, id: f.content, marksBefore: f.blockMark(f.rows)}
	switch cut := f.allButLast != [16]byte{}; {
	case cut && len(found) > 0:
		last.id = derive(cutRestID, f.allButLast)
	case cut:
		last.id = derive(cutID, f.allButLast)
	case len(found) > 0:
		last.id = derive(restID, f.content)
	}
	if last.id != f.content {
		last.marksAfter = [][16]byte{derive(doneID, f.content)}
	}
	plan.parts = append(plan.parts, last)
	return plan
}

// planAll counts all rows under an ID of their own, whatever was loaded before.
func planAll(f *loadFile, id [16]byte) loadPlan {
	part := loadPart{end: f.rows, content: f.content, id: id}
	if f.rows > 0 {
		part.marksAfter = append(f.blockMark(f.rows), derive(doneID, f.content))
	}
	return loadPlan{parts: []loadPart{part}}
}

// blockMark returns the mark by which a load that ends after so many rows is found, if it needs one.
func (f *loadFile) blockMark(end int) [][16]byte {
	if end <= blockRows {
		return nil
	}
	return [][16]byte{derive(blockID, f.blocks[(end-1)/blockRows-1])}
}
