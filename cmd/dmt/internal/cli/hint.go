package cli

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/hint"
	"github.com/distributed-median-tracker/dmt/window"
)

// EmptyWindowError reports that a selector has no values in a span. It matches client.ErrNoData.
type EmptyWindowError struct {
	Metric window.Metric
	Span   window.Span
}

func (e EmptyWindowError) Error() string {
	if e.Span.IsAll() {
		return "no data for " + string(e.Metric)
	}
	return "no data for " + string(e.Metric) + " in " + e.Span.String()
}

// Is reports whether target is client.ErrNoData.
func (e EmptyWindowError) Is(target error) bool { return target == client.ErrNoData }

// NoMatchError reports that a listing has no metric for a selector. It matches client.ErrNoData.
type NoMatchError string

func (e NoMatchError) Error() string { return "no metric matches " + string(e) }

// Is reports whether target is client.ErrNoData.
func (e NoMatchError) Is(target error) bool { return target == client.ErrNoData }

// HintedError is the error of a command whose arguments select nothing, with the queries to try instead.
type HintedError struct {
	Err   error
	Hints map[string]hint.Hint // by argument
}

func (e HintedError) Error() string { return e.Err.Error() }
func (e HintedError) Unwrap() error { return e.Err }

// WithHints returns a HintedError if err reports missing data, and one of the arguments has a hint. It
// returns other errors unchanged.
func WithHints(ctx context.Context, catalogue hint.Catalogue, args []string, err error) error {
	empty, isEmpty := errors.AsType[EmptyWindowError](err)
	isUnknown := errors.Is(err, window.ErrUnknownMetric) || errors.As(err, new(NoMatchError))
	if !isEmpty && !isUnknown {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, diagnoseTimeout)
	defer cancel()

	hints := make(map[string]hint.Hint)
	for _, arg := range args {
		sel, parseErr := window.ParseSelector(arg)
		if parseErr != nil {
			continue
		}

		var h hint.Hint
		ok := false
		switch {
		case isUnknown:
			h, ok = catalogue.ForUnknown(ctx, sel)
		case sel.String() != string(empty.Metric):
		case hint.MayMiss(sel):
			span, _ := empty.Span.At(time.Now()) // the query has validated it
			h, ok = catalogue.ForSelector(ctx, sel, span)
		case len(sel.Conditions()) > 0:
			h, ok = catalogue.ForUnknown(ctx, sel)
		}
		if ok {
			hints[arg] = h
		}
	}

	if len(hints) == 0 {
		return err
	}
	return HintedError{err, hints}
}

// Catalogue returns the catalogue of the cluster behind cl.
func Catalogue(cl *client.Client) hint.Catalogue {
	return func(ctx context.Context, open window.Selector, span window.Span) (labels []string, found bool, err error) {
		metrics, err := cl.MetricsOf(ctx, open.String(), window.Stale)
		for _, m := range MetricsIn(metrics, span) {
			found = true
			for _, l := range m.Metric.Labels() {
				if !slices.Contains(labels, l.Name) {
					labels = append(labels, l.Name)
				}
			}
		}
		return labels, found, err
	}
}

// MetricsIn returns the metrics whose time range overlaps an absolute span.
func MetricsIn(metrics []client.MetricInfo, span window.Span) []client.MetricInfo {
	return slices.DeleteFunc(slices.Clone(metrics), func(m client.MetricInfo) bool {
		return !span.IsAll() && !span.Overlaps(window.Between(m.First, m.Last))
	})
}
