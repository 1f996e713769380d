package gateway

import (
	"cmp"
	"context"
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
func (s *session) startQuery(ctx context.Context, q window.Query, now time.Time, form evaluate.Form) (*mergeRun, func() window.Answer, error) {
	began := time.Now()
	t, err := s.resolve(ctx, q, now)
	if err != nil {
		return nil, nil, err
	}

	req := t.request(dmtv1.ReadRequest_PARTIALS)
	req.Partials = new(dmtv1.PartialsOptions)
	o := evaluate.Options{Query: t.query, PartSize: form.PartSize}
	if form.OmitsSketches(t.query) {
		req.Query.PresenceOnly = new(true)
		req.Partials.CountsOnly = true
		o.CountsOnly = true
	}

	r, err := s.startMerge(ctx, t.clusters, req, o, nil)
	if err != nil {
		return nil, nil, err
	}

	answer := func() window.Answer {
		a := r.answer()
		nodes := t.checkNodes(r.fanOut)
		a.Unmatched = nodes.Unmatched
		notes := r.notesOn(t.sent.Metric.Name())
		a.Warnings = slices.Concat(r.fanOut.warnOfWidening(), a.Warnings, notes.GetWarnings(), nodes.Warnings)

		// A streamed query also asks for its metadata before it is complete.
		if r.partials.peek() == nil {
			s.gateway.cfg.ObserveQuery(q.Read, a.BucketsMerged, time.Since(began))
		}
		return a
	}
	return r, answer, nil
}

func (s *session) Query(ctx context.Context, q window.Query, now time.Time) (window.Answer, error) {
	result, err := s.QueryParts(ctx, q, now, evaluate.Form{})
	return result.Answer, err
}

func (s *session) QueryParts(ctx context.Context, q window.Query, now time.Time, form evaluate.Form) (evaluate.Parts, error) {
	r, answer, err := s.startQuery(ctx, q, now, form)
	if err != nil {
		return evaluate.Parts{}, err
	}
	defer r.close()

	err = r.evaluate(func([]window.Label, string) error { return nil })
	if err != nil {
		return evaluate.Parts{}, r.adviseOnSteps(err)
	}
	return r.evaluator.Complete(answer()), nil
}

// adviseOnSteps is evaluate.Evaluator.AdviseOnSteps. The clusters report their groups in advance, but not their nodes.
func (r *mergeRun) adviseOnSteps(err error) error {
	if r.options.Query.ByNode {
		return err
	}
	return r.evaluator.AdviseOnSteps(err, len(r.unitsByGroup), parts.SpanFromProto(r.plan().GetSpan()))
}

func (s *session) QueryStream(
	ctx context.Context,
	q window.Query,
	now time.Time,
	send func(window.Query, window.Answer) error,
) error {
	// Only a query by node has all its metadata before its last result. Any other keeps its results until then.
	var form evaluate.Form
	if !q.ByNode {
		form.PartSize = evaluate.ResultsPerPart
	}

	r, answer, err := s.startQuery(ctx, q, now, form)
	if err != nil {
		return err
	}
	defer r.close()
	q = r.options.Query

	// The first part has only the metadata, which all later parts repeat.
	var head *window.Answer
	sendResults := func(metadata window.Answer, results []window.Result) error {
		if head == nil {
			metadata.Results = nil
			head = &metadata
			if err := send(q, metadata); err != nil {
				return err
			}
		}
		if len(results) == 0 {
			return nil
		}

		part := *head
		part.Results = results
		return send(q, part)
	}

	err = r.evaluate(func([]window.Label, string) error {
		if !q.ByNode {
			return nil
		}
		estimates := len(r.evaluator.Results) * q.Estimates()
		if estimates < estimatesPerPart || r.partials.peek() == nil {
			return nil
		}

		results := r.evaluator.Results
		r.evaluator.Results = nil
		if head != nil {
			return sendResults(*head, results)
		}
		return sendResults(answer(), results)
	})
	if err != nil {
		return r.adviseOnSteps(err)
	}

	a := answer()
	for _, results := range r.evaluator.Complete(a).All() {
		if err := sendResults(a, results); err != nil {
			return err
		}
	}
	return nil
}

func (s *session) RankNodes(
	ctx context.Context,
	q window.OutliersQuery,
	now time.Time,
	minTop int,
) (evaluate.Ranking, error) {
	valid, err := q.Check(now, 1) // startQuery checks the alignment
	if err != nil {
		return evaluate.Ranking{}, err
	}
	valid.Top = max(valid.Top, minTop)

	q.ByNode = true
	r, answer, err := s.startQuery(ctx, q.Query, now, evaluate.Form{})
	if err != nil {
		return evaluate.Ranking{}, err
	}
	defer r.close()

	collected := r.evaluator.NewOutliers()
	for r.partials.peek() != nil {
		nodes, list, err := r.popNodes(func(nodes int, _ *partial) bool {
			return nodes < outlierBatch
		})
		if err != nil {
			return evaluate.Ranking{}, err
		}

		collected.SetNodes(nodes)
		if err := addByNode(collected, list, window.Span{}); err != nil {
			return evaluate.Ranking{}, err
		}
	}
	return collected.Rank(valid, answer(), r.unitsOf(nil))
}

// startWindows starts to merge the partials of listed windows. It returns nil if q selects no cluster.
func (s *session) startWindows(
	ctx context.Context,
	q storage.WindowsQuery,
	n *evaluate.Numbers,
) (_ *mergeRun, err error) {
	clusters, conditions := s.selected(q.Labels)
	if len(q.Windows) == 0 || len(clusters) == 0 {
		return nil, nil
	}

	needsExtremes := n != nil && n.Extremes
	o := evaluate.Options{
		Query:      q.Query,
		Numbers:    n,
		CountsOnly: q.Query.Estimates() == 0 && !needsExtremes,
	}
	o.Query.Metric = window.Metric(q.Name)
	o.Query.Step = 0
	o.Query.Range = 0
	o.Query, err = o.Query.Check(time.Time{}, s.tiers.Base())
	if err != nil {
		return nil, err
	}

	sent := o.Query
	sent.GroupBy = withoutClusterLabel(sent.GroupBy)
	if len(q.Query.Quantiles) == 0 {
		o.Query.Quantiles = nil // remove the default median that Check added
	}

	filter, err := parts.FilterToProto(storage.Filter{Labels: conditions, Node: q.Node})
	if err != nil {
		return nil, err
	}
	req := &dmtv1.ReadRequest{
		Kind:   dmtv1.ReadRequest_PARTIALS,
		Query:  api.QueryToProto(sent),
		Filter: filter,
		Partials: &dmtv1.PartialsOptions{
			Windows:      lists.Map(q.Windows, parts.SpanToProto),
			CountsOnly:   o.CountsOnly,
			Gaps:         q.OnGap != nil,
			Numbers:      n != nil,
			InnerWindows: n != nil && n.InnerWindows,
			OmitOutages:  n != nil && n.OmitOutages,
		},
	}
	return s.startMerge(ctx, clusters, req, o, q.GroupKey)
}

// storedWindows returns the common windows. One has expired if it has in any cluster.
func (r *mergeRun) storedWindows() []storage.StoredWindow {
	windows := lists.Map(r.plan().GetWindows(), func(w *dmtv1.AlignedWindow) storage.StoredWindow {
		return storage.StoredWindow{
			Outer: parts.SpanFromProto(w.GetOuter()),
			Inner: parts.SpanFromProto(w.GetInner()),
		}
	})

	for _, st := range r.streams {
		own := st.head.GetWindows()
		for i := range min(len(windows), len(own)) {
			if own[i].GetExpired() {
				windows[i].Expired = true
			}
		}
	}
	return windows
}

func (s *session) QueryWindows(
	ctx context.Context,
	q storage.WindowsQuery,
	send func(storage.WindowsPart) error,
) error {
	r, err := s.startWindows(ctx, q, nil)
	if err != nil {
		return err
	}
	if r == nil {
		return send(storage.WindowsPart{})
	}
	defer r.close()

	windows := r.storedWindows()
	err = r.evaluate(func([]window.Label, string) error {
		err := send(storage.WindowsPart{
			Answer:  window.Answer{Results: r.evaluator.Results},
			Windows: windows,
		})
		r.evaluator.Results = r.evaluator.Results[:0]
		return err
	})
	if err != nil {
		return err
	}

	if err := r.evaluateGaps(q.OnGap); err != nil {
		return err
	}
	return send(storage.WindowsPart{Answer: r.answer(), Windows: windows})
}

func (s *session) QueryNumbers(
	ctx context.Context,
	q storage.WindowsQuery,
	n evaluate.Numbers,
) (storage.WindowsPart, error) {
	began := time.Now()
	r, err := s.startWindows(ctx, q, &n)
	if r == nil {
		return storage.WindowsPart{}, err
	}
	defer r.close()

	windows := r.storedWindows()
	spansOf := func(i int) (outer, inner window.Span) {
		return windows[i].Outer, windows[i].Inner
	}
	table := r.evaluator.NewTable(n.DistinctWindows(len(windows), spansOf))

	err = r.evaluate(func(labels []window.Label, node string) error {
		if err := table.Begin(labels, []string{node}); err != nil {
			return err
		}
		table.TakeResults()
		return table.Finish(func(s evaluate.Series) error {
			s.Units = r.lastUnits
			return n.OnSeries(s)
		})
	})
	if err == nil {
		err = r.evaluateGaps(q.OnGap)
	}

	part := storage.WindowsPart{Answer: r.answer(), Windows: windows}
	if err != nil {
		return part, err
	}
	s.gateway.cfg.ObserveQuery(window.Stale, part.BucketsMerged, time.Since(began))
	return part, nil
}

// evaluateGaps merges the gaps of the ended streams, in the order of storage.
func (r *mergeRun) evaluateGaps(onGap func(*window.Result) error) error {
	if onGap == nil {
		return nil
	}

	var gaps []*partial
	for _, st := range r.streams {
		for _, row := range st.gaps {
			gaps = append(gaps, r.partialOf(st, row))
		}
	}
	compare := func(a, b *partial) int {
		return cmp.Or(
			cmp.Compare(a.Span.To, b.Span.To),
			cmp.Compare(a.Span.From, b.Span.From),
			evaluate.CompareGroups(a.Labels, b.Labels),
			cmp.Compare(a.Node, b.Node),
		)
	}
	slices.SortFunc(gaps, compare)

	for len(gaps) > 0 {
		first := gaps[0]
		result := window.Result{
			Labels: first.Labels,
			Node:   first.Node,
			Span:   first.Span,
		}

		// Several clusters may have the same gap.
		var sketches [][]byte
		for _, gap := range gaps {
			if compare(gap, first) != 0 {
				break
			}
			result.Count += gap.Count
			sketches = append(sketches, gap.Sketch)
		}

		if !r.options.CountsOnly {
			invalid := func(i int, cause error) error { return r.RowError(gaps[i].row(), cause) }
			if err := r.evaluator.Describe(&result, sketches, invalid); err != nil {
				return err
			}
		}
		if err := onGap(&result); err != nil {
			return err
		}
		gaps = gaps[len(sketches):]
	}
	return nil
}
