package evaluate

import (
	"bytes"
	"cmp"
	"math"
	"math/big"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Votes and outliers compare nodes with each other, so they hold the sketches of all nodes at once.
const (
	// maxVoteBins limits the total bins of the nodes' sketches for one weighted result. At 16 bytes
	// per bin that is 128 MiB, or 40,000 nodes of 200 bins.
	maxVoteBins = 1 << 23

	// MaxVoteQuantiles limits the number of nodes times the number of quantiles for one weighted
	// result. In the worst case, where each quantile is a tie between nodes with coprime counts, this
	// takes 12 s of CPU and cannot be interrupted; see TestMixture_ManyDenominators.
	MaxVoteQuantiles = 1 << 22

	// maxOutlierBytes limits the total size of the encoded sketches of an outlier query. It allows a
	// million nodes with a few values each, or 400,000 with a thousand.
	maxOutlierBytes = 128 << 20
)

// nodeMerger merges the rows of each node in one window at a time.
type nodeMerger struct {
	merger *merger
	nodes  []string
	open   []part // for each node, the rows since the last boundary
}

func newNodeMerger(m *merger, nodes []string) nodeMerger {
	return nodeMerger{m, nodes, make([]part, len(nodes))}
}

// Add implements Sink.
func (n nodeMerger) Add(node int, row Row) error {
	if rows, err := n.merger.add(&n.open[node], row); err != nil || rows < n.merger.batching.NodeRows {
		return err
	}
	return n.merger.emptyBuffer(n.open)
}

// mergeNodes ends the window. It returns the nodes that have values, and the copy that keep has made
// of the sketch of each. It calls keep from several goroutines.
func mergeNodes[S *sketch.Sketch | []byte](n nodeMerger, keep func(*sketch.Accumulator) (S, error)) (ids []string, kept []S, err error) {
	var parts []part
	for i := range n.open {
		if n.open[i].hasValues() {
			ids, parts = append(ids, n.nodes[i]), append(parts, n.open[i])
			n.open[i] = part{}
		}
	}
	kept = make([]S, len(parts))
	err = n.merger.mergeEach(parts, (*part).hasValues, func(i int, acc *sketch.Accumulator) (err error) {
		kept[i], err = keep(acc)
		return err
	})
	return ids, kept, cmp.Or(err, n.merger.emptyBuffer(nil))
}

// votes is the Evaluation of a query that weights nodes.
type votes struct {
	nodeMerger
	evaluator *Evaluator
	labels    []window.Label
	bins      atomic.Int64    // in the sketches of the current window
	mixture   *sketch.Mixture // of the result, if the query has no steps
}

// End implements Sink.
func (v *votes) End(b Boundary) error {
	defer v.bins.Store(0)

	var sizeBytes atomic.Int64
	ids, sketches, err := mergeNodes(v.nodeMerger, func(acc *sketch.Accumulator) (*sketch.Sketch, error) {
		s := acc.Sketch()
		if v.bins.Add(int64(s.NumBins())) > maxVoteBins {
			return nil, LimitError("nodes", maxVoteBins, "bins in the sketches of its nodes")
		}

		size := voterBytes + sizeOf(s) + s.NumBins()*binBytes // the mixture copies the bins
		return s, v.merger.memory.Need(querymem.Sketches, 1, int(sizeBytes.Add(int64(size))))
	})
	if err != nil || len(ids) == 0 {
		return err
	}
	e := v.evaluator
	if e.partials != nil {
		return v.exportNodes(b, ids, sketches)
	}
	if err := cmp.Or(e.checkRoomFor(1, "step"), e.growResults(1), v.merger.source.Aborted()); err != nil {
		return err
	}
	if len(ids)*len(e.query.Quantiles) > MaxVoteQuantiles {
		return LimitError("quantiles", MaxVoteQuantiles, "quantiles times nodes that are weighed")
	}
	r := window.Result{Labels: v.labels, Node: window.AllNodes, Span: b.Window}
	mixture := e.query.Weigh(&r, v.merger.precision, ids, sketches)
	if !e.query.HasSteps() {
		v.mixture = mixture
	}
	e.Results = append(e.Results, r)
	return nil
}

// Finish implements Evaluation.
func (v *votes) Finish(missing *window.Completeness) error {
	if missing != nil && v.mixture != nil {
		missing.BoundVotes(v.mixture)
	}
	return nil
}

// Outliers collects one encoded sketch per node, and ranks the nodes. It is a Sink for one window.
type Outliers struct {
	nodeMerger
	ids       []string
	sketches  [][]byte
	sizeBytes atomic.Int64
}

// NewOutliers returns an empty collection.
func (e *Evaluator) NewOutliers() *Outliers {
	return &Outliers{nodeMerger: newNodeMerger(e.merger, nil)}
}

// SetNodes prepares for a scan of further nodes.
func (o *Outliers) SetNodes(nodes []string) { o.nodeMerger = newNodeMerger(o.merger, nodes) }

// End implements Sink.
func (o *Outliers) End(Boundary) error {
	ids, sketches, err := mergeNodes(o.nodeMerger, func(acc *sketch.Accumulator) ([]byte, error) {
		var buf [512]byte
		encoded, err := acc.AppendBinary(buf[:0])
		if o.sizeBytes.Add(int64(len(encoded))) > maxOutlierBytes {
			return nil, LimitError("nodes", maxOutlierBytes, "bytes in the sketches of its nodes")
		}
		return bytes.Clone(encoded), err
	})
	o.ids, o.sketches = append(o.ids, ids...), append(o.sketches, sketches...)
	return cmp.Or(err, o.merger.memory.Need(querymem.Sketches, 1, len(o.ids)*rankedBytes+int(o.sizeBytes.Load())))
}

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
func (o *Outliers) Rank(q window.OutliersQuery, a window.Answer, units []string) (Ranking, error) {
	if err := o.merger.memory.Need(querymem.Results, min(q.Top, len(o.ids)), int(unsafe.Sizeof(window.Outlier{}))); err != nil {
		return Ranking{}, err
	}
	var err error
	decoded := new(sketch.Sketch)
	ensemble := sketch.EnsembleOf(o.merger.precision, len(o.sketches), func(i int) *sketch.Sketch {
		err = cmp.Or(err, decoded.UnmarshalBinary(o.sketches[i]))
		return decoded
	})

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
	return r, err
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
