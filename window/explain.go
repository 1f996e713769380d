package window

import (
	"errors"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// ExplainQuery asks which labels account for the change of a quantile between a base and a window.
// Without any Base field, the base is the preceding window of the same length.
type ExplainQuery struct {
	// Query selects the metrics, the window, the nodes, their weighting and the consistency level. It
	// has at most one quantile. A cluster ignores Zone. Check replaces Period by its span in Zone, and makes the
	// period before it the default base. It rejects groups, steps, Hours, Except, Quarantined, Align, Method, counts, statistics and
	// histograms.
	Query
	// BaseOffset moves the window into the past to give the base. BaseSpan gives the base a window of
	// its own instead.
	BaseOffset time.Duration
	BaseSpan   Span
	// BaseMetric and BaseNodes replace Metric and Nodes in the base.
	BaseMetric Metric
	BaseNodes  []string
}

// Check validates the query and fills in its defaults; see Query.Check. The fields of its errors also
// include those of the base, with the prefix "base_".
func (q ExplainQuery) Check(now time.Time, base Width) (_ ExplainQuery, err error) {
	switch {
	case q.ByNode || q.ByWeekPart() || q.HasSteps() || len(q.GroupBy)+len(q.Counts)+len(q.Stats)+len(q.Edges)+q.Bins > 0:
		return q, inputErrorf("by", ReasonConflict, "an explanation compares one quantile of two windows, without groups, steps or statistics")
	case q.OmitsTime():
		return q, q.rejectOmittedTime("an explanation")
	case q.Quarantined:
		return q, inputErrorf("quarantined", ReasonConflict, "does not apply to an explanation: query such values, or release them")
	case q.Method != Linear:
		return q, inputErrorf("method", ReasonConflict, "does not apply to an explanation, whose quantiles are interpolated linearly")
	case q.Align != Outward:
		return q, inputErrorf("align", ReasonConflict, "does not apply to an explanation, which widens its windows to whole buckets")
	case len(q.Quantiles) > 1:
		return q, limitExceededError("quantiles", ReasonTooMany, len(q.Quantiles), 1, "quantiles")
	case slices.Contains(q.Quantiles, 0) || slices.Contains(q.Quantiles, 1):
		return q, inputErrorf("quantile", ReasonRange, "the minimum and the maximum rest on one value each: use a quantile such as p99.9")
	case q.BaseOffset < 0 || q.BaseOffset%time.Second != 0:
		return q, inputErrorf("base_offset", ReasonRange, "%s is not a positive number of whole seconds", FormatDuration(q.BaseOffset))
	case q.BaseOffset != 0 && q.BaseSpan != Span{}:
		return q, inputErrorf("base_offset", ReasonConflict, "cannot be combined with a start or an end of the base")
	}
	if q.BaseMetric == q.Metric {
		q.BaseMetric = ""
	}
	if q.Query, err = q.Query.Check(now, base); err != nil {
		return q, err
	}
	if q.Period != "" && q.comparesPreceding() {
		previous, err := q.Period.Previous(now, q.Zone)
		if err != nil {
			return q, err
		}
		q.BaseSpan, _ = previous.Span(now, q.Zone) // Previous has checked it
	}
	q.Period = "" // Span has it now
	if (q.BaseOffset != 0 || q.comparesPreceding()) && q.Span.From == MinTime {
		return q, inputErrorf("last", ReasonEmpty, "the window has no start, so nothing precedes it: give its length or its start")
	}
	_, err = q.Base(q.Span).Check(now, base)
	if in, ok := errors.AsType[*InputError](err); ok {
		err = InField(err, "base_"+in.Field)
	}
	return q, err
}

func (q ExplainQuery) comparesPreceding() bool {
	return q.BaseOffset == 0 && q.BaseSpan == Span{} && q.BaseMetric == "" && len(q.BaseNodes) == 0
}

// Base returns the query of the base. covered is the window of q, widened to whole buckets. q must
// have passed Check.
func (q ExplainQuery) Base(covered Span) Query {
	base, offset := q.Query, int64(q.BaseOffset/time.Second)
	switch {
	case q.comparesPreceding():
		base.Span = Span{From: covered.From - covered.Seconds(), To: covered.From}
	case q.BaseSpan != Span{}:
		base.Span = q.BaseSpan
	default:
		base.Span = Span{From: q.Span.From - offset, To: q.Span.To - offset}
	}
	if q.BaseMetric != "" {
		base.Metric = q.BaseMetric
	}
	if len(q.BaseNodes) > 0 {
		base.Nodes = q.BaseNodes
	}
	return base
}

// Verdict states whether a quantile has changed, and whether the change has causes.
type Verdict string

// These are the values of Verdict.
const (
	Localised  Verdict = "localised"  // some selectors account for the change
	Everywhere Verdict = "everywhere" // the quantile has changed, and no selector stands out
	Unchanged  Verdict = "unchanged"  // the quantile has moved too little to matter
	Undecided  Verdict = "undecided"  // see Doubt
)

// Doubt is the reason for the verdict Undecided.
type Doubt string

// These are the values of Doubt.
const (
	FewValues   Doubt = "few_values"   // chance could have moved the quantile this far, even if the windows have many values
	WideBuckets Doubt = "wide_buckets" // the buckets of histograms could hide a change
	NoisySeries Doubt = "noisy_series" // other series have moved as far in the opposite direction
)

// Change is the kind of change in the series of a Cause.
type Change string

// These are the values of Change.
const (
	Slower  Change = "slower"  // their values have risen, or exceed those of the series that they replace
	Faster  Change = "faster"  // the opposite
	Busier  Change = "busier"  // their share of all values has risen
	Quieter Change = "quieter" // the opposite
)

// Explanation is the response to an ExplainQuery. Its counts are exact and its intervals certified. The
// verdict and the choice and order of the causes are statistical evidence.
type Explanation struct {
	Verdict Verdict
	Doubt   Doubt // empty unless the verdict is Undecided
	// Causes are ordered by the strength of the evidence. Each was found among the series that the earlier
	// ones leave. There are none unless the verdict is Localised.
	Causes []Cause
	// Movers are the labels and nodes whose own values have moved most, whatever the verdict and the quantile.
	// The strongest is first. There are none if all series have moved alike.
	Movers []Mover
	// OtherQuantiles are those of the median, p90, p99 and p99.9 that have moved clearly further than Q, the
	// furthest first.
	OtherQuantiles []QuantileChange
	// Replacement is the label whose value a roll-out has replaced, whatever the verdict. It is nil if there is none, and
	// if the base has its own metric or nodes.
	Replacement *Replacement

	Q             float64
	Base, Current ComparedWindow
	// All describes all series, and Remainder those that no cause selects. RemainderVerdict is the
	// verdict on the latter. It is Localised if they have further causes.
	All, Remainder   Comparison
	RemainderVerdict Verdict

	// Series is the number of series with values in either window, and Candidates the number of
	// selectors that were examined. Narrowed is true if a limit kept others from being examined.
	Series, Candidates int
	Narrowed           bool

	// Warnings and MissingClusters are as in Answer, for both windows together.
	Warnings, MissingClusters []string
	// Unit is the unit that the senders state. It is empty if they state none, or several.
	Unit string
	// AllUnits is as in Answer, for both windows together.
	AllUnits []string
}

// ComparedWindow describes one of the two windows of an Explanation. Its fields are as in Answer.
type ComparedWindow struct {
	Metric      Metric
	Asked, Span Span
	Unmatched   []NodeMatch
	// ExpiredBefore is as in Answer.
	ExpiredBefore int64
}

// Cause is a selector that accounts for a change.
type Cause struct {
	// Labels and Node are the conditions, at most three together. An empty value requires that the label
	// is absent. Node is empty if it is no condition. A MetricChange adds the labels of its group.
	Labels []Label
	Node   string
	// Aliases are other labels that each select the same series as all the conditions together.
	Aliases []Label
	// BaseMetric and Metric are the selectors of the query, narrowed by Labels.
	BaseMetric, Metric Metric

	Change Change
	// Selected describes the series that meet the conditions, and Others all other series.
	Selected, Others Comparison
}

// Mover is a label or a node whose values have moved further than those of the other series.
type Mover struct {
	// Either Labels has one condition, or Node is set; a MetricChange adds the labels of its group. These fields
	// are as in Cause.
	Labels             []Label
	Node               string
	Aliases            []Label
	BaseMetric, Metric Metric

	Change Change // Slower or Faster
	// Factor estimates the ratio of a typical value to one in the base: the geometric mean of the ratios of
	// the series. It is not certified. It is 0 if the metric has negative values, for which a ratio means nothing.
	Factor float64
	// IsNew is true if the series have few or no values in the base. Change and Factor then compare them with the series
	// that they replace.
	IsNew bool
	// Selected describes the series that meet the condition.
	Selected Comparison
}

// Replacement is a label whose traffic has passed from one value to another, wholly or in part.
type Replacement struct {
	// An empty value means that the label is absent.
	Label, OldValue, NewValue string
	// OldMetric and NewMetric are the selector of the query, narrowed to each value.
	OldMetric, NewMetric Metric
	// Old and New describe the series with each value.
	Old, New Comparison
}

// QuantileChange describes a quantile of all series in both windows.
type QuantileChange struct {
	Q   float64
	All Comparison
}

// Comparison describes some series in both windows.
type Comparison struct{ Base, Current Portion }

// Portion describes the values of some series in one window.
type Portion struct {
	Count    uint64
	Share    float64         // Count as a fraction of all values in the window
	Quantile sketch.Estimate // Empty if Count is 0
}
