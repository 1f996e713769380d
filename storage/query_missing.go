package storage

import (
	"cmp"
	"math"
	"math/big"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxSampledMissing is how many missing nodes are counted one by one in the window
// before. More makes the estimate better and the answer slower, half a
// microsecond per node and row.
const maxSampledMissing = 256

// subSearch returns a search of the same view and group over another span.
func (s *search) subSearch(span window.Span, fleet bool) *search {
	o := &search{view: s.view, ctx: s.ctx, query: s.query, fleet: fleet, group: s.group, coarsened: s.coarsened, coarse: s.coarse}
	o.span = o.resolver().alignOutward(span)
	o.planCover()
	return o
}

// eachSource calls fn for every bucket of every metric of the group.
func (s *search) eachSource(fn func(bucketSource) error) error {
	for _, t := range s.group.targets {
		s.queryTarget = t
		if err := s.eachTargetSource(fn); err != nil {
			return err
		}
	}
	return nil
}

// computeCompleteness sets the answer's completeness while what was merged is still there: who
// of those seen in the window before, which is the span, is missing, and what they
// could do to the median, which bound knows.
//
// It reads the node sets of fleet rows, no sketch, and where nodes are missing
// their liveness and the headers of some of their rows.
func (s *search) computeCompleteness(span window.Span, bound func(*window.Completeness)) error {
	before := s.subSearch(span, s.fleet)
	if before.span.Empty() {
		return nil // nobody knows who was there
	}
	if err := before.collectNodes(); err != nil {
		return err
	}
	expected := before.nodeSet.AppendTo(nil)
	expected = slices.DeleteFunc(expected, func(n uint32) bool { return !s.isSelected(n) })
	c := &window.Completeness{Before: before.span, Reported: s.nodeSet.Count, Expected: len(expected)}
	missing, err := s.filterSilent(slices.DeleteFunc(expected, s.nodeSet.Has), before.span)
	if err != nil {
		return err
	}
	c.Missing = len(missing)
	if err := s.countMissing(c, span, missing); err != nil {
		return err
	}
	if err := s.listMissing(c, missing); err != nil {
		return err
	}
	bound(c)
	s.completeness = c
	return nil
}

// collectNodes collects the nodes of the span.
func (s *search) collectNodes() error {
	return s.eachSource(func(src bucketSource) error {
		if src.row.Sketch != nil {
			if err := s.nodeSet.Union(src.row.Set, s.nodes.len()); err != nil {
				return s.rowError(s.metric, rows.FleetTable(src.Width), window.AllNodes, src.Bucket, err)
			}
		}
		for _, c := range src.headBuckets {
			for _, d := range c.deltas {
				s.nodeSet.Add(d.node)
			}
		}
		return s.countRow()
	})
}

// countMissing estimates how many values the missing nodes would have had, from
// what they had in the span. What is kept of single nodes may be wider, or
// shorter.
func (s *search) countMissing(c *window.Completeness, span window.Span, missing []uint32) error {
	if len(missing) == 0 || s.briefCompleteness {
		return nil
	}
	before := s.subSearch(span, false)
	if c.Unknown = before.span.Empty(); c.Unknown {
		return nil
	}
	some := missing
	if len(missing) > maxSampledMissing { // spread over all of them
		some = make([]uint32, maxSampledMissing)
		for i := range some {
			some[i] = missing[i*len(missing)/maxSampledMissing]
		}
	}
	targets, err := before.chooseTargets(before.span, newNodeSet(some))
	if err != nil {
		return err
	}
	before.group = &resultGroup{targets: targets}
	var count uint64
	g := before.newGatherer(some, func(_ int, g gatheredRow) error {
		n, err := sketch.CompactCount(g.sketch)
		if err != nil {
			return s.rowError(g.metric, rows.NodeTable(g.Width), s.nodes.id(g.node), g.Bucket, err)
		}
		count += n
		return nil
	})
	if err := before.eachSource(g.gatherBucket); err != nil {
		return err
	}
	share := big.NewRat(s.covered.Seconds(), before.span.Seconds())
	c.Estimated = scaleCount(count, share.Mul(share, big.NewRat(int64(len(missing)), int64(len(some)))))
	return nil
}

// scaleCount returns count times a positive share, rounded up, at most MaxInt64.
func scaleCount(count uint64, share *big.Rat) uint64 {
	n := new(big.Int).SetUint64(count)
	n.Mul(n, share.Num()).Add(n, share.Denom()).Sub(n, big.NewInt(1)).Quo(n, share.Denom())
	if !n.IsInt64() {
		return math.MaxInt64
	}
	return n.Uint64()
}

// listMissing names the first missing nodes by name.
func (s *search) listMissing(c *window.Completeness, missing []uint32) error {
	if len(missing) == 0 {
		return nil
	}
	slices.SortFunc(missing, func(a, b uint32) int { return strings.Compare(s.nodes.id(a), s.nodes.id(b)) })
	missing = missing[:min(len(missing), window.MaxMissingNamed)]
	for _, node := range missing {
		c.MissingNodes = append(c.MissingNodes, window.MissingNode{Node: s.nodes.id(node)})
	}
	if s.briefCompleteness {
		return nil
	}
	last := make(map[uint32]int64, len(missing))
	for _, node := range missing {
		last[node] = window.MinTime
	}
	// They had values in the window before, and may have some in any later time.
	since := window.Span{From: c.Before.From, To: window.MaxTime}
	for _, m := range s.selectIn(since, newNodeSet(missing)) {
		t, err := s.view.target(m)
		if err == nil {
			err = s.lookUpSeries(t, missing, func(node uint32, c rows.Counters) {
				if c.Count > 0 {
					last[node] = max(last[node], c.Last)
				}
			})
		}
		if err = cmp.Or(err, s.countRow()); err != nil {
			return err
		}
		for _, cell := range t.headBuckets {
			for _, d := range cell.deltas {
				if at, ok := last[d.node]; ok {
					last[d.node] = max(at, cell.start)
				}
			}
		}
	}
	for i, node := range missing {
		c.MissingNodes[i].LastSeen = last[node] + int64(s.cluster.Tiers.Base())
	}
	return nil
}
