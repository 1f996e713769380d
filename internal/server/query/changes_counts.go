package query

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"unsafe"

	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// requestCounter reads the numbers of requests, and of failed ones. It merges no sketches. It is safe for concurrent use
// if its source is.
type requestCounter struct {
	source Source
	rule   failure.Rule
	labels []string // the stored label names of all names

	// alternativesByName has those alternatives of the rule that some metric of a name meets.
	alternativesByName map[string][][]window.Condition
}

// groupCounts has the requests of one group.
type groupCounts struct {
	labels []window.Label
	counts []window.Requests // ascending, of the spans that have requests
}

// newRequestCounter returns a counter for the names that a filter selects. It lists their failed metrics once, so that a
// name without any needs no read for them.
func newRequestCounter(ctx context.Context, source Source, rule failure.Rule, f storage.Filter) (requestCounter, error) {
	labels, err := source.LabelNames(ctx, f)
	if err != nil {
		return requestCounter{}, err
	}

	c := requestCounter{source: source, rule: rule, labels: labels, alternativesByName: make(map[string][][]window.Condition)}
	for _, conditions := range rule.Split(labels) {
		f.Labels = labelConditions(conditions)
		names, err := source.Names(ctx, f)
		if err != nil {
			return c, err
		}
		for name := range names {
			c.alternativesByName[name] = append(c.alternativesByName[name], conditions)
		}
	}
	return c, nil
}

// splitSpan divides a span at the multiples of a step.
func splitSpan(span window.Span, step window.Width) (windows []window.Span) {
	for from := max(span.From, window.MinTime); from < span.To; from = step.Ceil(from + 1) {
		windows = append(windows, window.Span{From: from, To: min(step.Ceil(from+1), span.To)})
	}
	return windows
}

// visitCounts passes on each result of a query that has requests.
func (c requestCounter) visitCounts(ctx context.Context, q storage.WindowsQuery, visit func(*window.Result)) error {
	visited := 0
	err := c.source.QueryWindows(ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if part.Results[i].Count > 0 {
				visit(&part.Results[i])
			}
		}
		visited += len(part.Results)
		return querymem.From(ctx).Need(querymem.Points, visited, int(unsafe.Sizeof(window.Requests{})))
	})
	if errors.Is(err, window.ErrUnknownMetric) {
		return nil
	}
	return err
}

func countsQuery(selector window.Selector, groupBy []string, windows []window.Span) storage.WindowsQuery {
	q := windowsQuery(selector, windows...)
	q.Query = window.Query{GroupBy: groupBy}
	return q
}

// readRequests returns the groups that have requests in some windows, in the order of their labels. It counts no failures.
func (c requestCounter) readRequests(ctx context.Context, selector window.Selector, groupBy []string, windows []window.Span) ([]groupCounts, error) {
	var groups []groupCounts
	err := c.visitCounts(ctx, countsQuery(selector, groupBy, windows), func(r *window.Result) {
		if len(groups) == 0 || !slices.Equal(groups[len(groups)-1].labels, r.Labels) {
			groups = append(groups, groupCounts{labels: slices.Clone(r.Labels)})
		}
		group := &groups[len(groups)-1]
		group.counts = append(group.counts, window.Requests{Span: r.Span, Count: r.Count})
	})

	// Windows within one wide bucket each give that bucket.
	for i := range groups {
		slices.SortStableFunc(groups[i].counts, func(a, b window.Requests) int { return cmp.Compare(a.Span.From, b.Span.From) })
		groups[i].counts = slices.Compact(groups[i].counts)
	}
	return groups, err
}

// readTotal is readRequests without groups.
func (c requestCounter) readTotal(ctx context.Context, selector window.Selector, windows ...window.Span) ([]window.Requests, error) {
	return countsOfOnlyGroup(c.readRequests(ctx, selector, nil, windows))
}

// readHistory is readWithFailures without groups.
func (c requestCounter) readHistory(ctx context.Context, selector window.Selector, windows []window.Span) ([]window.Requests, error) {
	return countsOfOnlyGroup(c.readWithFailures(ctx, selector, nil, windows))
}

