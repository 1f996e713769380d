package evaluate

import (
	"sync"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// OpenBuckets describes the values of a Series that lie in explicit buckets without one or both edges.
// It covers at least the windows in which they affect an estimate. The zero value stands for none.
type OpenBuckets struct {
	WithoutEdges   Extent // histograms that have only a count and a sum
	AboveLastEdge  Extent
	BelowFirstEdge Extent // only below a negative edge

	hasEdges bool // some values are in a bin, or in a bucket with an edge
}

// OnlyWithoutEdges reports whether all values of the series came in histograms without edges.
func (o *OpenBuckets) OnlyWithoutEdges() bool { return !o.WithoutEdges.Empty() && !o.hasEdges }

// Extent is the range in which some values may lie.
type Extent struct{ from, to float64 }

// Empty reports whether there are no values, or only ones that are known exactly.
func (e Extent) Empty() bool { return e.from == e.to }

// IsCutBy reports whether the values may lie on either side of a threshold.
func (e Extent) IsCutBy(threshold float64) bool {
	return !e.Empty() && e.from < threshold && threshold < e.to
}

func (e *Extent) add(b sketch.Bin) {
	other := Extent{b.Lower.Float64(), b.Upper.Float64()}
	switch {
	case e.Empty():
		*e = other
	case !other.Empty():
		*e = Extent{min(e.from, other.from), max(e.to, other.to)}
	}
}

// add records the values of one window.
func (o *OpenBuckets) add(acc *sketch.Accumulator) {
	for b := range acc.OpenBuckets() {
		switch {
		case b.OpenBelow && b.OpenAbove:
			o.WithoutEdges.add(b)
		case b.OpenAbove:
			o.AboveLastEdge.add(b)
		default:
			o.BelowFirstEdge.add(b)
		}
	}

	o.hasEdges = o.hasEdges || countWithoutEdges(acc) < acc.Count()
}

func countWithoutEdges(acc *sketch.Accumulator) uint64 {
	for b := range acc.OpenBuckets() {
		if b.OpenBelow && b.OpenAbove {
			return b.Count
		}
	}
	return 0
}

// openBucketsByNode collects the OpenBuckets of the series of one group, from several goroutines.
type openBucketsByNode struct {
	mu     sync.Mutex
	byNode map[string]OpenBuckets
}

func (c *openBucketsByNode) add(node string, acc *sketch.Accumulator) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.byNode == nil {
		c.byNode = make(map[string]OpenBuckets)
	}

	o := c.byNode[node]
	o.add(acc)
	c.byNode[node] = o
}

// take returns the OpenBuckets of a node, and forgets them.
func (c *openBucketsByNode) take(node string) OpenBuckets {
	c.mu.Lock()
	defer c.mu.Unlock()

	o := c.byNode[node]
	delete(c.byNode, node)
	return o
}

// dropUnfoundedQuantiles empties the quantiles of r on which no bucket edge has a bearing, because too
// many values came in histograms without edges. It keeps those that the senders' extremes determine.
func dropUnfoundedQuantiles(r *window.Result, acc *sketch.Accumulator, precision int) {
	withoutEdges := countWithoutEdges(acc)
	share := float64(withoutEdges) / float64(r.Count)

	for i := range r.Estimates {
		e := &r.Estimates[i]
		isUnfounded := withoutEdges == r.Count || share > max(e.Q, 1-e.Q)
		if isUnfounded && window.IsWide(e.Estimate, precision) {
			e.Estimate = sketch.Estimate{Empty: true}
		}
	}
}
