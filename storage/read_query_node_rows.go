package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

const (
	// Up to maxPointLookups nodes are looked up one by one, instead of listing all nodes of a
	// metric or bucket.
	maxPointLookups = 8

	// Node rows of up to maxCopiedRowBytes are copied when they are buffered. Each would otherwise
	// keep a whole decompressed block in memory.
	maxCopiedRowBytes = 128
)

// nodeRowReader reads the rows of the selected nodes, bucket by bucket.
type nodeRowReader struct {
	*scanner
	selectedNodes []uint32 // ascending
	kind          rowKind
	subtractor    *subtractor // may be nil; the stored rows that it merges are counted, but not yielded

	storedNodes         []uint32
	selectedNodeIndexes []int
	// lastCountedBucketByNode prevents counting a node twice in one bucket. It holds the value that
	// bucketsRead had when each node was last counted.
	lastCountedBucketByNode []int64
	bucketsRead             int64
	slab                    rows.Slab
}

func (s *scanner) newNodeRowReader(nodes []uint32, kind rowKind) *nodeRowReader {
	return &nodeRowReader{scanner: s, selectedNodes: nodes, kind: kind, lastCountedBucketByNode: make([]int64, len(nodes))}
}

// read yields the selected nodes' rows in one bucket, each with the index of its node: first the
// stored rows, then the head's deltas.
func (r *nodeRowReader) read(b bucketRows, yield func(int, evaluate.Row) error) error {
	r.bucketsRead++
	if err := r.countRow(); err != nil {
		return err
	}
	if b.fleetRow.Sketch != nil || b.split != nil {
		if err := r.readStoredRows(&b, yield); err != nil {
			return err
		}
	}
	for _, h := range b.headBuckets {
		for _, d := range h.deltas {
			if at, ok := slices.BinarySearch(r.selectedNodes, d.nodeNumber); ok {
				if err := cmp.Or(r.countNodeRow(at), yield(at, r.headRow(b.metric, h.start, d.nodeNumber, d.sketch))); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// readStoredRows requires a stored row for every node in the node set of the fleet row.
func (r *nodeRowReader) readStoredRows(b *bucketRows, yield func(int, evaluate.Row) error) error {
	positions, err := r.selectedNodeIndexesIn(b.fleetRow.Set)
	if err != nil {
		return r.RowError(b.storedFleetRow(), err)
	}
	isMerged := false
	if r.subtractor != nil {
		outcome := r.subtractor.subtract(b, positions)
		r.subtractionOutcomes[outcome]++
		isMerged = outcome == bucketSubtracted
	}

	table, row := r.rowReader.Nodes(b.Width), evaluate.Row{Metric: b.metric.name, Bucket: b.Bucket}
	for _, at := range positions {
		row.Node = r.selectedNodes[at]
		if r.kind == nodeRows && !isMerged {
			if row.Sketch, err = b.fleetRow.NodeRow(table, rows.Key{Start: b.Start, Metric: b.metric.number, Node: row.Node}); err != nil {
				return r.RowError(row, err)
			}
			if len(row.Sketch) <= maxCopiedRowBytes {
				row.Sketch = r.slab.Copy(row.Sketch)
			}
		}
		if err := r.countNodeRow(at); err != nil {
			return err
		}
		if isMerged {
			continue
		}
		if err := yield(at, row); err != nil {
			return err
		}
	}
	return nil
}

// countNodeRow counts a row of the node with the given index.
func (r *nodeRowReader) countNodeRow(at int) error {
	if r.lastCountedBucketByNode[at] != r.bucketsRead {
		r.lastCountedBucketByNode[at] = r.bucketsRead
		r.rowsYielded++
	}
	return r.countRow()
}

// selectedNodeIndexesIn returns the indexes of the selected nodes that are in an encoded set. The
// work is bounded by the smaller of the two sets.
func (r *nodeRowReader) selectedNodeIndexesIn(set []byte) ([]int, error) {
	r.selectedNodeIndexes = r.selectedNodeIndexes[:0]
	if len(r.selectedNodes) <= maxPointLookups || rows.IsBitmap(set) && len(r.selectedNodes) < 8*len(set) {
		for at, node := range r.selectedNodes {
			ok, err := rows.HasNumber(set, node)
			if err != nil {
				return nil, err
			}
			if ok {
				r.selectedNodeIndexes = append(r.selectedNodeIndexes, at)
			}
		}
		return r.selectedNodeIndexes, nil
	}
	var err error
	if r.storedNodes, err = rows.AppendNumbers(r.storedNodes[:0], set, r.nodes.Len()); err != nil {
		return nil, err
	}
	stored := r.storedNodes
	for at := 0; at < len(r.selectedNodes) && len(stored) > 0; {
		switch node := r.selectedNodes[at]; {
		case node == stored[0]:
			r.selectedNodeIndexes = append(r.selectedNodeIndexes, at)
			at, stored = at+1, stored[1:]
		case node < stored[0]:
			n, _ := slices.BinarySearch(r.selectedNodes[at:], stored[0])
			at += n
		default:
			n, _ := slices.BinarySearch(stored, node)
			stored = stored[n:]
		}
	}
	return r.selectedNodeIndexes, nil
}
