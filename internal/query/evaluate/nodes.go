package evaluate

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"math/big"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Votes and outliers compare nodes with each other, so they hold the sketches of all nodes at once.
const (
	// maxNodeSketchBytes limits the total size of the encoded sketches of one window. It allows a
	// million nodes with a few values each, or 100,000 with a value a second for a month.
	maxNodeSketchBytes = 128 << 20

	// decodedVoteBytes is the memory in which votes keep sketches decoded, before they encode the rest. A larger value
	// needs more memory. A smaller one slows down graphs, ties and histograms, which read each sketch many times.
	decodedVoteBytes = 160 << 20

	// MaxVoteQuantiles limits the number of nodes times the number of quantiles for one weighted
	// result. In the worst case, where each quantile is a tie between nodes with coprime counts, this
	// takes 12 s of CPU; see TestMixture_ManyDenominators.
	MaxVoteQuantiles = 1 << 22
)

// nodeSketches merges the rows of each node in one window, and holds the results.
type nodeSketches struct {
	merger     *merger
	nodes      []string // of the current scan
	open       []part   // for each of them, the rows since the last boundary
	isNewBatch bool     // no boundary has followed SetNodes

	// These describe the nodes with values so far.
	ids  []string
	held []nodeSketch

	maxDecodedBytes            int64
	decodedBytes, encodedBytes atomic.Int64
	scratch                    sketch.Sketch // the result of sketchAt
}

// nodeSketch has either form of a sketch.
type nodeSketch struct {
	count   uint64
	decoded *sketch.Sketch
	encoded []byte
}

// SetNodes prepares for a scan of further nodes.
func (n *nodeSketches) SetNodes(nodes []string) {
	n.nodes, n.open = nodes, make([]part, len(nodes))
	n.isNewBatch = true
}

// Add implements Sink.
func (n *nodeSketches) Add(node int, row Row) error {
	if rows, err := n.merger.add(&n.open[node], row); err != nil || rows < n.merger.batching.NodeRows {
		return err
	}
	return n.merger.emptyBuffer(n.open)
}

// End implements Sink. It adds the nodes of the current scan that have values.
func (n *nodeSketches) End(Boundary) error {
	n.isNewBatch = false

	var parts []part
	for i := range n.open {
		if n.open[i].hasValues() {
			n.ids, parts = append(n.ids, n.nodes[i]), append(parts, n.open[i])
			n.open[i] = part{}
		}
	}

	first := len(n.held)
	n.held = append(n.held, make([]nodeSketch, len(parts))...)
	err := n.merger.mergeEach(parts, (*part).hasValues, func(i int, acc *sketch.Accumulator) error {
		return n.hold(&n.held[first+i], acc)
	})
	return cmp.Or(err, n.merger.emptyBuffer(nil))
}

// hold copies a node's merged values to s. It may be called from several goroutines.
func (n *nodeSketches) hold(s *nodeSketch, acc *sketch.Accumulator) error {
	s.count = acc.Count()
	if n.decodedBytes.Load() < n.maxDecodedBytes {
		s.decoded = acc.Sketch()
		n.decodedBytes.Add(int64(sizeOf(s.decoded)))
	} else {
		var buf [512]byte
		encoded, _ := acc.AppendBinary(buf[:0]) // never fails
		s.encoded = bytes.Clone(encoded)
		if n.encodedBytes.Add(int64(len(encoded))) > maxNodeSketchBytes {
			return &window.InputError{
				Field: "nodes", Reason: window.ReasonTooMany, Limit: fmt.Sprint(maxNodeSketchBytes),
				Message: fmt.Sprintf("the sketches of all nodes take more than %d MiB: "+
					"select some of the nodes by a pattern, or ask for a shorter window", maxNodeSketchBytes>>20),
			}
		}
	}
	return n.merger.memory.Need(querymem.Sketches, 1, len(n.ids)*comparedNodeBytes+int(n.decodedBytes.Load()+n.encodedBytes.Load()))
}

// sketchAt returns the sketch of n.ids[i], which is valid until the next call. Callers must defer
// recoverReadFailure.
func (n *nodeSketches) sketchAt(i int) *sketch.Sketch {
	if n.held[i].decoded != nil {
		return n.held[i].decoded
	}
	if err := n.scratch.UnmarshalTrusted(n.held[i].encoded); err != nil {
		panic(readFailure{err})
	}
	return &n.scratch
}

// readFailure carries an error out of a mixture or an ensemble, which cannot fail.
type readFailure struct{ error }

func recoverReadFailure(err *error) {
	if p := recover(); p != nil {
		failure, ok := p.(readFailure)
		if !ok {
			panic(p)
		}
		*err = failure.error
	}
}

// Votes is the Evaluation of a query that weights nodes.
type Votes struct {
	nodeSketches
	evaluator *Evaluator
	labels    []window.Label
	span      window.Span // of the held sketches
}

