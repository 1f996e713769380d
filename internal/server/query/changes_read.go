package query

import (
	"context"
	"slices"
	"strconv"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/query/changes"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// leadSteps is the number of steps before the window that are read of every name. Each adds to the cost of all
// names, and with fewer, more names would need their history.
const leadSteps = 8

// stepSeries has the steps of a name or of a group.
type stepSeries struct {
	selector    window.Selector
	labels      []window.Label // of the group
	units       []string       // as in window.Result
	steps       []changes.Step // those that have values; not empty
	longerSteps []changes.Step // in a part of the window, those of the enclosing searches

	group string // identifies the group by all labels of the division
	peers int    // the number of groups that are judged with this one; 1 for a whole name

	// groupRows and judgedGroups are the results of the groups, if this is their whole name.
	groupRows    []changeRow
	judgedGroups int
}

// stepTable is the result of a read by groups.
type stepTable struct {
	series     []stepSeries
	hasExpired bool // values of the searched window have expired
}

// blockSharingSource lets consecutive reads share their decoded blocks of rows. A search reads the same rows for counts and
// for quantiles, and a block often has those of several names.
type blockSharingSource struct {
	Source
	blocks *storage.BlockCache
}

// shareBlocks returns a blockSharingSource, unless the source is read concurrently.
func shareBlocks(source Source) Source {
	if source.Concurrency() > 1 {
		return source
	}
	return blockSharingSource{source, new(storage.BlockCache)}
}

func (s blockSharingSource) QueryWindows(ctx context.Context, q storage.WindowsQuery, send func(storage.WindowsPart) error) error {
	q.Blocks = s.blocks
	return s.Source.QueryWindows(ctx, q, send)
}

func (s blockSharingSource) QueryNumbers(ctx context.Context, q storage.WindowsQuery, n evaluate.Numbers) (storage.WindowsPart, error) {
	q.Blocks = s.blocks
	return s.Source.QueryNumbers(ctx, q, n)
}

// mixedUnitsError ends the examination of values with different units.
type mixedUnitsError struct{ units []string }

func (mixedUnitsError) Error() string { return "the values have different units" }

// mergeUnits returns the sorted union of two lists of units, or a mixedUnitsError.
func mergeUnits(name string, a, b []string) ([]string, error) {
	units := slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
	if plot.MixedUnits(name, units) != nil {
		return units, mixedUnitsError{units}
	}
	return units, nil
}

func windowsQuery(selector window.Selector, windows ...window.Span) storage.WindowsQuery {
	return storage.WindowsQuery{
		Name:    selector.Name(),
		Labels:  labelConditions(selector.Conditions()),
		Windows: windows,
		Query:   window.Query{Quantiles: changes.Quantiles[:], Stats: []window.Stat{{Kind: window.Sum}}},
	}
}

// lead returns the start of the first read.
func (e examiner) lead() int64 { return e.searched.From - leadSteps*int64(e.step) }

// readRecent reads the window and a few steps before it.
func (e examiner) readRecent(ctx context.Context, selector window.Selector, groupBy []string) (stepTable, error) {
	return e.readSteps(ctx, selector, groupBy, window.Span{From: e.lead(), To: e.searched.To})
}

// readSteps returns the groups that have values in a span.
func (e examiner) readSteps(ctx context.Context, selector window.Selector, groupBy []string, span window.Span) (table stepTable, _ error) {
	var windows []window.Span
	for start := max(span.From, window.MinTime); start < span.To; start += int64(e.step) {
		windows = append(windows, window.Span{From: start, To: min(start+int64(e.step), span.To)})
	}
	if len(windows) == 0 {
		return table, nil
	}

	q := windowsQuery(selector, windows...)
	q.Query.GroupBy = groupBy

	// The mean shows a surge within a long step whatever the usual tail is, and there it adds little to the cost.
	numbers := evaluate.Numbers{SumIfWide: e.step < changes.LongStep}
	hasFineBins := !numbers.SumIfWide
	numbers.OnResult = func(r []sketch.Resolution) { hasFineBins = hasFineBins && len(r) == 0 }

	var allUnits []string
	stepCount := 0
	numbers.OnSeries = func(s evaluate.Series) error {
		const columns = 1 + len(changes.Quantiles) + 1 // with the count and the sum
		steps := make([]changes.Step, len(s.Windows))
		for i, w := range s.Windows {
			row := s.Values[i*columns : (i+1)*columns]
			steps[i] = changes.Step{Span: s.Spans[w], Count: row[0], Mean: row[columns-1] / row[0], HasFineBins: hasFineBins}
			copy(steps[i].Quantiles[:], row[1:])
		}
		hasFineBins = !numbers.SumIfWide

		table.series = append(table.series, stepSeries{
			selector: selector, labels: s.Labels, units: s.Units, steps: steps, group: display.Labels(s.Labels), peers: 1,
		})
		allUnits = append(allUnits, s.Units...)
		stepCount += len(steps)
		return querymem.From(ctx).Need(querymem.Points, stepCount, int(unsafe.Sizeof(changes.Step{})))
	}

	part, err := e.source.QueryNumbers(ctx, q, numbers)
	if err != nil {
		return table, err
	}
	table.hasExpired = part.ExpiredBefore > e.searched.From

	_, err = mergeUnits(selector.Name(), allUnits, nil)
	return table, err
}

// usedLabels returns the labels of the division that some group has.
func (t stepTable) usedLabels() map[string]bool {
	used := make(map[string]bool)
	for _, s := range t.series {
		for _, l := range s.labels {
			used[l.Name] = used[l.Name] || l.Value != ""
		}
	}
	return used
}

// readPeriods merges the values of the two successive windows of q.
func (e examiner) readPeriods(ctx context.Context, q storage.WindowsQuery) (before, after changes.Period, _ error) {
	return e.readPeriodsWithout(ctx, q, nil, func([]window.Label) bool { return false })
}

// readPeriodsWithout is readPeriods without some of the groups of a division.
func (e examiner) readPeriodsWithout(
	ctx context.Context, q storage.WindowsQuery, groupBy []string, isOmitted func([]window.Label) bool,
) (before, after changes.Period, _ error) {
	if len(groupBy) > 0 {
		q.Query.GroupBy = groupBy
		q.GroupKey = func(labels []window.Label) string { return strconv.FormatBool(isOmitted(labels)) }
	}

	err := e.source.QueryWindows(ctx, q, func(part storage.WindowsPart) error {
		for _, r := range part.Results {
			if isOmitted(r.Labels) {
				continue
			}

			period := changes.Period{Span: r.Span, Count: r.Count, Mean: r.Stats[0].Value.Float64() / float64(r.Count)}
			for i, estimate := range r.Estimates {
				period.Quantiles[i] = estimate.Estimate
			}
			if len(r.Counts) > 0 {
				period.AtMost = r.Counts[0].Ranks
			}

			if r.Span.To < q.Windows[1].To {
				before = period
			} else {
				after = period
			}
		}
		return nil
	})
	return before, after, err
}
