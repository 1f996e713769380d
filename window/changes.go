package window

import (
	"fmt"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// These are the defaults and the limit of a ChangesQuery.
const (
	DefaultChangesWindow = time.Hour
	DefaultChanges       = 20
	MaxChanges           = 1000
)

// ChangesQuery asks which metric names have changed their distribution. The zero value examines all names,
// in the last hour.
type ChangesQuery struct {
	// Names are patterns of metric names, such as "http_*", in the syntax of CompileNodes. Nil selects all.
	Names []string
	// Span is the window in which a change must have begun. The zero Span means DefaultChangesWindow.
	Span Span
	// Top limits the number of changes, up to MaxChanges. Zero means DefaultChanges.
	Top int
	// Read and MaxStaleness are as in Query.
	Read         Read
	MaxStaleness time.Duration
}

// Check validates the query. It returns a copy with the span resolved at now, and defaults filled in. An error is
// an *InputError whose field is names, from, to, last, top, read or max_staleness.
func (q ChangesQuery) Check(now time.Time) (_ ChangesQuery, err error) {
	if _, err := q.Matcher(); err != nil {
		return q, err
	}

	if q.Span == (Span{}) {
		q.Span = Last(DefaultChangesWindow)
	}
	if q.Span, err = q.Span.At(now); err != nil {
		return q, err
	}
	if q.Span.From == MinTime {
		return q, inputErrorf("from", ReasonEmpty, "the window has no start, so nothing precedes it: give its length or its start")
	}

	if q.Top == 0 {
		q.Top = DefaultChanges
	}
	if q.Top < 1 || q.Top > MaxChanges {
		e := inputErrorf("top", ReasonRange, "%d is not between 1 and %d", q.Top, MaxChanges)
		e.Limit = fmt.Sprintf("1 to %d", MaxChanges)
		return q, e
	}

	return q, Query{Read: q.Read, MaxStaleness: q.MaxStaleness}.checkReadLevel()
}

// Matcher compiles Names. It accepts a name with "{*}", since each name is examined with all its label sets.
func (q ChangesQuery) Matcher() (NodeMatcher, error) {
	patterns := make([]string, len(q.Names))
	for i, name := range q.Names {
		patterns[i] = strings.TrimSuffix(name, "{*}")
		if strings.ContainsAny(patterns[i], `{}"=()`) {
			return NodeMatcher{}, inputErrorf(fmt.Sprintf("names[%d]", i), ReasonBadMetric,
				"%q is not a pattern of names, such as http_*: changes are found in whole names, so leave out the labels", name)
		}
	}
	return compileNodePatterns("names", patterns)
}

// Changes is the response to a ChangesQuery. Its counts are exact and its intervals certified. The choice, the
// order and the times of the changes are statistical evidence.
type Changes struct {
	// Span is the window that was searched, in steps of the length Step.
	Span Span
	Step time.Duration
	// Changes has at most one element for each name and unit. Lasting rises come first, then those that have
	// ended, then falls. Within each kind, the clearest is first.
	Changes []MetricChange
	// Names is the number of matching names with data in Span, and Examined the number of those that have values in
	// enough steps to be judged. Omitted is the number of changes beyond Top.
	Names, Examined, Omitted int

	// Warnings and MissingClusters are as in Answer.
	Warnings, MissingClusters []string
}

// Statistic is a figure of a metric whose change is examined.
type Statistic string

// These are the values of Statistic. The mean is examined only for histograms with wide buckets, where it shows
// changes that no quantile can.
const (
	StatisticMedian Statistic = "median"
	StatisticP90    Statistic = "p90"
	StatisticP99    Statistic = "p99"
	StatisticP999   Statistic = "p99.9"
	StatisticMean   Statistic = "mean"
)

// MetricChange describes the change of one metric name.
type MetricChange struct {
	Name string
	// Metric is the selector that was examined. Unit is the unit that the senders state, if any.
	Metric Metric
	Unit   string

	Change    Change    // Slower or Faster
	Statistic Statistic // the one with the clearest change
	// Factor estimates the ratio of Statistic in a typical step after the change to that before. It is not
	// certified. It is 0 unless the statistic is positive in every step that was read.
	Factor float64
	// After starts with the step of the change. Before ends at least a step earlier, so that it has none of the
	// changed values.
	Before, After Period
	// HasEnded is true if the values have returned to their earlier range at the end of After, or have stopped.
	HasEnded bool

	// Q is the quantile to explain, and Causes and Movers are those of its Explanation. Only the first three
	// changes have any.
	Q      float64
	Causes []Cause
	Movers []Mover
}

// Period describes the values of a metric in a span.
type Period struct {
	Span        Span
	Count       uint64
	Median, P99 sketch.Estimate
}

// Since returns the Unix time of the change.
func (c MetricChange) Since() int64 { return c.After.Span.From }

// ExplainQuery returns the query that explains the change.
func (c MetricChange) ExplainQuery() ExplainQuery {
	return ExplainQuery{
		Query:    Query{Metric: c.Metric, Span: c.After.Span, Quantiles: []float64{c.Q}},
		BaseSpan: c.Before.Span,
	}
}