// StartVotes is like Start for a query that weights nodes, but leaves the nodes to SetNodes. If there is only one
// window, they may be scanned in batches, which bounds the memory for unfinished merges.
func (e *Evaluator) StartVotes(labels []window.Label) *Votes {
	return &Votes{nodeSketches: nodeSketches{merger: e.merger, maxDecodedBytes: decodedVoteBytes}, evaluator: e, labels: labels}
}

// End implements Sink. It weighs the previous window, because the current one may get further nodes.
func (v *Votes) End(b Boundary) error {
	if !v.isNewBatch {
		if err := v.Finish(nil); err != nil {
			return err
		}
	}
	v.span = b.Window
	return v.nodeSketches.End(b)
}

// Finish implements Evaluation. It computes the result of the held sketches, and drops them.
func (v *Votes) Finish(missing *window.Completeness) (err error) {
	defer func() {
		v.ids, v.held = nil, nil
		v.decodedBytes.Store(0)
		v.encodedBytes.Store(0)
	}()
	defer recoverReadFailure(&err)

	e := v.evaluator
	switch {
	case len(v.ids) == 0:
		return nil
	case e.partials != nil:
		return v.exportNodes()
	case len(v.ids)*len(e.query.Quantiles) > MaxVoteQuantiles:
		return LimitError("quantiles", MaxVoteQuantiles, "quantiles times nodes that are weighed")
	}
	if err := cmp.Or(e.checkRoomFor(1, "step"), e.growResults(1)); err != nil {
		return err
	}

	// A mixture may read all sketches many times for each quantile.
	reads := 0
	sketchAt := func(i int) *sketch.Sketch {
		if reads++; reads%abortCheckInterval == 1 {
			if err := v.merger.source.Aborted(); err != nil {
				panic(readFailure{err})
			}
		}
		return v.sketchAt(i)
	}

	r := window.Result{Labels: v.labels, Node: window.AllNodes, Span: v.span}
	counts := lists.Map(v.held, func(s nodeSketch) uint64 { return s.count })
	mixture := e.query.WeighEach(&r, v.merger.precision, v.ids, counts, sketchAt)
	if missing != nil && !e.query.HasSteps() {
		missing.BoundVotes(mixture)
	}
	e.Results = append(e.Results, r)
	return nil
}

// Outliers collects one encoded sketch per node, and ranks the nodes. It is a Sink for one window.
type Outliers struct{ nodeSketches }

// NewOutliers returns an empty collection.
func (e *Evaluator) NewOutliers() *Outliers { return &Outliers{nodeSketches{merger: e.merger}} }

// Ranking is a window.Outliers whose list needs no contiguous memory; see ResultsPerPart. Outliers.List is empty.
type Ranking struct {
	window.Outliers
	Ranked []*window.Outlier
}

// WithList returns the outliers with a copy of the ranked nodes as their list.
func (r Ranking) WithList() window.Outliers {
	r.List = slices.Grow(r.List, len(r.Ranked))
	for _, node := range r.Ranked {
		r.List = append(r.List, *node)
	}
	return r.Outliers
}

// Rank orders the collected nodes with window.RankOutliers. It needs neither the rows nor an
// open Evaluator. The ranking gets the metadata of an answer, and the units of the nodes.
func (o *Outliers) Rank(q window.OutliersQuery, a window.Answer, units []string) (_ Ranking, err error) {
	defer recoverReadFailure(&err)

	if err := o.merger.memory.Need(querymem.Results, min(q.Top, len(o.ids)), int(unsafe.Sizeof(window.Outlier{}))); err != nil {
		return Ranking{}, err
	}
	ensemble := sketch.EnsembleOf(o.merger.precision, len(o.ids), o.sketchAt)

	var r Ranking
	r.Outliers, r.Ranked = window.RankOutliers(q, o.ids, ensemble)

	r.Metric = a.Metric
	r.Asked, r.Span = a.Asked, a.Span
	r.Read = a.Read
	r.AppliedIndex = a.AppliedIndex
	r.BucketsMerged = a.BucketsMerged
	r.ExpiredBefore = a.ExpiredBefore
	r.Warnings = a.Warnings
	r.Unmatched = a.Unmatched
	r.MissingClusters = a.MissingClusters
	if r.Nodes > 0 {
		r.AllUnits = units
	}
	return r, nil
}

// ScaleCount returns count times a positive fraction, rounded up and capped at MaxInt64. It serves to
// estimate the values of missing nodes.
func ScaleCount(count uint64, share *big.Rat) uint64 {
	n := new(big.Int).SetUint64(count)
	n.Mul(n, share.Num()).Add(n, share.Denom()).Sub(n, big.NewInt(1)).Quo(n, share.Denom())
	if !n.IsInt64() {
		return math.MaxInt64
	}
	return n.Uint64()
}
