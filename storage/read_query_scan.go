package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// queryLimits bound the cost of one query. Tests make them small.
type queryLimits struct {
	// maxLabelSets limits the metrics that a query has loaded at once, and so its memory. Each needs
	// about 1 KiB for its counters and a cursor.
	maxLabelSets int

	// maxRows limits the rows that a scanner reads, and so the time of a query.
	maxRows int

	// maxLiveSeriesGroups bounds the result of LiveGroups, at about 150 bytes for each group.
	maxLiveSeriesGroups int
}

var defaultQueryLimits = queryLimits{maxLabelSets: 1 << 18, maxRows: 1 << 27, maxLiveSeriesGroups: 1 << 19}

func (l queryLimits) withoutRowLimit() queryLimits {
	l.maxRows = math.MaxInt
	return l
}

// queryBatching holds the batch sizes of queries. Tests make them small.
type queryBatching struct {
	merging       evaluate.Batching
	maxSubwindows int // see evaluate.WindowPasses; a smaller value needs more scans

	// nodesInFirstPart is the number of nodes in the first message of a streamed response. It is
	// small so that the first results arrive early. Each later message may have twice as many.
	nodesInFirstPart int

	// maxEstimatesPerPart limits the estimates in one message of a streamed response, unless a single
	// node has more. A full message takes 4 MiB, and a second one may be waiting for the consumer.
	maxEstimatesPerPart int
}

var defaultQueryBatching = queryBatching{maxSubwindows: 1 << 11, nodesInFirstPart: 1 << 6, maxEstimatesPerPart: 1 << 15}

// scanner reads the rows of a view within limits. It knows nothing of results.
type scanner struct {
	*view
	ctx    context.Context
	limits queryLimits
	memory *querymem.Account

	rowsRead    int // all work that counts towards limits.maxRows
	rowsYielded int // a row and the head's deltas in its bucket count as one

	loadedLabelSets, archivedSources int // see needLabelSets
	keptRuns                         int // see coverOf

	subtractionOutcomes [subtractionOutcomeCount]int // numbers of buckets
}

func newScanner(ctx context.Context, v *view, limits queryLimits) *scanner {
	return &scanner{view: v, ctx: ctx, limits: limits, memory: querymem.From(ctx)}
}

// countRow counts a row against the limit, and periodically checks for cancellation and memory.
func (s *scanner) countRow() error {
	if s.rowsRead++; s.rowsRead > s.limits.maxRows {
		return &window.InputError{
			Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(s.limits.maxRows),
			Message: fmt.Sprintf("the query reads more than %d rows: "+
				"narrow the selector, or ask for a shorter span, fewer nodes or a longer step", s.limits.maxRows),
		}
	}
	switch s.rowsRead % contextCheckInterval {
	case 0:
		return s.Aborted()
	case 1:
		return s.memory.Need(querymem.Scan, 1, scanBytes+s.rowReader.CachedBlockBytes())
	}
	return nil
}

// countRows has the effect of n calls of countRow.
func (s *scanner) countRows(n int) error {
	// The last calls make every periodic check.
	calls := min(n, contextCheckInterval)
	s.rowsRead += n - calls

	for range calls {
		if err := s.countRow(); err != nil {
			return err
		}
	}
	return nil
}

// reachedRowLimit reports whether err is the error of countRow for the limit.
func (s *scanner) reachedRowLimit(err error) bool {
	return s.rowsRead > s.limits.maxRows && errors.As(err, new(*window.InputError))
}

// Aborted implements evaluate.Source.
func (s *scanner) Aborted() error { return s.checkAborted(s.ctx) }

// RowError implements evaluate.Source. It returns a *DamagedError that names the row.
func (s *scanner) RowError(r evaluate.Row, cause error) error {
	table, node := rows.FleetTable(r.Bucket.Width), window.AllNodes
	if r.Node != fleetRowNodeNumber {
		table, node = rows.NodeTable(r.Bucket.Width), s.nodes.describe(r.Node)
	}
	if r.Unflushed {
		table = "head"
	}
	return newDamagedError(table, describeRow(r.Metric, node, r.Bucket), cause)
}

