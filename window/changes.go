package window

import (
	"cmp"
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
	// Names are patterns of metric names, such as "http_*", in the syntax of CompileNodes. Nil selects all. Each may
	// end with the conditions of a Selector, as in `http_*{env="prod"}`.
	Names []string
	// Exclude has patterns of names to leave out.
	Exclude []string
	// GroupBy has the labels that divide each name into groups, which are examined as well as the whole name. Nil
	// divides it into services, by the labels job and service_name.
	GroupBy []string
	// Failed selects the failed requests. Each element has conditions on labels, such as `code=~"5..",method!="HEAD"`,
	// and a request has failed if it meets all those of any element. Nil selects the requests with an error_type, or
	// with a server error of HTTP, gRPC or a span in one of the labels that docs/changes.md lists.
	Failed []string
	// Span is the window in which a change must have begun. The zero Span means DefaultChangesWindow.
	Span Span
	// Top limits the number of changes, and that of disruptions, up to MaxChanges. Zero means DefaultChanges.
	Top int
	// Read and MaxStaleness are as in Query.
	Read         Read
	MaxStaleness time.Duration
}

// Check validates the query. It returns a copy with the span resolved at now, and defaults filled in. An error is
// an *InputError whose field is names, exclude, group_by, from, to, last, top, read or max_staleness. The search itself
// validates Failed.
func (q ChangesQuery) Check(now time.Time) (_ ChangesQuery, err error) {
	if _, err := q.Matcher(); err != nil {
		return q, err
	}
	if err := (Query{GroupBy: q.GroupBy}).checkGroupBy(); err != nil {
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

// Matcher compiles the patterns in Names and Exclude. It validates the conditions on labels, but ignores them.
func (q ChangesQuery) Matcher() (NodeMatcher, error) {
	patterns := make([]string, len(q.Names))
	for i, text := range q.Names {
		field := fmt.Sprintf("names[%d]", i)
		pattern, conditions, hasConditions := strings.Cut(text, "{")
		if strings.ContainsAny(pattern, selectorSymbols) {
			return NodeMatcher{}, inputErrorf(field, ReasonBadMetric,
				`%q is neither a pattern of names, such as http_*, nor a selector, such as latency{job="cart"}`, text)
		}

		patterns[i] = pattern
		if hasConditions {
			sel, err := ParseSelector("name{" + conditions)
			if err != nil {
				return NodeMatcher{}, InField(err, field)
			}
			if sel.metric != "" {
				return NodeMatcher{}, inputErrorf(field, ReasonBadMetric, `a search covers all label sets that meet its conditions: omit "only"`)
			}
			patterns[i] = cmp.Or(pattern, "*")
		}
	}

	m, err := compileNodePatterns("names", patterns)
	if err != nil || len(q.Exclude) == 0 {
		return m, err
	}

	patterns = make([]string, len(q.Exclude))
	for i, text := range q.Exclude {
		patterns[i] = strings.TrimSuffix(text, "{*}")
		if strings.ContainsAny(patterns[i], selectorSymbols+",") {
			return NodeMatcher{}, inputErrorf(fmt.Sprintf("exclude[%d]", i), ReasonBadMetric,
				`%q is not one pattern of names, such as go_*: give each on its own; to leave out a label's value, select *{job!="cart"}`, text)
		}
	}
	excluded, err := compileNodePatterns("exclude", patterns)
	m.excluded = &excluded
	return m, err
}

// selectorSymbols occur in selectors and in PromQL, but in no name.
const selectorSymbols = `{}"=()`

// Changes is the response to a ChangesQuery. Its counts are exact and its intervals certified. The choice, the
// order and the times of the changes are statistical evidence.
type Changes struct {
	// Span is the window that was searched, in steps of the length Step.
	Span Span
	Step time.Duration
	// Changes has an element for each incident of a name or of one of its groups. Lasting rises and collapses come
	// first, unless they are below a millisecond or have a unit other than time. Clear changes, and those that add
	// much time, rank high.
	Changes []MetricChange
	// Names is the number of matching names with data in Span, and Examined the number of those that have values in
	// enough steps to be judged. Omitted is the number of changes beyond Top.
	Names, Examined, Omitted int
	// Idle is the number of Names that have no values in Span, such as histograms that are scraped but not used.
	Idle int
	// GroupBy has the labels that divided the names. UnjudgedGroups is the number of groups that have values in too
	// few steps or were skipped for lack of time, although their name is among the Examined.
	GroupBy        []string
	UnjudgedGroups int

	// Disruptions has the services that have stopped or are failing, and first those that still are. They matter more
	// than the Changes. OmittedDisruptions is the number of those beyond Top.
	Disruptions        []Disruption
	OmittedDisruptions int
	// Failed has the conditions that selected the failed requests, as in ChangesQuery. It is empty if the member is too
	// old to search for disruptions.
	Failed []string

	// Warnings and MissingClusters are as in Answer.
	Warnings, MissingClusters []string
}

// Statistic is a figure of a metric whose change is examined.
type Statistic string

// These are the values of Statistic. The mean is reported only for histograms with wide buckets, where it shows
// changes that no quantile can.
const (
	StatisticMedian Statistic = "median"
	StatisticP90    Statistic = "p90"
	StatisticP99    Statistic = "p99"
	StatisticP999   Statistic = "p99.9"
	StatisticMean   Statistic = "mean"
)

// MetricChange describes a change of one metric name, or of one of its groups.
type MetricChange struct {
	Name string
	// Metric is the selector that was examined, such as `latency{job="cart",*}`. Unit is the unit that the senders
	// state, if any.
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

	// Q is the quantile to explain, and Causes and Movers are those of its Explanation. Only the first 50
	// changes have any. If Metric selects a group, such as a service, each also has the labels of that group.
	// Without another mover, the whole group is the mover, with the Factor above. Without either, it is the cause too.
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

// DisruptionKind classifies a Disruption.
type DisruptionKind string

// These are the values of DisruptionKind. Later releases may add more.
const (
	DisruptionStopped DisruptionKind = "stopped" // steady traffic has ended, or fallen to a small part
	DisruptionFailing DisruptionKind = "failing" // the share of failed requests has risen
	DisruptionSilent  DisruptionKind = "silent"  // all services of a name have stopped at once
)

// Disruption describes a service, or another group of a metric name, that has stopped or is failing.
type Disruption struct {
	Kind DisruptionKind
	Name string
	// Metric selects the values that Before and After count, such as `latency{job="cart",*}`. Others has the selectors
	// of further names that show the same disruption.
	Metric Metric
	Others []Metric

	// After starts with the disruption. Before ends a step earlier.
	Before, After Requests
	// HasEnded is true if the disruption was over at the end of After.
	HasEnded bool
	// FailedLabels are the labels that most often marked a request of After as failed, such as code="503". They are
	// set only for DisruptionFailing.
	FailedLabels []Label

	// Effects has the indexes of those Changes.Changes that only follow from the missing or failed requests.
	Effects []int
}

// Requests counts the values of a metric in a span.
type Requests struct {
	Span  Span
	Count uint64
	// Failed is the part of Count that has failed. It is set only for DisruptionFailing.
	Failed uint64
}

// Since returns the Unix time at which the disruption began.
func (d Disruption) Since() int64 { return d.After.Span.From }
