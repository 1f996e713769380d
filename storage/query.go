package storage

import (
	"context"
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxEstimates bounds an answer: results times the numbers asked of each.
const maxEstimates = 1 << 19

// Query answers a checked query, whose span is resolved. The answer shows one
// state: everything applied up to its AppliedIndex and nothing else. It returns
// window.ErrUnknownMetric for a metric that was never counted, an
// *window.InputError for a question that takes more metrics, groups or points
// than are answered, and a *DamagedError rather than an answer that leaves a
// record out. No data is an answer without results.
//
// Memory is bounded by the answer, not by the rows that are read.
func (db *DB) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	return db.answer(ctx, q, nil)
}

// answer is Query, which also holds what each result was made of, if held is not
// nil.
func (db *DB) answer(ctx context.Context, q window.Query, held *packedNodes) (window.Answer, error) {
	return db.answerTo(ctx, q, held, nil)
}

// answerTo is answer, which hands its results over to the supply, if that is not
// nil, and returns none.
func (db *DB) answerTo(ctx context.Context, q window.Query, held *packedNodes, to *supply) (window.Answer, error) {
	nodes, err := q.NodeMatcher()
	if err != nil {
		return window.Answer{}, err
	}
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		return window.Answer{}, err
	}
	for {
		c, err := db.choose(ctx, sel, q.Quarantined)
		if err != nil {
			return window.Answer{}, err
		}
		if err := db.waitForDeletes(ctx, c.concerns()); err != nil {
			return window.Answer{}, err
		}
		a, err := db.query(ctx, q, c, nodes, held, to)
		if !errors.Is(err, errSwapped) && !errors.Is(err, errRemoving) {
			return a, err
		}
	}
}

func (db *DB) query(ctx context.Context, q window.Query, c *selection, nodes window.NodeMatcher, held *packedNodes, to *supply) (window.Answer, error) {
	fleet := nodes.All() && !q.ByNode && !q.Weighs()
	spans, err := db.selectFor(ctx, q, c, fleet)
	if err != nil {
		return window.Answer{}, err
	}
	if err := c.tooMany(); err != nil { // before so many are locked
		return window.Answer{}, err
	}
	begin := db.begin
	if fleet {
		begin = func(c *selection, r spanFor) (*view, error) { return db.fleetView(ctx, c, r, spans.merged) }
	}
	v, err := begin(c, spans.needed)
	if err != nil {
		return window.Answer{}, err
	}
	defer v.close()
	held.reset(v.cluster.Precision)
	s := &search{view: v, ctx: ctx, query: q, fleet: fleet, matcher: nodes, held: held, supply: to, coarse: v.shown.coarse.of(c.sel.Name())}
	if err := fileops.Guard(s.run); err != nil {
		return window.Answer{}, err
	}
	return s.answer(), nil
}

// run answers.
func (s *search) run() error {
	if err := s.chosen.tooMany(); err != nil { // with those that were named meanwhile
		return err
	}
	groups, err := s.groups()
	if err != nil {
		return err
	}
	if s.query.Span.IsAll() {
		if err := s.narrow(groups); err != nil {
			return err
		}
	} else {
		s.span = s.resolution().outward(s.query.Span)
		if err := s.checkAlign(); err != nil {
			return err
		}
	}
	s.covered = s.span
	if err := s.findUnits(groups); err != nil {
		return err
	}
	if err := s.announce(groups); err != nil {
		return err
	}
	for i := range groups {
		if err := s.answerGroup(&groups[i]); err != nil {
			return err
		}
	}
	return nil
}

// answerGroup answers for one group of metrics.
func (s *search) answerGroup(g *group) error {
	s.group = g
	switch {
	case s.query.ByNode:
		return s.byNode()
	case s.query.Weighs():
		return s.weighed()
	}
	return s.together()
}

// checkAlign refuses a strict query whose span cuts a bucket of the finest tier
// that is kept, or reaches beyond all of them: the check of the query knew only
// the base width.
func (s *search) checkAlign() error {
	asked := s.query.Span
	if s.query.Align != window.Strict || s.span == asked {
		return nil
	}
	e := &window.InputError{Field: "from", Reason: window.ReasonNotAligned}
	t := asked.From
	if !s.span.Empty() && s.span.From == t {
		e.Field, t = "to", asked.To
	}
	tiers, kept := s.cluster.Tiers, s.kept()
	if t < kept[len(kept)-1] {
		e.Message = fmt.Sprintf("%s is not kept any more, the oldest kept is %s", window.FormatTime(t), window.FormatTime(kept[len(kept)-1]))
		return e
	}
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, the finest kept for that time", window.FormatTime(t), tiers[s.resolution().finest(t)].Width)
	for _, c := range s.coarse {
		if c.inside(t) {
			e.Message = fmt.Sprintf("%s lies inside a bucket of %s, and of some values nothing finer is known", window.FormatTime(t), c.Width)
		}
	}
	return e
}

func tooMuch(field string, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("the answer has more than %d %s: ask for a shorter span, fewer nodes or a longer step", limit, unit),
	}
}

// answer returns the results with what they stand for.
func (s *search) answer() window.Answer {
	span := s.covered
	if !span.Empty() {
		span.From = s.reached()
	}
	merged := s.merged
	if s.supply != nil {
		merged = s.supply.merged
	}
	steps := s.query.Steps(s.resolution().inside)
	return window.Answer{
		Metric: s.query.Metric, Asked: s.query.Span, Span: span, Read: s.query.Read,
		Method: s.query.Method, Vote: s.query.Vote, MaxShare: s.query.MaxShare,
		AppliedIndex: s.index, BucketsMerged: merged, Results: s.results, Completeness: s.completeness,
		Quarantines: s.quarantines(span), Units: s.units, Zone: steps.Zone.Name, UTCUntil: steps.UTCUntil(s.covered),
	}
}
