package storage

import (
	"cmp"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxNodesPerScan is how many nodes are read in one scan of the span. A larger value needs
	// fewer scans and more memory.
	maxNodesPerScan = 2048

	// Up to maxPointLookups nodes are looked up one by one, instead of listing all nodes of a
	// metric or bucket.
	maxPointLookups = 8

	// Node rows of up to maxCopiedRowBytes are copied when they are buffered. Each would otherwise
	// keep a whole decompressed block in memory.
	maxCopiedRowBytes = 128
)

// selectNodesInSpan sets g.selectedNodes to the nodes that the query selects and that may have
// values in span. It does no work for nodes that stopped before the span. It leaves the list empty
// if the query reads fleet rows.
func (s *queryExecution) selectNodesInSpan(g *resultGroup, span window.Span) error {
	if s.readsFleetRows || s.explicitNodeSet != nil {
		g.selectedNodes = s.explicitNodes
		return nil
	}
	s.currentResultGroup = g
	all := s.subqueryForSpan(span, false)
	if err := all.collectNodesWithValues(); err != nil {
		return err
	}
	g.selectedNodes = slices.DeleteFunc(all.nodeSet.AppendTo(nil), func(n uint32) bool { return !s.isNodeSelected(n) })
	return nil
}

// isNodeSelected reports whether the query selects a node.
func (s *queryExecution) isNodeSelected(node uint32) bool {
	filtered := s.explicitWindows != nil && s.explicitWindows.Node != nil
	if s.nodeMatcher.All() && !filtered {
		return true
	}
	if s.nodesTestedForMatch.Add(node) {
		if id := s.nodes.ID(node); s.nodeMatcher.Match(id) && (!filtered || s.explicitWindows.Node(id)) {
			s.matchedNodes.Add(node)
		}
	}
	return s.matchedNodes.Has(node)
}

// sumSelectedCounters adds a metric's value count and time range to the running total in its last
// argument. If the query reads node rows, only the selected nodes are counted.
func (s *queryExecution) sumSelectedCounters(t *metricSnapshot, all *rows.Counters) error {
	for _, c := range t.headBuckets {
		for _, d := range c.deltas {
			if s.isNodeSelected(d.nodeNumber) {
				all.Add(d.valueCount, c.start, false)
			}
		}
	}
	add := func(node uint32, c rows.Counters) {
		if c.Count > 0 && s.isNodeSelected(node) {
			all.Add(c.Count, c.First, true)
			all.Add(0, c.Last, true)
		}
	}
	switch {
	case s.readsFleetRows:
		add(fleetRowNodeNumber, t.row.Counters)
		return nil
	case s.explicitNodeSet != nil && len(s.explicitNodes) <= maxPointLookups:
		return s.lookUpSeries(t, s.explicitNodes, add)
	}
	return s.eachSeries(s.ctx, t.metric, add)
}

// nodeRowReader reads the rows of the selected nodes, bucket by bucket.
type nodeRowReader struct {
	*queryExecution
	selectedNodes []uint32
	onRow         func(at int, g bufferedRow) error
	skipSketches  bool // if set, onRow receives stored rows without their sketches

	storedNodes         []uint32
	selectedNodeIndexes []int
	// lastCountedBucketByNode prevents counting a node twice in one bucket. It holds the value that
	// bucketsRead had when each node was last counted.
	lastCountedBucketByNode []int64
	bucketsRead             int64
	slab                    rows.Slab
}

// newNodeRowReader returns a reader for the rows of the chosen nodes. The reader calls onRow with
// each row and the index of its node in chosen.
func (s *queryExecution) newNodeRowReader(chosen []uint32, onRow func(at int, g bufferedRow) error) *nodeRowReader {
	return &nodeRowReader{queryExecution: s, selectedNodes: chosen, onRow: onRow, lastCountedBucketByNode: make([]int64, len(chosen))}
}

