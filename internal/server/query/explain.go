package query

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/explain"
	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxExplainedBytes bounds the memory for the series of both windows of an explanation.
const maxExplainedBytes = 256 << 20

// UnknownBaseError marks the window.ErrUnknownMetric of the base window of an explanation.
type UnknownBaseError struct{ Err error }

func (e UnknownBaseError) Error() string { return e.Err.Error() }
func (e UnknownBaseError) Unwrap() error { return e.Err }

// Explain reads both windows of q by series, and explains the change between them.
func Explain(ctx context.Context, source Source, q window.ExplainQuery, now time.Time) (window.Explanation, error) {
	q, err := q.Check(now, 1) // the source checks what depends on its tiers
	if err != nil {
		return window.Explanation{}, err
	}
	base, current, warnings, err := readComparedWindows(ctx, source, q, now)
	if err != nil {
		return window.Explanation{}, err
	}

	e, err := explain.Explain(ctx, q.Query, base, current)
	name := e.Current.Metric.Name()
	unitWarnings, unitErr := plot.CheckComparable(name, e.AllUnits, e.Base.Metric.Name(), e.AllUnits)
	err = cmp.Or(err, plot.CheckUnits(name, e.AllUnits), unitErr)

	// Labels that differ between two selections have not been replaced.
	isSameSelection := q.BaseMetric == "" && len(q.BaseNodes) == 0
	if !isSameSelection {
		e.Replacement = nil
	}

	e.MissingClusters = source.Notices().MissingClusters
	e.Warnings = slices.Concat(e.Warnings, warnings, plot.UnitWarnings(name, e.AllUnits), unitWarnings)

	if shared := base.Span.Intersect(current.Span); !shared.Empty() && isSameSelection {
		e.Warnings = append(e.Warnings, fmt.Sprintf("both windows contain %v, which makes any change look smaller", shared))
	}
	return e, err
}

// readComparedWindows reads the series of both windows of a valid query, and their distinct warnings.
func readComparedWindows(
	ctx context.Context, source Source, q window.ExplainQuery, now time.Time,
) (base, current explain.Window, warnings []string, err error) {
	sizeBytes, textBytes := 0, 0
	read := func(q window.Query) (w explain.Window, err error) {
		q.Vote = window.PerValue
		q.MaxShare = 0

		a, err := source.EachSeries(ctx, q, now, func(s explain.Series) error {
			sizeBytes += explain.SeriesBytes + len(s.Sketch)
			if sizeBytes > maxExplainedBytes {
				return &window.InputError{
					Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(maxExplainedBytes),
					Message: fmt.Sprintf("the series of both windows take more than %d MiB: narrow the selector or the nodes", maxExplainedBytes>>20),
				}
			}

			// The nodes of a metric share its text, of which the search makes a further copy.
			if n := len(w.Series); n > 0 && w.Series[n-1].Metric == s.Metric {
				s.Metric = w.Series[n-1].Metric
			} else {
				textBytes += 2 * len(s.Metric)
			}
			w.Series = append(w.Series, s)
			return querymem.From(ctx).Need(querymem.Points, 1, sizeBytes+textBytes)
		})

		w.ComparedWindow = window.ComparedWindow{Metric: a.Metric, Asked: a.Asked, Span: a.Span, Unmatched: a.Unmatched}
		w.ExpiredBefore = a.ExpiredBefore
		for _, text := range slices.Concat(display.ExpiryWarnings(a.Metric, a.ExpiredBefore), a.Warnings) {
			if !slices.Contains(warnings, text) {
				warnings = append(warnings, text)
			}
		}
		return w, err
	}

	if current, err = read(q.Query); err != nil {
		return base, current, nil, err
	}
	covered := current.Span
	if covered.Empty() { // it has expired
		covered = q.Span
	}

	base, err = read(q.Base(covered))
	if in, ok := errors.AsType[*window.InputError](err); ok && in.Reason == window.ReasonBadGlob {
		err = window.InField(err, "base_"+in.Field)
	}
	if errors.Is(err, window.ErrUnknownMetric) {
		err = UnknownBaseError{err}
	}
	return base, current, warnings, err
}

// EachSeries passes the values of each series that q selects to visit, merged into one sketch. It returns
// the metric, the spans, the warnings and the unmatched nodes of the result. q must not weight nodes.
func (r *Reader) EachSeries(ctx context.Context, q window.Query, now time.Time, visit func(explain.Series) error) (window.Answer, error) {
	began, a := time.Now(), window.Answer{}
	q.ByNode = true
	read := func(ctx context.Context, q window.Query, send func(federation.Part) error) error {
		if err := r.catchUpFor(ctx, q); err != nil {
			return err
		}
		o := federation.Options{Precision: sketch.MaxPrecision, ByMetric: true}
		return r.raftNode.Store().QueryPartials(ctx, storage.WindowsQuery{Query: q}, o, send)
	}
	err := runStreamingQuery(ctx, r, q, now, read, func(q window.Query, part federation.Part) error {
		if h := part.Head; h != nil {
			a.Metric = q.Metric
			a.Asked = q.Span
			a.Span = h.ResultSpan
			a.ExpiredBefore = h.ExpiredBefore
			a.BucketsMerged = h.RowsMerged
			a.Warnings = append(a.Warnings, h.Widening...)
			if h.Unknown != nil {
				return h.Unknown
			}
		}
		for _, p := range part.Partials {
			if err := visit(explain.Series{Metric: window.Metric(p.Labels[0].Value), Node: p.Node, Sketch: p.Sketch}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return a, err
	}
	a.Warnings = append(a.Warnings, r.Warnings(ctx, q.Metric.Name())...)

	nodes, err := r.CheckNodes(ctx, q, false)
	a.Unmatched = nodes.Unmatched
	a.Warnings = append(a.Warnings, nodes.Warnings...)

	r.observeQuery(q.Read, a.BucketsMerged, time.Since(began))
	return a, err
}