// sortedByID returns a copy of the nodes in the order of their IDs.
func (s *scanner) sortedByID(nodes []uint32) []uint32 {
	type namedNode struct {
		id     string
		number uint32
	}
	named := lists.Map(nodes, func(n uint32) namedNode { return namedNode{s.nodes.ID(n), n} })

	slices.SortFunc(named, func(a, b namedNode) int { return strings.Compare(a.id, b.id) })
	return lists.Map(named, func(n namedNode) uint32 { return n.number })
}

// readMetric returns the snapshot of a metric, which counts as a row.
func (s *scanner) readMetric(m *metric) (*metricSnapshot, error) {
	t, err := s.newMetricSnapshot(m)
	return t, cmp.Or(err, s.countRow())
}

// findNodes returns the nodes that have values of the metrics in a cover. It decodes no sketches.
func (s *scanner) findNodes(metrics []source, cover []window.Run) (*rows.NodeSet, error) {
	nodes := new(rows.NodeSet)
	return nodes, s.sweep(metrics, s.splitByTier(cover), true, func(b *bucketRows) error { return s.addNodesOf(b, nodes) })
}

// nodeRange describes where the rows of 64 consecutive nodes are. Nodes are numbered as they appear, so
// short-lived pods give a short span and few metrics.
type nodeRange struct {
	span    window.Span
	metrics []source
}

// locateNodes is findNodes, and also returns the range of each node number divided by 64.
func (s *scanner) locateNodes(metrics []source, cover []window.Run) (*rows.NodeSet, map[uint32]*nodeRange, error) {
	all, ranges, rest := new(rows.NodeSet), make(map[uint32]*nodeRange), metrics
	var ofRow rows.NodeSet
	return all, ranges, s.sweep(metrics, s.splitByTier(cover), true, func(b *bucketRows) error {
		for rest[0].number != b.metric.number {
			rest = rest[1:]
		}
		ofRow.Reset()
		err := s.addNodesOf(b, &ofRow)
		for i, word := range ofRow.Words() {
			r := ranges[i]
			if r == nil {
				r = new(nodeRange)
				ranges[i] = r
			}
			if n := len(r.metrics); n == 0 || r.metrics[n-1].number != rest[0].number {
				r.metrics = append(r.metrics, rest[0])
			}
			r.span = spanset.Enclosing(r.span, window.Span{From: b.Start, To: b.End()})
			all.AddWord(i, word)
		}
		return err
	})
}

// addNodesOf adds the nodes with values in a bucket to a set, which counts as a row.
func (s *scanner) addNodesOf(b *bucketRows, nodes *rows.NodeSet) error {
	if b.fleetRow.Set != nil {
		if err := nodes.Union(b.fleetRow.Set, s.nodes.Len()); err != nil {
			return s.RowError(b.storedFleetRow(), err)
		}
	}
	for _, h := range b.headBuckets {
		for _, d := range h.deltas {
			nodes.Add(d.nodeNumber)
		}
	}
	return s.countRow()
}

// headRow returns the row for a sketch in the head bucket of a metric.
func (s *scanner) headRow(m *metric, start int64, node uint32, sketch []byte) evaluate.Row {
	return evaluate.Row{Sketch: sketch, Metric: m.name, Bucket: s.cluster.Tiers.Base().Bucket(start), Node: node, Unflushed: true}
}

// sketchScan yields the rows of several metrics in order of time. It holds only one bucket per
// metric in memory. It implements evaluate.Scan.
type sketchScan struct {
	*scanner
	sources    []source
	nodeReader *nodeRowReader // nil for fleet rows
	days       *dayReader     // if not nil, one call of ReadUntil must read the whole cover
	// A cursor is active from its first row to its last, so a short-lived metric costs nothing at other times.
	active, waiting []*bucketCursor
	// unloaded holds the indexes of the archived sources that have no cursor yet, by their first value.
	unloaded  []uint32
	cover     []window.Run
	seenNodes rows.NodeSet // in the last call of ReadUntil

	// sum has the finished days and the subtracted buckets since the last yieldSum, or is nil. As separate rows,
	// they would enlarge the evaluator's buffer, and cached days would stay in memory after their eviction.
	sum    *sketch.Accumulator
	sumRow evaluate.Row // names one of its rows
}

