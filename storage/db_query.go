package storage

import (
	"cmp"
	"context"
	"errors"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/window"
)

// Query evaluates a validated query with an absolute span. The result reflects exactly the entries
// up to its AppliedIndex. A query that finds no data returns an Answer without results.
//
// It returns window.ErrUnknownMetric for a metric that has no values, a *window.InputError if the
// query exceeds a limit on memory, rows, groups or points, and a *DamagedError if it needs a
// corrupt record. Memory use depends on the size of the result, not on the rows read.
func (db *DB) Query(ctx context.Context, q window.Query) (window.Answer, error) {
	parts, err := db.QueryParts(ctx, q, evaluate.Form{})
	return parts.Answer, err
}

// QueryParts is Query for this module's server, which chooses the form of the results.
func (db *DB) QueryParts(ctx context.Context, q window.Query, form evaluate.Form) (evaluate.Parts, error) {
	req := queryRequest{query: q, partSize: form.PartSize}
	if form.OmitsSketches(q) {
		req.presenceOnly, req.countsOnly = true, true
	}

	return db.runQuery(ctx, req, (*queryRun).evaluateAll)
}

// Outliers returns the nodes that differ most from the typical one, in the order of window.Outlier.Gap.
// q must be validated. Like Query, it reads one snapshot, and it returns the same errors. Without data
// the result has no nodes.
//
// It holds one encoded sketch per node, up to 128 MiB in all.
func (db *DB) Outliers(ctx context.Context, q window.OutliersQuery) (evaluate.Ranking, error) {
	var finder outlierFinder
	byNode := q.Query
	byNode.ByNode = true
	a, err := db.runQuery(ctx, queryRequest{query: byNode}, finder.collect)
	if err != nil {
		return evaluate.Ranking{}, err
	}
	return finder.collected.Rank(q, a.Answer, finder.units)
}

// withPlanner opens a view for a request, and closes it when fn returns.
func (db *DB) withPlanner(ctx context.Context, req queryRequest, limits queryLimits, fn func(*planner) error) error {
	req.query = db.resolveNodePatterns(ctx, req.query)
	matcher, err := req.query.NodeMatcher()
	if err != nil {
		return err
	}
	sel, err := window.ParseSelector(string(req.query.Metric))
	if err != nil {
		return err
	}
	v, err := db.openSelectorView(ctx, sel, req.query.Quarantined, req.labelConditions...)
	if err != nil {
		return err
	}
	defer v.close()

	v.restrictTo(req.sharedGrid)
	return v.guard(func() error {
		p, err := newPlanner(ctx, v, req, matcher, limits)
		if err != nil {
			return err
		}
		return fn(p)
	})
}

// runQuery plans a request, calls run, and returns the results that run has left in the evaluator.
func (db *DB) runQuery(ctx context.Context, req queryRequest, run func(*queryRun) error) (a evaluate.Parts, err error) {
	err = db.withPlanner(ctx, req, db.queryLimits, func(p *planner) error {
		r, err := p.beginRun(db.queryBatching, db.dayMergePolicy, db.subtractionPolicy)
		if err != nil {
			return err
		}
		defer r.evaluator.Close()
		if err = run(r); err == nil {
			a = r.evaluator.Complete(r.answer())
		}
		return err
	})

	// An invalid request takes precedence over an unknown metric.
	if errors.Is(err, window.ErrUnknownMetric) && req.query.OmitsTime() {
		err = cmp.Or(db.checkTimeOfUnknownMetric(ctx, req), err)
	}
	return a, err
}

// checkTimeOfUnknownMetric is checkSelectedTime for a request that has no plan, because its metric is unknown.
func (db *DB) checkTimeOfUnknownMetric(ctx context.Context, req queryRequest) error {
	v, err := db.openView(ctx, &metricSelection{})
	if err != nil {
		return err
	}
	defer v.close()

	v.restrictTo(req.sharedGrid)
	return v.checkTimeWithoutPlan(req)
}

// queryExpiry returns the results of findExpiry and warnOfWidening for an export, without planning the rest of it.
func (db *DB) queryExpiry(ctx context.Context, req queryRequest) (head federation.Head, _ error) {
	err := db.withPlanner(ctx, req, db.queryLimits, func(p *planner) (err error) {
		plan := new(queryPlan)
		if plan.rowKind, err = p.chooseRowKind(); err != nil {
			return err
		}
		head.ExpiredBefore, err = p.findExpiry(plan)

		plan.query = window.Query{Span: req.query.Span, DateOffsets: req.query.DateOffsets}
		plan.grid = p.newRowGrid(plan.rowKind, nil)
		plan.span = plan.alignSpan(req.query.Span)
		head.Widening = p.warnOfWidening(plan)
		return err
	})
	return head, err
}

