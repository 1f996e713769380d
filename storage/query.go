package storage

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/window"
)

// Query answers a checked query, whose span is resolved. The answer shows one
// state: everything applied up to its AppliedIndex and nothing else. It returns
// window.ErrUnknownMetric for a metric that was never counted, an
// *window.InputError for a question that takes more memory, rows, groups or points
// than are allowed, and a *DamagedError rather than an answer that leaves a
// record out. No data is an answer without results.
//
// Memory is bounded by the answer, not by the rows that are read.
func (db *DB) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	return db.runSearch(ctx, &search{query: q})
}

// runSearch evaluates the query of a new search.
func (db *DB) runSearch(ctx context.Context, s *search) (window.Answer, error) {
	if err := s.begin(ctx, db); err != nil {
		return window.Answer{}, err
	}
	defer s.close()
	s.fleet = s.matcher.All() && !s.query.ByNode && !s.query.Weighs() && s.acceptsAllNodes()
	s.maxRows = db.limits.rows
	if s.rankedNodes != nil {
		s.rankedNodes.precision = s.cluster.Precision
	}
	if err := fileops.Guard(s.run); err != nil {
		return window.Answer{}, err
	}
	return s.buildAnswer(), nil
}

// begin takes the view for the query, which the caller closes.
func (s *search) begin(ctx context.Context, db *DB) error {
	var err error
	s.query = db.resolveNodes(ctx, s.query)
	if s.matcher, err = s.query.NodeMatcher(); err != nil {
		return err
	}
	sel, err := window.ParseSelector(string(s.query.Metric))
	if err != nil {
		return err
	}
	var conditions []LabelCondition
	if s.explicit != nil {
		conditions = s.explicit.Labels
	}
	if s.view, err = db.viewOfSelector(ctx, sel, s.query.Quarantined, conditions...); err != nil {
		return err
	}
	s.ctx, s.coarse = ctx, s.visibleState.coarse.forName(sel.Name())
	if ids, ok := s.matcher.Exact(); ok {
		s.namedNodes = slices.DeleteFunc(s.lookUpNodes(ids), func(n uint32) bool { return !s.isSelected(n) })
		s.namedNodeSet = newNodeSet(s.namedNodes)
	}
	return nil
}

// resolveSpan sets the covered span: that of the query, widened to the buckets that are kept.
func (s *search) resolveSpan() error {
	err := s.checkKnown()
	if err == nil && s.fleet {
		s.coarsened, err = s.coarsenedSpans()
	}
	switch {
	case err != nil:
	case s.query.Span.IsAll():
		err = s.narrowAllTime()
	default:
		s.span = s.resolver().alignOutward(s.query.Span)
		err = s.checkAlign()
	}
	s.covered = s.span
	return err
}

// run answers.
func (s *search) run() error {
	if err := s.resolveSpan(); err != nil {
		return err
	}
	if s.explicit != nil {
		s.resolveWindows()
	}
	merged := s.covered
	if s.query.Rolls() {
		if err := s.planWindows(); err != nil {
			return err
		}
		for i := range s.passes {
			merged.From = min(merged.From, s.passes[i].slices[0].From)
		}
	}
	read := merged
	if before, ok := s.query.WindowBefore(s.covered); ok {
		if before = s.resolver().alignOutward(before); !before.Empty() {
			read.From = before.From
		}
	}
	targets, err := s.chooseTargets(read, s.namedNodeSet)
	if err != nil {
		return err
	}
	groups, err := s.groups(targets)
	if err != nil {
		return err
	}
	for i := range groups {
		if err := s.chooseNodes(&groups[i], merged); err != nil {
			return err
		}
	}
	if err := s.findUnits(groups); err != nil {
		return err
	}
	if err := s.sendHeader(groups); err != nil {
		return err
	}
	for i := range groups {
		err := s.evaluateGroup(&groups[i])
		if err == nil && s.explicit != nil && len(s.results)*s.query.Estimates() >= s.db.batching.partEstimates {
			err = s.sendWindows()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// evaluateGroup answers for one group of metrics.
func (s *search) evaluateGroup(g *resultGroup) error {
	s.group = g
	switch {
	case s.query.ByNode:
		return s.evaluateByNode()
	case s.query.Weighs():
		return s.evaluateWeighted()
	}
	return s.evaluateMerged()
}

// checkAlign refuses a strict query whose span cuts a bucket of the finest tier
// that is kept, or reaches beyond all of them: the check of the query knew only
// the base width.
func (s *search) checkAlign() error {
	requested := s.query.Span
	if s.query.Align != window.Strict || s.span == requested {
		return nil
	}
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	t := requested.From
	if !s.span.Empty() && s.span.From == t {
		e.Field, t = "to", requested.To
	}
	tiers, kept := s.cluster.Tiers, s.cutoffs()
	if t < kept[len(kept)-1] {
		e.Message = fmt.Sprintf("%s is not kept any more, the oldest kept is %s", window.FormatTime(t), window.FormatTime(kept[len(kept)-1]))
		return e
	}
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, the finest kept for that time", window.FormatTime(t), tiers[s.resolver().finestTier(t)].Width)
	for _, c := range s.coarse {
		if c.splitsBucket(t) {
			e.Message = fmt.Sprintf("%s lies inside a bucket of %s, and of some values nothing finer is known", window.FormatTime(t), c.Width)
		}
	}
	return e
}

// buildAnswer returns the results with what they stand for.
func (s *search) buildAnswer() window.Answer {
	span := s.covered
	if !span.Empty() && s.explicit == nil {
		span.From = s.firstWindowStart()
	}
	merged := s.rowsMerged
	if s.streamer != nil {
		merged = s.streamer.merged
	}
	steps := s.query.Steps(s.resolver().splitsBucket)
	return window.Answer{
		Metric: s.query.Metric, Asked: s.query.Span, Span: span, Read: s.query.Read,
		Method: s.query.Method, Vote: s.query.Vote, MaxShare: s.query.MaxShare,
		AppliedIndex: s.index, BucketsMerged: merged, Results: s.results, Completeness: s.completeness,
		Quarantines: s.countQuarantines(span), Units: s.units, Zone: steps.Zone.Name, UTCUntil: steps.UTCUntil(s.covered),
	}
}