func countsOfOnlyGroup(groups []groupCounts, err error) ([]window.Requests, error) {
	if err != nil || len(groups) == 0 {
		return nil, err
	}
	return groups[0].counts, nil
}

// findFirstRequest returns the time of the oldest request that a selector still has.
func (c requestCounter) findFirstRequest(ctx context.Context, selector window.Selector) (int64, error) {
	return c.source.FirstValue(ctx, storage.Filter{Names: []string{selector.Name()}, Labels: labelConditions(selector.Conditions())})
}

// readWithFailures is readRequests with the numbers of failed requests.
func (c requestCounter) readWithFailures(ctx context.Context, selector window.Selector, groupBy []string, windows []window.Span) ([]groupCounts, error) {
	groups, err := c.readRequests(ctx, selector, groupBy, windows)
	if err != nil || len(groups) == 0 {
		return nil, err
	}

	countsByGroup := make(map[string][]window.Requests)
	for _, group := range groups {
		countsByGroup[display.Labels(group.labels)] = group.counts
	}

	var labels []window.Label
	var counts []window.Requests
	err = c.visitFailures(ctx, selector, groupBy, windows, func(r *window.Result) {
		if group := r.Labels[:len(groupBy)]; counts == nil || !slices.Equal(group, labels) {
			labels = slices.Clone(group)
			counts = countsByGroup[display.Labels(group)]
		}

		// Requests may have arrived since the first read.
		i, isFound := slices.BinarySearchFunc(counts, r.Span.From, func(c window.Requests, t int64) int { return cmp.Compare(c.Span.From, t) })
		if isFound {
			counts[i].Failed = min(counts[i].Failed+r.Count, counts[i].Count)
		}
	})
	return groups, err
}

// withRuleLabels returns the labels of a division, followed by the further ones that a rule reads.
func withRuleLabels(groupBy []string, rule failure.Rule) []string {
	further := slices.DeleteFunc(rule.Labels(), func(label string) bool { return slices.Contains(groupBy, label) })
	return slices.Concat(groupBy, further)
}

// visitFailures passes on the failed requests in some windows, each once. The labels of a result begin with groupBy.
func (c requestCounter) visitFailures(
	ctx context.Context, selector window.Selector, groupBy []string, windows []window.Span, visit func(*window.Result),
) error {
	alternatives := c.alternativesByName[selector.Name()]
	rule := failure.Join(alternatives...)
	for alternative, conditions := range alternatives {
		q := countsQuery(selector, withRuleLabels(groupBy, rule), windows)
		q.Labels = append(q.Labels, labelConditions(conditions)...)

		var labels []window.Label
		var isFirstMatch bool
		var previous window.Span
		err := c.visitCounts(ctx, q, func(r *window.Result) {
			// A request often has both an error type and a status.
			if !slices.Equal(labels, r.Labels) {
				labels = slices.Clone(r.Labels)
				isFirstMatch = rule.FirstMatch(labels) == alternative
				previous = window.Span{}
			}
			if isFirstMatch && r.Span != previous {
				visit(r)
			}
			previous = r.Span
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// findFailedLabels returns the labels of the rule that most of the failed requests of a span have.
func (c requestCounter) findFailedLabels(ctx context.Context, selector window.Selector, span window.Span) ([]window.Label, error) {
	counts := make(map[string]uint64)
	labelsByText := make(map[string][]window.Label)
	err := c.visitFailures(ctx, selector, c.rule.Labels(), []window.Span{span}, func(r *window.Result) {
		labels := slices.DeleteFunc(slices.Clone(r.Labels), func(l window.Label) bool { return l.Value == "" })
		text := display.Labels(labels)
		counts[text] += r.Count
		labelsByText[text] = labels
	})
	if len(counts) == 0 {
		return nil, err
	}

	most := slices.MaxFunc(slices.Sorted(maps.Keys(counts)), func(a, b string) int { return cmp.Compare(counts[a], counts[b]) })
	return labelsByText[most], err
}
