package storage

import (
	"iter"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// subtractionPolicy decides in which buckets subtracting is faster. Its zero value subtracts wherever it can.
type subtractionPolicy struct {
	minKeptRows int // with fewer, the decision takes a noticeable part of the time of merging them

	// minRatio is how many times the kept rows must exceed those that a subtraction decodes, in number and
	// in bytes. A subtraction is slower for each byte and uses one core, so a smaller ratio can lose time.
	minRatio int
}

var defaultSubtractionPolicy = subtractionPolicy{minKeptRows: 32, minRatio: 8}

// subtractionOutcome is bucketSubtracted, or the reason for merging the node rows of a bucket.
type subtractionOutcome int

const (
	bucketSubtracted subtractionOutcome = iota
	tooFewKeptRows
	tooManyExcludedRows
	tooFewKeptBytes
	fleetRowLayered
	fleetRowCoarsened
	rowsUnusable // unreadable, or in contradiction to the fleet row
	subtractionOutcomeCount
)

// subtractor merges the stored rows of most nodes by subtracting the others from the fleet row; see DESIGN.md.
type subtractor struct {
	*sketchScan
	policy         subtractionPolicy
	kept, excluded []uint32 // the nodes of the current bucket
}

// newEvaluationScan returns a scan for the evaluator. It subtracts if the query merges the bins of some nodes.
func (r *queryRun) newEvaluationScan(metrics []source, nodes []uint32) *sketchScan {
	scan := r.scanner.newSketchScan(metrics, r.plan.rowKind, nodes)
	scan.days = r.days
	if q := &r.plan.query; r.plan.rowKind == nodeRows && !q.ByNode && !q.Weighs() && !r.plan.countsOnly {
		scan.nodeReader.subtractor = &subtractor{sketchScan: scan, policy: r.subtraction}
	}
	return scan
}

// subtract adds the rows of the selected nodes with the given indexes to the scan's sum, or returns why it does not.
// An error is only such a reason, because an excluded row must not fail the query. The plain scan meets others again.
func (s *subtractor) subtract(b *bucketRows, positions []int) subtractionOutcome {
	// This estimate avoids listing a large fleet for a few of its nodes. A bitmap has about a node per byte, or more.
	fleet := b.fleetRow
	minExcluded := len(fleet.Set) - len(positions)
	switch {
	case len(positions) < max(1, s.policy.minKeptRows):
		return tooFewKeptRows
	case rows.IsBitmap(fleet.Set) && minExcluded*s.policy.minRatio > len(positions):
		return tooManyExcludedRows
	}

	header, err := sketch.ReadCompactHeader(fleet.Sketch)
	stored, setErr := rows.AppendNumbers(s.excluded[:0], fleet.Set, s.nodes.Len())
	s.kept, s.excluded = s.kept[:0], stored[:0]
	for _, node := range stored {
		if n := len(s.kept); n < len(positions) && s.nodeReader.selectedNodes[positions[n]] == node {
			s.kept = append(s.kept, node)
		} else {
			s.excluded = append(s.excluded, node)
		}
	}

	switch {
	case err != nil || setErr != nil:
		return rowsUnusable
	case header.Layered:
		return fleetRowLayered
	case header.Scale != header.Precision:
		return fleetRowCoarsened
	case len(s.excluded)*s.policy.minRatio > len(s.kept):
		return tooManyExcludedRows
	case !s.savesDecoding(b):
		return tooFewKeptBytes
	case !s.sumFor(b).MergeRemainder(fleet.Sketch, s.readSketches(b, s.excluded), s.readSketches(b, s.kept)):
		return rowsUnusable
	}

	for _, node := range s.kept {
		s.seenNodes.Add(node)
	}
	return bucketSubtracted
}

// savesDecoding reports whether the kept rows are large enough. It reads only as many as that takes.
func (s *subtractor) savesDecoding(b *bucketRows) bool {
	decodedBytes := 2 * int64(len(b.fleetRow.Sketch)) // a graph also encodes and decodes each remainder
	for row := range s.readSketches(b, s.excluded) {
		decodedBytes += int64(len(row))
	}

	keptBytes := int64(0)
	for row := range s.readSketches(b, s.kept) {
		if keptBytes += int64(len(row)); keptBytes >= decodedBytes*int64(s.policy.minRatio) {
			return true
		}
	}
	return false
}

// readSketches yields the rows of some nodes up to the first error, after which they cannot add up to the fleet row.
// It observes the query's limits but restores its count of rows, so that both ways reach the limit at the same row.
func (s *subtractor) readSketches(b *bucketRows, nodes []uint32) iter.Seq[[]byte] {
	table, fleet := s.rowReader.Nodes(b.Width), b.fleetRow
	key := rows.Key{Start: b.Start, Metric: b.metric.number}
	return func(yield func([]byte) bool) {
		defer func(before int) { s.rowsRead = before }(s.rowsRead)
		for _, key.Node = range nodes {
			row, err := fleet.NodeRow(table, key)
			if err != nil || s.countRow() != nil || !yield(row) {
				return
			}
		}
	}
}