// readBucket emits the selected nodes' rows in one bucket: first the stored rows, then the head's
// deltas. Every node in the fleet row's node set must have a stored row.
func (r *nodeRowReader) readBucket(src bucketRows) error {
	r.bucketsRead++
	if err := r.countRowAgainstLimit(); err != nil {
		return err
	}
	if src.fleetRow.Sketch != nil {
		if err := r.readStoredRows(src); err != nil {
			return err
		}
	}
	for _, c := range src.headBuckets {
		for _, d := range c.deltas {
			if at, ok := slices.BinarySearch(r.selectedNodes, d.nodeNumber); ok {
				row := bufferedRow{sketch: d.sketch, metric: r.metric, Bucket: src.Bucket, node: d.nodeNumber, fromHead: true}
				if err := r.emitRow(at, row); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// emitRow passes a row to onRow. It counts each pair of node and bucket once in rowsMerged.
func (r *nodeRowReader) emitRow(at int, row bufferedRow) error {
	if r.lastCountedBucketByNode[at] != r.bucketsRead {
		r.lastCountedBucketByNode[at] = r.bucketsRead
		r.rowsMerged++
	}
	if err := r.countRowAgainstLimit(); err != nil {
		return err
	}
	return r.onRow(at, row)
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

func (r *nodeRowReader) readStoredRows(src bucketRows) error {
	positions, err := r.selectedNodeIndexesIn(src.fleetRow.Set)
	if err != nil {
		return r.rowError(r.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
	}
	table := r.view.rowReader.Nodes(src.Width)
	for _, at := range positions {
		row := bufferedRow{metric: r.metric, Bucket: src.Bucket, node: r.selectedNodes[at]}
		if !r.skipSketches {
			if row.sketch, err = table.GetRequired(rows.Key{Start: src.Start, Metric: r.metric.number, Node: row.node}); err != nil {
				return r.rowError(r.metric, rows.NodeTable(src.Width), r.nodes.ID(row.node), src.Bucket, err)
			}
			if len(row.sketch) <= maxCopiedRowBytes {
				row.sketch = r.slab.Copy(row.sketch)
			}
		}
		if err := r.emitRow(at, row); err != nil {
			return err
		}
	}
	return nil
}

// evaluateByNode computes results for each selected node, in order of node ID.
func (s *queryExecution) evaluateByNode() error {
	m := s.newResultMerger()
	defer m.close()
	sorted := slices.Clone(s.currentResultGroup.selectedNodes)
	if s.outlierNodeSketches == nil { // the order does not matter for an outlier query
		slices.SortFunc(sorted, func(a, b uint32) int { return strings.Compare(s.nodes.ID(a), s.nodes.ID(b)) })
	}
	for len(sorted) > 0 {
		n := min(s.nextNodeBatchSize(), len(sorted))
		chunk := sorted[:n:n]
		sorted = sorted[n:]
		slices.Sort(chunk) // sort by node number, which is the storage order
		first := len(s.results)
		if err := s.evaluateNodes(m, chunk); err != nil {
			return err
		}
		sortResults(s.results[first:])
		if err := s.sendResults(); err != nil {
			return err
		}
	}
	return nil
}

// sortResults sorts results stably by node. A Result is costly to copy, so it first computes the
// order, and then moves each result only once.
func sortResults(results []window.Result) {
	type resultIndexRange struct{ from, to int }
	var runs []resultIndexRange
	for i := range results {
		if i == 0 || results[i].Node != results[i-1].Node {
			runs = append(runs, resultIndexRange{from: i})
		}
		runs[len(runs)-1].to = i + 1
	}
	slices.SortFunc(runs, func(a, b resultIndexRange) int {
		return cmp.Or(strings.Compare(results[a.from].Node, results[b.from].Node), cmp.Compare(a.from, b.from))
	})
	source := make([]int, 0, len(results)) // source[i] is the current index of the result that belongs at i
	for _, r := range runs {
		for i := r.from; i < r.to; i++ {
			source = append(source, i)
		}
	}
	for first := range source {
		if source[first] == first {
			continue
		}
		at, held := first, results[first]
		for source[at] != first {
			results[at] = results[source[at]]
			at, source[at] = source[at], at
		}
		results[at], source[at] = held, at
	}
}

// evaluateNodes computes the results for a batch of nodes in one scan.
func (s *queryExecution) evaluateNodes(m *resultMerger, chunk []uint32) error {
	pending := make([]pendingResult, len(chunk))
	for i, n := range chunk {
		pending[i] = newPendingResult(s.nodes.ID(n))
	}
	rows := s.newNodeRowReader(chunk, func(at int, g bufferedRow) error {
		m.add(&pending[at], g)
		if len(m.rows) < s.db.queryBatching.maxBufferedRows {
			return nil
		}
		return m.drainBuffer(pending)
	})
	if err := s.scanResultsOfNodes(chunk, rows.readBucket, m.newResultCollector(pending)); err != nil {
		return err
	}
	return m.drainBuffer(pending)
}