// QueryWindows evaluates q and passes the results to onPart, in one or more parts. It returns the
// same errors as Query. onPart runs while the snapshot is open, so it must not block or retain the
// results.
func (db *DB) QueryWindows(ctx context.Context, q WindowsQuery, onPart func(WindowsPart) error) error {
	if len(q.Windows) == 0 {
		return onPart(WindowsPart{})
	}
	req, err := q.request(db.Cluster())
	if err != nil {
		return err
	}
	var stored []StoredWindow
	a, err := db.runQuery(ctx, req, func(r *queryRun) error {
		stored = r.plan.storedWindows
		return r.sendWindows(&q, db.queryBatching, onPart)
	})
	if err != nil {
		return err
	}
	return onPart(WindowsPart{a.Answer, stored})
}

// QueryNumbers is QueryWindows for this module's PromQL evaluation. It passes the results to n.OnSeries
// as plain numbers, and returns only their metadata. The query must not weight nodes.
func (db *DB) QueryNumbers(ctx context.Context, q WindowsQuery, n evaluate.Numbers) (part WindowsPart, _ error) {
	if len(q.Windows) == 0 {
		return part, nil
	}
	req, err := q.request(db.Cluster())
	if err != nil {
		return part, err
	}
	req.numbers, req.countsOnly = &n, req.countsOnly && !n.Extremes
	a, err := db.runQuery(ctx, req, func(r *queryRun) error {
		part.Windows = r.plan.storedWindows
		return r.evaluateNumbers(&q, db.queryBatching)
	})
	part.Answer = a.Answer
	return part, err
}

// QueryStream evaluates a query as Query does, and passes the response to onPart in parts as they
// become ready. The first part has no results. Each later part has the next results, and all parts
// have the metadata. All parts come from one snapshot.
//
// Memory is bounded by one part, so a response by node may be larger than Query allows. If onPart
// is too slow, or BoundExports aborts the query, the snapshot is released, and QueryStream returns
// ErrSlowReader once onPart returns. A slow onPart blocks neither Close nor writers.
//
// For a query by node, onPart must not read from the DB. A flush that maps the file again waits for the
// open snapshot, and makes new ones wait.
func (db *DB) QueryStream(ctx context.Context, q window.Query, onPart func(window.Answer) error) error {
	if q.ByNode {
		return streamParts(ctx, db, onPart, func(ctx context.Context, s *partStream[window.Answer]) error {
			_, err := db.runQuery(ctx, queryRequest{query: q}, func(r *queryRun) error {
				release := s.pin(r.scanner.view, slowStreamGrace, ErrSlowReader)
				defer release()
				return r.streamByNode(db.queryBatching, s.send)
			})
			return err
		})
	}

	// The metadata of other queries is complete only after their last result.
	parts, err := db.QueryParts(ctx, q, evaluate.Form{PartSize: evaluate.ResultsPerPart})
	if err != nil {
		return err
	}
	return sendInParts(parts, onPart)
}

// QueryPartials computes this cluster's part of a query for this module's gateway: merged sketches instead
// of estimates. Without listed windows, q.Query is a validated query, and the other fields of q are
// ignored. An unknown metric is reported in the head. Otherwise errors and a slow onPart are handled as
// in QueryStream.
func (db *DB) QueryPartials(ctx context.Context, q WindowsQuery, o federation.Options, onPart func(federation.Part) error) (err error) {
	req := queryRequest{query: q.Query}
	if len(q.Windows) > 0 {
		if req, err = q.request(db.Cluster()); err != nil {
			return err
		}
	}
	req.askForPartials(&q, o)

	if o.OnlyExpiry {
		head, err := db.queryExpiry(ctx, req)
		if err != nil {
			return err
		}
		return onPart(federation.Part{Head: &head, End: &federation.End{}})
	}

	err = streamParts(ctx, db, onPart, func(ctx context.Context, s *partStream[federation.Part]) error {
		_, err := db.runQuery(ctx, req, func(r *queryRun) error {
			release := s.pin(r.scanner.view, slowStreamGrace, ErrSlowReader)
			defer release()
			return r.sendPartials(db.queryBatching, s.send)
		})
		return err
	})
	if !errors.Is(err, window.ErrUnknownMetric) {
		return err
	}

	v, viewErr := db.openView(ctx, &metricSelection{})
	if viewErr != nil {
		return viewErr
	}
	v.restrictTo(req.sharedGrid)
	head := v.describeUnknownMetric(ctx, req.query.Metric, err)
	v.close()
	return onPart(federation.Part{Head: head, End: &federation.End{}})
}
