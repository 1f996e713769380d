package gateway

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The exported methods in this file implement query.Source.

const (
	// estimatesPerPart is the size at which a part of a streamed response is sent.
	estimatesPerPart = 1 << 12

	// outlierBatch is the number of nodes whose sketches are merged at once.
	outlierBatch = 1 << 10
)

// startQuery starts to merge the partials of a query, and returns its metadata so far.
func (s *session) startQuery(ctx context.Context, q window.Query, now time.Time, inParts bool) (*mergeRun, func() window.Answer, error) {
	began := time.Now()
	t, err := s.resolve(ctx, q, now)
	if err != nil {
		return nil, nil, err
	}
	req := t.request(dmtv1.ReadRequest_PARTIALS)
	req.Partials = new(dmtv1.PartialsOptions)
	r, err := s.startMerge(ctx, t.clusters, req, evaluate.Options{Query: t.query, InParts: inParts}, nil)
	if err != nil {
		return nil, nil, err
	}
	return r, func() window.Answer {
		a := r.answer()
		a.Unmatched, a.Warnings = r.unmatched(), slices.Concat(t.warnings, a.Warnings, r.notesOn(t.sent.Metric.Name()).GetWarnings())
		if r.partials.peek() == nil {
			s.gateway.cfg.ObserveQuery(q.Read, a.BucketsMerged, time.Since(began))
		}
		return a
	}, nil
}

func (s *session) Query(ctx context.Context, q window.Query, now time.Time) (window.Answer, error) {
	r, answer, err := s.startQuery(ctx, q, now, false)
	if err != nil {
		return window.Answer{}, err
	}
	defer r.close()
	if err := r.evaluate(func([]window.Label, string) error { return nil }); err != nil {
		return window.Answer{}, err
	}
	return answer(), nil
}

func (s *session) QueryStream(ctx context.Context, q window.Query, now time.Time, send func(window.Query, window.Answer) error) error {
	r, answer, err := s.startQuery(ctx, q, now, q.ByNode)
	if err != nil {
		return err
	}
	defer r.close()
	q = r.options.Query
	var head *window.Answer
	sendResults := func(part window.Answer) error {
		results := r.evaluator.Results
		r.evaluator.Results = nil
		if head == nil {
			head, part.Results = &part, nil
			if err := send(q, part); err != nil {
				return err
			}
		}
		if len(results) > 0 {
			part := *head
			part.Results = results
			return send(q, part)
		}
		return nil
	}
	// Only a query by node has all its metadata before its last result.
	err = r.evaluate(func([]window.Label, string) error {
		if !q.ByNode || len(r.evaluator.Results)*q.Estimates() < estimatesPerPart || r.partials.peek() == nil {
			return nil
		} else if head != nil {
			return sendResults(*head)
		}
		return sendResults(answer())
	})
	if err != nil {
		return err
	}
	return sendResults(answer())
}

func (s *session) Outliers(ctx context.Context, q window.OutliersQuery, now time.Time) (window.Outliers, error) {
	return s.rankNodes(ctx, q, now, 0)
}

func (s *session) RankNodes(ctx context.Context, q window.OutliersQuery, now time.Time) (window.Outliers, error) {
	return s.rankNodes(ctx, q, now, math.MaxInt)
}

func (s *session) rankNodes(ctx context.Context, q window.OutliersQuery, now time.Time, minTop int) (window.Outliers, error) {
	valid, err := q.Check(now, 1) // startQuery checks the alignment
	if err != nil {
		return window.Outliers{}, err
	}
	valid.Top, q.ByNode = max(valid.Top, minTop), true
	r, answer, err := s.startQuery(ctx, q.Query, now, true)
	if err != nil {
		return window.Outliers{}, err
	}
	defer r.close()
	collected := r.evaluator.NewOutliers()
	for r.partials.peek() != nil {
		nodes, list, err := r.popNodes(func(nodes int, _ *partial) bool { return nodes < outlierBatch })
		if err != nil {
			return window.Outliers{}, err
		}
		collected.SetNodes(nodes)
		if err := addByNode(collected, list, window.Span{}); err != nil {
			return window.Outliers{}, err
		}
	}
	o, err := collected.Rank(valid)
	a := answer()
	o.Metric, o.Asked, o.Span, o.Read, o.AppliedIndex, o.BucketsMerged = a.Metric, a.Asked, a.Span, a.Read, a.AppliedIndex, a.BucketsMerged
	o.Units, o.Warnings, o.Unmatched, o.MissingClusters = a.Units, a.Warnings, a.Unmatched, a.MissingClusters
	return o, err
}