// newSketchScan returns a scan that is empty until seek is called. For node rows, nodes must ascend.
func (s *scanner) newSketchScan(metrics []source, kind rowKind, nodes []uint32) *sketchScan {
	if kind == fleetRows {
		return &sketchScan{scanner: s, sources: metrics}
	}

	metrics = s.catalogue.keepSourcesOfNodes(metrics, newNodeSet(nodes))
	return &sketchScan{scanner: s, sources: metrics, nodeReader: s.newNodeRowReader(nodes, kind)}
}

// seek positions the scan at the first bucket of a cover.
func (s *sketchScan) seek(cover []window.Run) error {
	s.active = s.active[:0]
	s.waiting = nil
	s.unloaded = nil
	s.cover = cover

	for i, src := range s.sources {
		if src.snapshot == nil {
			s.unloaded = append(s.unloaded, uint32(i))
			continue
		}

		c, err := s.openCursor(src)
		if err != nil {
			return err
		}
		if c.hasBucket {
			s.waiting = lists.AppendDoubling(s.waiting, c)
		}
	}

	slices.SortStableFunc(s.waiting, func(a, b *bucketCursor) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortFunc(s.unloaded, func(a, b uint32) int {
		return cmp.Or(cmp.Compare(s.earliestStart(a), s.earliestStart(b)), cmp.Compare(a, b))
	})
	return s.loadUntilNextStartIsKnown()
}

// openCursor returns a cursor at the first bucket of a source.
func (s *sketchScan) openCursor(src source) (*bucketCursor, error) {
	t, err := s.load(src)
	if err != nil {
		return nil, err
	}

	c := s.newBucketCursor(t, s.cover)
	return &c, cmp.Or(c.next(), s.countRow())
}

// earliestStart returns a lower bound for the start of the first bucket of an archived source.
func (s *sketchScan) earliestStart(index uint32) int64 {
	first := s.sources[index].firstValue
	at := sort.Search(len(s.cover), func(i int) bool { return s.cover[i].Span.To > first })
	if at == len(s.cover) {
		return window.MaxTime
	}
	return max(s.cover[at].Span.From, s.cover[at].Width.Floor(first))
}

// loadNext opens the cursor of the next archived source.
func (s *sketchScan) loadNext() (*bucketCursor, error) {
	src := s.sources[s.unloaded[0]]
	s.unloaded = s.unloaded[1:]

	c, err := s.openCursor(src)
	return c, cmp.Or(err, s.checkLabelSets(max(0, len(s.active)+len(s.waiting)-s.loadedLabelSets)))
}

// loadUntilNextStartIsKnown loads the archived sources that could have the next bucket.
func (s *sketchScan) loadUntilNextStartIsKnown() error {
	if len(s.unloaded) == 0 {
		return nil
	}

	for next, _ := s.NextStart(); len(s.unloaded) > 0 && s.earliestStart(s.unloaded[0]) < next; {
		c, err := s.loadNext()
		if err != nil {
			return err
		}
		if c.hasBucket {
			s.active = append(s.active, c)
			next = min(next, c.Start)
		}
	}
	return nil
}

func (s *sketchScan) NextStart() (int64, bool) {
	least := window.MaxTime
	if len(s.waiting) > 0 {
		least = s.waiting[0].Start
	}
	for _, c := range s.active {
		least = min(least, c.Start)
	}
	return least, len(s.active)+len(s.waiting) > 0
}

func (s *sketchScan) ReadUntil(end int64, yield func(int, evaluate.Row) error) error {
	s.seenNodes.Reset()
	before := len(s.active)
	for ; len(s.waiting) > 0 && s.waiting[0].Start < end; s.waiting = s.waiting[1:] {
		s.active, s.waiting[0] = append(s.active, s.waiting[0]), nil
	}
	if len(s.active) > before { // restore the order of storage
		slices.SortFunc(s.active, func(a, b *bucketCursor) int { return cmp.Compare(a.metric.number, b.metric.number) })
	}

	for _, c := range s.active {
		if err := s.readCursorUntil(c, end, yield); err != nil {
			return err
		}
	}
	s.active = slices.DeleteFunc(s.active, func(c *bucketCursor) bool { return !c.hasBucket })

	// An archived source that ends before the time is never kept, so a long window loads one at a time.
	for len(s.unloaded) > 0 && s.earliestStart(s.unloaded[0]) < end {
		c, err := s.loadNext()
		if err == nil {
			err = s.readCursorUntil(c, end, yield)
		}
		if err != nil {
			return err
		}
		if c.hasBucket {
			s.active = append(s.active, c)
		}
	}
	return cmp.Or(s.yieldSum(yield), s.loadUntilNextStartIsKnown(), s.Aborted())
}

// sumFor returns the accumulator for values that stand in for the rows of a bucket.
func (s *sketchScan) sumFor(b *bucketRows) *sketch.Accumulator {
	if s.sum == nil {
		s.sum = evaluate.GetAccumulator(s.cluster.Precision)
		s.sumRow = b.storedFleetRow()
	}
	return s.sum
}

// yieldSum yields the sum as one row, if it has values, and empties it.
func (s *sketchScan) yieldSum(yield func(int, evaluate.Row) error) error {
	sum := s.sum
	if sum == nil || sum.Count() == 0 {
		return nil
	}

	s.sumRow.Sketch = sum.AppendCompact(nil)
	evaluate.PutAccumulator(sum)
	s.sum = nil
	return yield(0, s.sumRow)
}

func (s *sketchScan) readCursorUntil(c *bucketCursor, end int64, yield func(int, evaluate.Row) error) error {
	triedUntil := window.MinTime // the cache is asked once for each run of days
	for c.hasBucket && c.Start < end {
		if span, ok := s.days.spanAt(c); ok && span.To > triedUntil {
			triedUntil = span.To
			if err := s.days.read(s, c, span, yield); err != nil {
				return err
			}
			continue
		}

		if err := s.readBucket(&c.bucketRows, true, yield); err != nil {
			return err
		}
		if err := c.next(); err != nil {
			return err
		}
	}
	return nil
}

// readBucket yields the rows of a bucket. With notesNodes, it adds their nodes to s.seenNodes.
func (s *sketchScan) readBucket(b *bucketRows, notesNodes bool, yield func(int, evaluate.Row) error) error {
	if s.nodeReader != nil {
		return s.nodeReader.read(*b, func(at int, r evaluate.Row) error {
			s.seenNodes.Add(r.Node)
			return yield(at, r)
		})
	}
	if err := s.readFleetRows(b, yield); err != nil {
		return err
	}
	if notesNodes {
		return s.addNodesOf(b, &s.seenNodes)
	}
	return s.countRow()
}

func (s *sketchScan) Nodes() (int, iter.Seq2[uint32, uint64]) {
	return s.seenNodes.Count, s.seenNodes.Words()
}

// readFleetRows yields the stored fleet row of a bucket, and the head's deltas in it.
func (s *sketchScan) readFleetRows(b *bucketRows, yield func(int, evaluate.Row) error) error {
	s.rowsYielded++
	if b.fleetRow.Sketch != nil {
		if err := yield(0, b.storedFleetRow()); err != nil {
			return err
		}
	}
	for _, h := range b.headBuckets {
		merged, err := s.mergeHeadBucket(b.metric, h)
		row := s.headRow(b.metric, h.start, fleetRowNodeNumber, merged.sketch)
		if err != nil {
			return s.RowError(row, err)
		}
		if merged.deltaCount > 0 {
			if err := yield(0, row); err != nil {
				return err
			}
		}
		for _, d := range h.deltas[merged.deltaCount:] {
			row.Node, row.Sketch = d.nodeNumber, d.sketch
			if err := yield(0, row); err != nil {
				return err
			}
		}
	}
	return nil
}

// mergeHeadBucket returns a cached merge of most deltas of a head bucket. Queries and the flush
// share it, so each delta is decoded for the fleet row only once.
func (s *scanner) mergeHeadBucket(m *metric, c bucketView) (mergedDeltas, error) {
	if len(c.deltas) <= maxUnmergedDeltas {
		return mergedDeltas{}, nil
	}
	acc := evaluate.GetAccumulator(s.cluster.Precision)
	defer evaluate.PutAccumulator(acc)
	m.mergeCacheMu.Lock()
	defer m.mergeCacheMu.Unlock()
	return c.bucket.mergeAndCacheDeltas(c.deltas, maxUnmergedDeltas, acc, s.cluster.Precision, new(yielder))
}
