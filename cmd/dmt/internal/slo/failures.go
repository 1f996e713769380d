package slo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxPartQueries limits the queries that replace one with too many groups. A larger value admits rules
// with more conditions, and takes longer to give up.
const maxPartQueries = 32

// Failures is an answer in which failed requests lie in no range.
type Failures struct {
	// Answer has all requests in the Count of each result, but only those that did not fail in its Counts.
	Answer window.Answer
	// Failed has the number of failed requests in each result.
	Failed []uint64
	// MatchesDefault is set if the labels of the rule show that one of those has failed by the default rule too.
	MatchesDefault bool
	// AbsentLabels lists the labels of the rule that no value has. It omits failure.ErrorTypeLabel.
	AbsentLabels []string
	// Unjudged counts the requests of the groups, nodes and steps that the answer lacks, because they arrived after it.
	Unjudged uint64
}

// CountFailures recounts the results of an answer to q, and tells the failed requests from the others.
//
// The answer may be older than the recount, so none of its counts are used. It supplies the results' other fields,
// such as the number of nodes, which cannot be added up from parts.
func CountFailures(ctx context.Context, c Cluster, q window.Query, answer window.Answer, rule failure.Rule) (Failures, error) {
	// Only a query of all time may have more than window.MaxPoints steps, if most of them are empty.
	if !q.Span.IsAll() || q.Step == 0 {
		q.Span = answer.Span
		q.Period = ""
		q.Align = window.Outward
	}

	r := newRecount(answer)
	absent, err := r.readGrouped(ctx, c, q, rule)
	if isTooLarge(err) {
		absent, err = r.readInParts(ctx, c, q, rule, err)
	}
	if err != nil {
		return Failures{}, fmt.Errorf("count the failed requests: %w", err)
	}

	f := Failures{Answer: answer, Unjudged: r.unjudged, MatchesDefault: r.matchesDefault}
	f.AbsentLabels = slices.DeleteFunc(absent, func(label string) bool { return label == failure.ErrorTypeLabel })
	f.Answer.Results = nil
	for i, result := range r.results {
		if result.Count > 0 { // its values may have been deleted since the answer
			f.Answer.Results = append(f.Answer.Results, result)
			f.Failed = append(f.Failed, r.failed[i])
		}
	}
	return f, nil
}

func isTooLarge(err error) bool {
	refused, ok := errors.AsType[*client.RefusedError](err)
	return ok && (refused.Reason == window.ReasonTooMany || refused.Reason == api.ReasonTooLarge)
}

// recount adds up parts of the results of an answer. The bounds of the sums are certain, because each value is
// in one part.
type recount struct {
	results []window.Result
	spans   []window.Span // of results
	failed  []uint64
	series  map[string]resultRange

	unjudged       uint64 // the requests of the parts without a result
	matchesDefault bool
}

// resultRange is the half-open range of the results of one group and node.
type resultRange struct{ first, end int }

func newRecount(answer window.Answer) *recount {
	r := &recount{failed: make([]uint64, len(answer.Results)), series: make(map[string]resultRange)}
	for i, result := range answer.Results {
		result.Count = 0
		result.Counts = slices.Clone(result.Counts)
		for j := range result.Counts {
			result.Counts[j].Ranks = sketch.Ranks{}
		}
		r.results = append(r.results, result)
		r.spans = append(r.spans, result.Span)

		key := SeriesKey(result.Labels, result.Node)
		steps, ok := r.series[key]
		if !ok {
			steps.first = i
		}
		steps.end = i + 1
		r.series[key] = steps
	}
	return r
}

// add adds a part to the result with its labels, node and time.
func (r *recount) add(labels []window.Label, part window.Result, hasFailed bool) {
	steps := r.series[SeriesKey(labels, part.Node)]
	i := steps.first + spanset.Find(r.spans[steps.first:steps.end], part.Span.From, 0)
	if i == steps.end || !r.spans[i].Overlaps(part.Span) {
		r.unjudged += part.Count
		return
	}

	result := &r.results[i]
	result.Count += part.Count
	if hasFailed {
		r.failed[i] += part.Count
		return
	}
	for j, count := range part.Counts {
		sum := &result.Counts[j]
		sum.Value += count.Value
		sum.Lower += count.Lower
		sum.Upper += count.Upper
	}
}

