package storage

import (
	"cmp"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSweptWindows limits the windows of a countsRun. Each holds a set of nodes, of 0.5 KiB for 4,096 nodes. A query
// with more windows is scanned in order of time, which takes several times as long.
const maxSweptWindows = 512

// countsRun counts the values and nodes in disjoint windows of fleet rows. PromQL needs these for every rate, to
// find the senders' interval. Neither depends on the order of the rows, so it reads them with a sweep.
type countsRun struct {
	*queryRun
	windows []window.Span
	cover   tieredCover
	counts  []uint64
	nodeSets
}

// newCountsRun returns nil if the query needs more than a countsRun gives.
func newCountsRun(r *queryRun) *countsRun {
	p := r.plan
	if !p.countsOnly || p.rowKind != fleetRows || !p.listsSeveralWindows() || len(p.passes) != 1 {
		return nil
	}

	// A pass divides overlapping windows into shorter spans.
	windows := p.passes[0].Spans()
	at := 0
	isDivided := func(w StoredWindow) bool {
		at = spanset.Find(windows, w.Outer.From, at)
		return !w.Outer.Empty() && windows[at] != w.Outer
	}
	if len(windows) > maxSweptWindows || slices.ContainsFunc(p.storedWindows, isDivided) {
		return nil
	}

	return &countsRun{queryRun: r, windows: windows, counts: make([]uint64, len(windows)), nodeSets: newNodeSets(len(windows))}
}

// evaluate appends the results of each group to those of the evaluator, and then calls afterGroup.
func (r *countsRun) evaluate(afterGroup func() error) error {
	cover, err := r.scanner.coverOf(r.plan.passes[0])
	if err != nil {
		return err
	}
	r.cover = r.scanner.splitByTier(cover)

	r.evaluator.Results = slices.Grow(r.evaluator.Results, len(r.windows))
	for _, g := range r.plan.groups {
		if err := r.countGroup(g); err != nil {
			return err
		}

		for i, count := range r.counts {
			if count > 0 {
				r.evaluator.Results = append(r.evaluator.Results, window.Result{
					Labels: g.labels, Node: window.AllNodes, Span: r.windows[i], Count: count, Nodes: r.nodes[i].Count, Units: g.units,
				})
				r.nodes[i].Reset()
			}
		}
		clear(r.counts)

		if err := afterGroup(); err != nil {
			return err
		}
	}
	return nil
}

func (r *countsRun) countGroup(g metricGroup) error {
	scan := r.scanner.newSketchScan(g.metrics, fleetRows, nil)
	at := 0
	add := func(_ int, row evaluate.Row) error {
		count, err := sketch.CompactCount(row.Sketch)
		if err != nil {
			return scan.RowError(row, err)
		}
		r.counts[at] += count
		return nil
	}

	return scan.sweep(g.metrics, r.cover, true, func(b *bucketRows) error {
		at = spanset.Find(r.windows, b.Start, at)
		if b.split != nil {
			for _, count := range b.split.Counts {
				r.counts[at] += count
			}
		}
		return cmp.Or(scan.readFleetRows(b, add), r.addNodes(r.scanner, at, b))
	})
}

// nodeSets holds the nodes with values in each of some windows.
type nodeSets struct {
	nodes []rows.NodeSet

	sizeBytes  []int // of each set
	totalBytes int
}

func newNodeSets(windows int) nodeSets {
	return nodeSets{nodes: make([]rows.NodeSet, windows), sizeBytes: make([]int, windows)}
}

// addNodes adds the nodes of a bucket to the set of the window with the given index, and declares its growth.
func (n *nodeSets) addNodes(s *scanner, at int, b *bucketRows) error {
	nodes := &n.nodes[at]
	before := nodes.Count
	if err := s.addNodesOf(b, nodes); err != nil || nodes.Count == before {
		return err
	}

	size := nodes.SizeBytes()
	n.totalBytes += size - n.sizeBytes[at]
	n.sizeBytes[at] = size
	return s.memory.Need(querymem.Sketches, 1, n.totalBytes)
}
