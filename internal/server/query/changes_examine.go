package query

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// leadSteps is the number of steps before the window that are read of every name. Each adds to the cost of all
	// names, and with fewer, more names would need their history.
	leadSteps = 8

	// historyWindows is the length of the history, in windows. It is read only of names that may have changed. With
	// fewer, one earlier incident would count as usual.
	historyWindows = 4
)

// examiner searches single names for changes. It is safe for concurrent use if its source is.
type examiner struct {
	source   Source
	searched window.Span // starts at a multiple of step
	step     window.Width

	tiers       window.Tiers
	nodeCutoffs []int64 // the retention cutoff of node rows in each tier
}

// errMixedUnits ends the examination of values with different units.
var errMixedUnits = errors.New("the values have different units")

// examine sets the results of x.
func (e examiner) examine(ctx context.Context, x *examination) error {
	from := e.searched.From
	lead := from - leadSteps*int64(e.step)
	steps, err := e.readSteps(ctx, x, window.Span{From: lead, To: e.searched.To})
	if err != nil {
		return err
	}

	if changes.NeedsHistory(steps, from) {
		length := max(e.searched.Seconds(), changes.MinLength*int64(e.step))
		history := window.Span{From: e.step.Floor(from - historyWindows*length), To: lead}
		if steps[0].Span.From < lead { // the step was widened to a bucket of a coarser tier
			history.To = steps[0].Span.From
		}

		earlier, err := e.readSteps(ctx, x, history)
		if err != nil {
			return err
		}
		steps = append(earlier, steps...)

		if err := e.chooseChange(ctx, x, changes.Detect(steps, e.searched)); err != nil {
			return err
		}
	}

	x.isJudged = x.change != nil || changes.CanJudge(steps, from) && !changes.RisesTooEarly(steps, from)
	return nil
}

func windowsQuery(selector window.Selector, windows []window.Span) storage.WindowsQuery {
	return storage.WindowsQuery{
		Name:    selector.Name(),
		Labels:  lists.Map(selector.Conditions(), func(c window.Condition) storage.LabelCondition { return c }),
		Windows: windows,
		Query:   window.Query{Quantiles: changes.Quantiles[:]},
	}
}

// readSteps returns the steps of a span that have values, and records their units and their expiry in x.
func (e examiner) readSteps(ctx context.Context, x *examination, span window.Span) (steps []changes.Step, _ error) {
	var windows []window.Span
	for start := max(span.From, window.MinTime); start < span.To; start += int64(e.step) {
		windows = append(windows, window.Span{From: start, To: min(start+int64(e.step), span.To)})
	}
	if len(windows) == 0 {
		return nil, nil
	}

	q := windowsQuery(x.selector, windows)
	q.Query.Stats = []window.Stat{{Kind: window.Sum}}

	collect := func(s evaluate.Series) error {
		const columns = 1 + len(changes.Quantiles) + 1 // with the count and the sum
		x.units = slices.Compact(slices.Sorted(slices.Values(slices.Concat(x.units, s.Units))))
		steps = slices.Grow(steps, len(s.Windows))
		for i, w := range s.Windows {
			row := s.Values[i*columns : (i+1)*columns]
			step := changes.Step{Span: s.Spans[w], Count: row[0], Mean: row[columns-1] / row[0]}
			copy(step.Quantiles[:], row[1:])
			steps = append(steps, step)
		}
		return nil
	}
	part, err := e.source.QueryNumbers(ctx, q, evaluate.Numbers{SumIfWide: true, OnSeries: collect})
	if err != nil {
		return nil, err
	}

	x.hasExpired = x.hasExpired || span.To == e.searched.To && part.ExpiredBefore > e.searched.From
	if plot.MixedUnits(x.selector.Name(), x.units) != nil {
		return nil, errMixedUnits
	}
	return steps, nil
}

// chooseChange describes the first of the shifts that the merged values confirm.
func (e examiner) chooseChange(ctx context.Context, x *examination, shifts []changes.Shift) error {
	for _, shift := range shifts {
		before, after, err := e.readPeriods(ctx, x.selector, shift.Before, shift.After)
		if err != nil {
			return err
		}
		if before.Count == 0 || after.Count == 0 { // they have been deleted meanwhile
			return nil
		}
		if !shift.IsConfirmed(before, after) {
			continue
		}

		q := shift.QuantileToExplain(before, after)
		if before, err = e.separateBase(ctx, x.selector, before, after); err != nil {
			return err
		}

		x.shift = shift
		x.change = &window.MetricChange{
			Name:      x.selector.Name(),
			Metric:    window.Metric(x.selector.String()),
			Unit:      cmp.Or(x.units...), // the stated one, if there is also the empty one
			Change:    shift.Kind.Change(),
			Statistic: shift.Statistic,
			Factor:    shift.Factor,
			Before:    before.Summary(),
			After:     after.Summary(),
			HasEnded:  shift.Kind == changes.EndedRise,
			Q:         q,
		}
		return nil
	}
	return nil
}

// separateBase moves the period before a change out of the bucket of node rows in which the change began. Old node rows
// are wider than the steps, so an explanation would otherwise have that bucket in both windows. The period stays if
// there are no earlier values.
func (e examiner) separateBase(ctx context.Context, selector window.Selector, before, after changes.Period) (changes.Period, error) {
	width := e.tiers[e.tiers.Finest(before.Span.To-1, e.nodeCutoffs)].Width
	end := width.Floor(after.Span.From)
	if end >= before.Span.To {
		return before, nil
	}

	span := window.Span{From: width.Floor(min(before.Span.From, end-1)), To: end}
	earlier, _, err := e.readPeriods(ctx, selector, span, after.Span)
	if earlier.Count == 0 {
		return before, err
	}
	return earlier, err
}

// readPeriods merges the values of two successive spans.
func (e examiner) readPeriods(
	ctx context.Context, selector window.Selector, first, second window.Span,
) (before, after changes.Period, _ error) {
	q := windowsQuery(selector, []window.Span{first, second})
	err := e.source.QueryWindows(ctx, q, func(part storage.WindowsPart) error {
		for _, r := range part.Results {
			period := changes.Period{Span: r.Span, Count: r.Count}
			for i, estimate := range r.Estimates {
				period.Quantiles[i] = estimate.Estimate
			}

			if r.Span.To < second.To {
				before = period
			} else {
				after = period
			}
		}
		return nil
	})
	return before, after, err
}