// readGrouped reads all parts from one snapshot, by grouping by the rule's labels too. It returns those of them
// that no value has.
func (r *recount) readGrouped(ctx context.Context, c Cluster, q window.Query, rule failure.Rule) (absent []string, _ error) {
	given := q.GroupBy
	for _, label := range rule.Labels() {
		if !slices.Contains(q.GroupBy, label) {
			q.GroupBy = append(slices.Clip(q.GroupBy), label)
		}
	}
	parts, err := query(ctx, c, q)
	if err != nil {
		return nil, err
	}

	absent = rule.Labels()
	for _, part := range parts.Results {
		group := slices.DeleteFunc(slices.Clone(part.Labels), func(l window.Label) bool { return !slices.Contains(given, l.Name) })
		hasFailed := rule.MatchGroup(part.Labels)
		r.add(group, part, hasFailed)
		r.matchesDefault = r.matchesDefault || hasFailed && failure.Rule{}.MatchGroup(part.Labels)

		for _, l := range part.Labels {
			absent = slices.DeleteFunc(absent, func(label string) bool { return label == l.Name && l.Value != "" })
		}
	}
	return absent, nil
}

// readInParts replaces readGrouped if that has too many groups. It reads disjoint selectors, each of which has at
// most the groups of q. It returns tooLarge if the selector or the rule do not allow that.
func (r *recount) readInParts(
	ctx context.Context, c Cluster, q window.Query, rule failure.Rule, tooLarge error,
) (absent []string, _ error) {
	selector := q.Metric
	parts, ok := rule.Partition(maxPartQueries)
	if !ok {
		return nil, tooLarge
	}

	for _, p := range parts {
		if q.Metric, ok = narrow(selector, p.Conditions...); !ok {
			return nil, tooLarge
		}
		answer, err := query(ctx, c, q)
		if err != nil {
			return nil, err
		}
		for _, part := range answer.Results {
			r.add(part.Labels, part, p.HasFailed)
		}
	}

	q.Metric = selector
	for _, label := range rule.Labels() {
		found, err := hasValues(ctx, c, q, window.NewCondition(label, window.OpNotEqual, ""))
		if err != nil {
			return nil, err
		}
		if !found {
			absent = append(absent, label)
		}
	}
	return absent, nil
}

// hasValues reports whether any value of q meets some conditions. q must have an open selector.
func hasValues(ctx context.Context, c Cluster, q window.Query, conditions ...window.Condition) (bool, error) {
	narrowed, ok := narrow(q.Metric, conditions...)
	if !ok {
		return false, fmt.Errorf("the selector has no room for the condition %s", failure.Join(conditions).Alternatives()[0])
	}

	q = over(q, q.Span)
	q.Metric = narrowed
	q.GroupBy = nil
	q.ByNode = false
	answer, err := queryPresence(ctx, c, q)
	return len(answer.Results) > 0, err
}

// CheckedLabels returns the labels that FindFailedConditions and FindOverflow look for. A caller that does not know the
// stored label names can pass these, at the cost of a query for each.
func CheckedLabels() []string {
	return slices.Concat(failure.Rule{}.Labels(), translate.OverflowLabels)
}

// FindFailedConditions returns the conditions of the default rule that any value in an answer to q meets. stored has the
// label names of the metric's name.
func FindFailedConditions(ctx context.Context, c Cluster, q window.Query, answer window.Answer, stored []string) (met []string, _ error) {
	alternatives := failure.Rule{}.Split(stored)
	if len(alternatives) == 0 {
		return nil, nil
	}
	q = over(q, answer.Span)

	// An open selector takes the rule's conditions, and then reads only the failed requests. Grouping by
	// several labels would read every label set, even where the answer came from one total.
	hasFailures := func(conditions []window.Condition) (bool, error) {
		return hasValues(ctx, c, q, conditions...)
	}

	if _, isOpen := narrow(q.Metric); !isOpen {
		q.GroupBy = failure.Join(alternatives...).Labels()
		q.ByNode = false
		groups, err := queryPresence(ctx, c, q)
		if err != nil {
			return nil, err
		}
		hasFailures = func(conditions []window.Condition) (bool, error) {
			return slices.ContainsFunc(groups.Results, func(r window.Result) bool { return failure.Join(conditions).MatchGroup(r.Labels) }), nil
		}
	}

	for _, conditions := range alternatives {
		found, err := hasFailures(conditions)
		if err != nil {
			return nil, err
		}
		if found {
			met = append(met, failure.Join(conditions).Alternatives()...)
		}
	}
	return met, nil
}
