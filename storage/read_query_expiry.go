package storage

import (
	"errors"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// findExpiry returns the cutoff of the plan's rows if the requested time has lost values before it, and
// otherwise 0; see window.Answer.ExpiredBefore.
func (p *planner) findExpiry(plan *queryPlan) (before int64, _ error) {
	q := &p.query
	cutoff := p.snapshotState.oldestRetainedTime(plan.rowKind)

	if federation.IgnoresExpiry(q.Span, cutoff) {
		return 0, nil
	}

	expired := window.Span{From: q.Span.From, To: min(q.Span.To, cutoff)}
	if q.Rolls() && !plan.span.Empty() {
		q.Steps(plan.splitsBucket).Windows(plan.span, q.Range, func(first window.Span) bool {
			expired.From = min(expired.From, first.From)
			return false
		})
	}
	if expired.From >= expired.To {
		return 0, nil
	}

	// The bounds in memory may end with the start of a series' last bucket, so search whole buckets.
	hadValues, err := p.hadValuesIn(expired.Outward(p.cluster.Tiers.Base()))
	if !hadValues {
		return 0, err
	}
	return cutoff, nil
}

// nodeTestsPerLabelSet is about how many nodes a pattern can test in the time of reading one label set. With more,
// hadValuesIn tests all past nodes for small names too. With fewer, it reads more label sets before it does.
const nodeTestsPerLabelSet = 16

// errTooManyCandidates ends a search of findSeriesIn.
var errTooManyCandidates = errors.New("too many label sets to search")

// hadValuesIn reports whether a span overlaps the time from the first to the last value of a selected series.
// The bounds in memory depend on when a member started, so they only supply candidates. The counters decide:
// they are replicated, and include expired values.
func (p *planner) hadValuesIn(span window.Span) (bool, error) {
	filter := p.nodeFilter

	// A pattern usually selects a node of the first label sets. If it does not, it may select only newer nodes.
	// Resolving it saves reading every past label set, but tests the past nodes of all names.
	maxLabelSets := math.MaxInt
	if !filter.selectsAll() && filter.listedSet == nil {
		maxLabelSets = int(p.nodes.Len() / nodeTestsPerLabelSet)
	}
	err := p.findSeriesIn(span, filter.listedSet, maxLabelSets)
	if errors.Is(err, errTooManyCandidates) {
		err = p.findSeriesOfActiveNodes(span)
	}

	if p.probe.reachedRowLimit(err) {
		return true, nil // a needless warning does less harm than a missing one
	}
	return wasFound(err)
}

// findSeriesOfActiveNodes is findSeriesIn for the selected nodes that may have values of any name in the span.
func (p *planner) findSeriesOfActiveNodes(span window.Span) error {
	active, err := p.activeNodes(overlapping(span))
	if err != nil {
		return err
	}

	selected := p.nodeFilter.filter(active.AppendTo(nil))
	return p.findSeriesIn(span, newNodeSet(selected), math.MaxInt)
}

// findSeriesIn returns errFound if hadValuesIn is true. If nodes is not nil, it skips the label sets without them.
// It returns errTooManyCandidates instead of reading more than maxLabelSets.
func (p *planner) findSeriesIn(span window.Span, nodes *rows.NodeSet, maxLabelSets int) error {
	filter := p.nodeFilter
	series := filter.chooseSeries(!filter.selectsAll())
	timeByNode := make(map[uint32]window.Span)

	return p.selection.selected.searchIn(span, nodes, forEachMetric(func(m *metric) error {
		if maxLabelSets--; maxLabelSets < 0 {
			return errTooManyCandidates
		}
		t, err := p.probe.readMetric(m)
		if err != nil {
			return err
		}

		// The file and the head together give the time of a series, or of the whole metric.
		clear(timeByNode)
		if filter.selectsAll() && t.row.Count > 0 {
			timeByNode[fleetRowNodeNumber] = t.row.Span(p.cluster.Tiers.Base())
		}
		err = p.eachValueSpan(p.ctx, m, series, func(node uint32, values window.Span) {
			if filter.selectsAll() {
				node = fleetRowNodeNumber
			} else if !filter.selects(node) {
				return
			}
			timeByNode[node] = spanset.Enclosing(timeByNode[node], values)
		})
		if err != nil {
			return err
		}

		for _, values := range timeByNode {
			if values.Overlaps(span) {
				return errFound
			}
		}
		return nil
	}))
}