// startWindows starts to merge the partials of listed windows. It returns nil if q selects no cluster.
func (s *session) startWindows(ctx context.Context, q storage.WindowsQuery, n *evaluate.Numbers) (_ *mergeRun, err error) {
	clusters, conditions := s.selected(q.Labels)
	if len(q.Windows) == 0 || len(clusters) == 0 {
		return nil, nil
	}
	o := evaluate.Options{Query: q.Query, Numbers: n, InParts: true, CountsOnly: q.Query.Estimates() == 0 && (n == nil || !n.Extremes)}
	o.Query.Metric, o.Query.Step, o.Query.Range = window.Metric(q.Name+"{*}"), 0, 0
	if o.Query, err = o.Query.Check(time.Time{}, s.tiers.Base()); err != nil {
		return nil, err
	}
	sent := o.Query
	sent.GroupBy = withoutClusterLabel(sent.GroupBy)
	if len(q.Query.Quantiles) == 0 {
		o.Query.Quantiles = nil // remove the default median that Check added
	}
	req := &dmtv1.ReadRequest{Kind: dmtv1.ReadRequest_PARTIALS, Query: api.QueryToProto(sent), Partials: &dmtv1.PartialsOptions{
		Windows: lists.Map(q.Windows, parts.SpanToProto), CountsOnly: o.CountsOnly, Gaps: q.OnGap != nil,
		Numbers: n != nil, InnerWindows: n != nil && n.InnerWindows,
	}}
	if req.Filter, err = parts.FilterToProto(storage.Filter{Labels: conditions, Node: q.Node}); err != nil {
		return nil, err
	}
	return s.startMerge(ctx, clusters, req, o, q.GroupKey)
}

// storedWindows returns the common windows. One has expired if it has in any cluster.
func (r *mergeRun) storedWindows() []storage.StoredWindow {
	windows := lists.Map(r.plan().GetWindows(), func(w *dmtv1.AlignedWindow) storage.StoredWindow {
		return storage.StoredWindow{Outer: parts.SpanFromProto(w.GetOuter()), Inner: parts.SpanFromProto(w.GetInner())}
	})
	for _, st := range r.streams {
		for i, w := range st.head.GetWindows()[:min(len(windows), len(st.head.GetWindows()))] {
			windows[i].Expired = windows[i].Expired || w.GetExpired()
		}
	}
	return windows
}

func (s *session) QueryWindows(ctx context.Context, q storage.WindowsQuery, send func(storage.WindowsPart) error) error {
	r, err := s.startWindows(ctx, q, nil)
	if err != nil {
		return err
	} else if r == nil {
		return send(storage.WindowsPart{})
	}
	defer r.close()
	windows := r.storedWindows()
	err = r.evaluate(func([]window.Label, string) error {
		defer func() { r.evaluator.Results = r.evaluator.Results[:0] }()
		return send(storage.WindowsPart{Answer: window.Answer{Results: r.evaluator.Results}, Windows: windows})
	})
	if err == nil {
		err = r.evaluateGaps(q.OnGap)
	}
	if err != nil {
		return err
	}
	return send(storage.WindowsPart{Answer: r.answer(), Windows: windows})
}

func (s *session) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (part storage.WindowsPart, _ error) {
	began := time.Now()
	r, err := s.startWindows(ctx, q, &n)
	if r == nil {
		return part, err
	}
	defer r.close()
	part.Windows = r.storedWindows()
	table := r.evaluator.NewTable(n.DistinctWindows(len(part.Windows), func(i int) (outer, inner window.Span) {
		return part.Windows[i].Outer, part.Windows[i].Inner
	}))
	err = r.evaluate(func(labels []window.Label, node string) error {
		if err := table.Begin(labels, []string{node}); err != nil {
			return err
		}
		table.TakeResults()
		return table.Finish(n.OnSeries)
	})
	if err == nil {
		err = r.evaluateGaps(q.OnGap)
	}
	part.Answer = r.answer()
	if err == nil {
		s.gateway.cfg.ObserveQuery(window.Stale, part.BucketsMerged, time.Since(began))
	}
	return part, err
}

// evaluateGaps merges the gaps of the ended streams, in the order of storage.
func (r *mergeRun) evaluateGaps(onGap func(*window.Result) error) error {
	var gaps []*partial
	for _, st := range r.streams {
		for _, row := range st.gaps {
			gaps = append(gaps, r.partialOf(st, row))
		}
	}
	compare := func(a, b *partial) int {
		return cmp.Or(cmp.Compare(a.Span.To, b.Span.To), cmp.Compare(a.Span.From, b.Span.From),
			evaluate.CompareGroups(a.Labels, b.Labels), cmp.Compare(a.Node, b.Node))
	}
	slices.SortFunc(gaps, compare)
	for len(gaps) > 0 && onGap != nil {
		first, n := gaps[0], 0
		result := window.Result{Labels: first.Labels, Node: first.Node, Span: first.Span}
		var sketches [][]byte
		for ; n < len(gaps) && compare(gaps[n], first) == 0; n++ {
			result.Count, sketches = result.Count+gaps[n].Count, append(sketches, gaps[n].Sketch)
		}
		if !r.options.CountsOnly {
			if i, err := r.evaluator.Describe(&result, sketches); err != nil {
				return r.RowError(gaps[i].row(), err)
			}
		}
		if err := onGap(&result); err != nil {
			return err
		}
		gaps = gaps[n:]
	}
	return nil
}
