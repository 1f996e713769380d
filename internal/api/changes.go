package api

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/query/failure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// ChangesQueryFromProto converts a request for changes to a query, and validates it. Errors are *window.InputErrors.
func ChangesQueryFromProto(r *dmtv1.ChangesRequest, now time.Time) (q window.ChangesQuery, err error) {
	q.Names = r.GetNames()
	q.Exclude = r.GetExclude()
	q.GroupBy = r.GetGroupBy()
	q.Failed = r.GetFailed()
	q.Top = int(r.GetTop())
	if r.Top != nil && q.Top == 0 { // Check would replace it with the default
		return q, &window.InputError{
			Field:   "top",
			Reason:  window.ReasonRange,
			Limit:   fmt.Sprintf("1 to %d", window.MaxChanges),
			Message: fmt.Sprintf("0 is not between 1 and %d", window.MaxChanges),
		}
	}

	zone, err := LoadZone(r.GetTz())
	if err != nil {
		return q, err
	}
	if q.Span, err = ParseSpan(r.GetLast(), r.GetFrom(), r.GetTo(), now, zone); err != nil {
		return q, err
	}
	if r.GetPeriod() != "" {
		if q.Span, err = resolvePeriod(window.CalendarPeriod(r.GetPeriod()), q.Span, now, zone); err != nil {
			return q, err
		}
	}
	if r.GetLast() == "" && r.GetFrom() == "" && r.GetTo() != "" {
		q.Span.From = q.Span.To - int64(window.DefaultChangesWindow/time.Second)
	}

	if q.Read, q.MaxStaleness, err = ReadFromProto(r.GetRead(), r.GetMaxStaleness()); err != nil {
		return q, err
	}

	if _, err := failure.Parse(q.Failed); err != nil {
		return q, err
	}
	_, err = q.Check(now)
	return q, err
}

// ChangesQueryToProto converts a query that passes Check to its request.
func ChangesQueryToProto(q window.ChangesQuery) *dmtv1.ChangesRequest {
	shared := QueryToProto(window.Query{Span: q.Span, Read: q.Read, MaxStaleness: q.MaxStaleness})
	r := &dmtv1.ChangesRequest{
		Names:        q.Names,
		Exclude:      q.Exclude,
		GroupBy:      q.GroupBy,
		Failed:       q.Failed,
		Last:         shared.GetLast(),
		From:         shared.GetFrom(),
		To:           shared.GetTo(),
		Read:         shared.GetRead(),
		MaxStaleness: shared.GetMaxStaleness(),
	}
	if q.Top != 0 {
		r.Top = new(int32(q.Top))
	}
	return r
}

// ChangesToProto converts changes to their response.
func ChangesToProto(c window.Changes) *dmtv1.ChangesResponse {
	r := &dmtv1.ChangesResponse{
		Changes:         lists.Map(c.Changes, metricChangeToProto),
		StepS:           int64(c.Step / time.Second),
		Names:           uint32(c.Names),
		Examined:        uint32(c.Examined),
		Omitted:         uint32(c.Omitted),
		GroupBy:         StringsToProto(c.GroupBy),
		Disruptions:     lists.Map(c.Disruptions, disruptionToProto),
		Failed:          StringsToProto(c.Failed),
		Warnings:        StringsToProto(c.Warnings),
		MissingClusters: StringsToProto(c.MissingClusters),
	}
	r.From, r.To = SpanToProto(c.Span)
	if c.Idle > 0 {
		r.Idle = new(uint32(c.Idle))
	}
	if c.UnjudgedGroups > 0 {
		r.UnjudgedGroups = new(uint32(c.UnjudgedGroups))
	}
	if c.OmittedDisruptions > 0 {
		r.OmittedDisruptions = new(uint32(c.OmittedDisruptions))
	}
	return r
}

func metricChangeToProto(c window.MetricChange) *dmtv1.MetricChange {
	m := &dmtv1.MetricChange{
		Name:      c.Name,
		Since:     TimeToProto(c.Since()),
		Ended:     c.HasEnded,
		Change:    string(c.Change),
		Statistic: string(c.Statistic),
		Metric:    string(c.Metric),
		Unit:      textOrNil(c.Unit),
		Before:    periodToProto(c.Before),
		After:     periodToProto(c.After),
		Q:         c.Q,
		Explain:   shell.Join(ExplainCommand(c)...),
	}
	if c.Factor != 0 {
		m.Factor = &c.Factor
	}
	for _, cause := range c.Causes {
		m.Causes = append(m.Causes, causeToProto(c.Q, cause))
	}
	for _, mover := range c.Movers {
		m.Movers = append(m.Movers, moverToProto(c.Q, mover))
	}
	return m
}

// ExplainCommand returns the words of the command that explains a change.
func ExplainCommand(c window.MetricChange) []string {
	return []string{
		"dmt", "explain", match.Plain(c.Metric),
		"-q", strconv.FormatFloat(c.Q, 'g', -1, 64),
		"--from", window.FormatTime(c.After.Span.From),
		"--to", window.FormatTime(c.After.Span.To),
		"--base-from", window.FormatTime(c.Before.Span.From),
		"--base-to", window.FormatTime(c.Before.Span.To),
	}
}

func periodToProto(p window.Period) *dmtv1.Period {
	m := &dmtv1.Period{
		Count:  p.Count,
		Median: estimateToProto(window.QuantileEstimate{Q: 0.5, Estimate: p.Median}),
		P99:    estimateToProto(window.QuantileEstimate{Q: 0.99, Estimate: p.P99}),
	}
	m.From, m.To = SpanToProto(p.Span)
	return m
}

// ChangesFromProto is the inverse of ChangesToProto. Errors are *window.InputErrors.
func ChangesFromProto(r *dmtv1.ChangesResponse) (window.Changes, error) {
	span, spanErr := SpanFromProto(r.GetFrom(), r.GetTo())
	list, listErr := listFromProto("changes", r.GetChanges(), metricChangeFromProto)
	disruptions, disruptionsErr := listFromProto("disruptions", r.GetDisruptions(), func(m *dmtv1.Disruption) (window.Disruption, error) {
		return disruptionFromProto(m, len(list))
	})

	return window.Changes{
		Span:            span,
		Step:            time.Duration(r.GetStepS()) * time.Second,
		Changes:         list,
		Names:           int(r.GetNames()),
		Examined:        int(r.GetExamined()),
		Omitted:         int(r.GetOmitted()),
		Idle:            int(r.GetIdle()),
		GroupBy:         StringsFromProto(r.GetGroupBy()),
		UnjudgedGroups:  int(r.GetUnjudgedGroups()),
		Warnings:        StringsFromProto(r.GetWarnings()),
		MissingClusters: StringsFromProto(r.GetMissingClusters()),

		Disruptions:        disruptions,
		OmittedDisruptions: int(r.GetOmittedDisruptions()),
		Failed:             StringsFromProto(r.GetFailed()),
	}, cmp.Or(spanErr, listErr, disruptionsErr)
}

func metricChangeFromProto(m *dmtv1.MetricChange) (window.MetricChange, error) {
	before, beforeErr := periodFromProto("before.", m.GetBefore())
	after, afterErr := periodFromProto("after.", m.GetAfter())
	causes, causesErr := listFromProto("causes", m.GetCauses(), causeFromProto)
	movers, moversErr := listFromProto("movers", m.GetMovers(), moverFromProto)

	return window.MetricChange{
		Name:      m.GetName(),
		Metric:    window.Metric(m.GetMetric()),
		Unit:      m.GetUnit(),
		Change:    window.Change(m.GetChange()),
		Statistic: window.Statistic(m.GetStatistic()),
		Factor:    m.GetFactor(),
		Before:    before,
		After:     after,
		HasEnded:  m.GetEnded(),
		Q:         m.GetQ(),
		Causes:    causes,
		Movers:    movers,
	}, cmp.Or(beforeErr, afterErr, causesErr, moversErr)
}

func periodFromProto(prefix string, m *dmtv1.Period) (window.Period, error) {
	span, spanErr := SpanFromProto(m.GetFrom(), m.GetTo())
	median, medianErr := optionalEstimateFromProto("median.", m.GetMedian())
	p99, p99Err := optionalEstimateFromProto("p99.", m.GetP99())

	p := window.Period{Span: span, Count: m.GetCount(), Median: median, P99: p99}
	return p, prefixField(prefix, cmp.Or(spanErr, medianErr, p99Err))
}

func disruptionToProto(d window.Disruption) *dmtv1.Disruption {
	requestsToProto := func(r window.Requests) *dmtv1.Requests {
		m := &dmtv1.Requests{Count: r.Count}
		m.From, m.To = SpanToProto(r.Span)
		if d.Kind == window.DisruptionFailing {
			m.Failed = &r.Failed
		}
		return m
	}

	return &dmtv1.Disruption{
		Name:         d.Name,
		Kind:         string(d.Kind),
		Since:        TimeToProto(d.Since()),
		Ended:        d.HasEnded,
		Metric:       string(d.Metric),
		Others:       lists.Map(d.Others, func(m window.Metric) string { return string(m) }),
		Before:       requestsToProto(d.Before),
		After:        requestsToProto(d.After),
		FailedLabels: labelsToMap(d.FailedLabels),
		Effects:      lists.Map(d.Effects, func(i int) uint32 { return uint32(i) }),
		Show:         shell.Join(DisruptionCommand(d)...),
	}
}

// DisruptionCommand returns the words of the command that shows the counts of a disruption: by the labels of its
// failures, or else in steps.
func DisruptionCommand(d window.Disruption) []string {
	words := []string{"dmt", "query", match.Plain(d.Metric)}
	span := d.After.Span

	if len(d.FailedLabels) > 0 {
		names := lists.Map(d.FailedLabels, func(l window.Label) string { return l.Name })
		words = append(words, "--group-by", strings.Join(names, ","))
	} else {
		span.From = d.Before.Span.From
		step := window.Width(d.Since() - d.Before.Span.To)
		words = append(words, "--step", window.FormatDuration(step.Duration()))
	}
	return append(words, "--from", window.FormatTime(span.From), "--to", window.FormatTime(span.To))
}

// disruptionFromProto converts a disruption of a response that has a number of changes.
func disruptionFromProto(m *dmtv1.Disruption, changes int) (window.Disruption, error) {
	before, beforeErr := requestsFromProto("before.", m.GetBefore())
	after, afterErr := requestsFromProto("after.", m.GetAfter())

	d := window.Disruption{
		Kind:         window.DisruptionKind(m.GetKind()),
		Name:         m.GetName(),
		Metric:       window.Metric(m.GetMetric()),
		Before:       before,
		After:        after,
		HasEnded:     m.GetEnded(),
		FailedLabels: labelsFromMap(m.GetFailedLabels()),
	}
	for _, other := range m.GetOthers() {
		d.Others = append(d.Others, window.Metric(other))
	}
	for _, index := range m.GetEffects() {
		if uint64(index) >= uint64(changes) {
			return d, &window.InputError{Field: "effects", Reason: window.ReasonRange, Message: fmt.Sprintf("%d is not the index of a change", index)}
		}
		d.Effects = append(d.Effects, int(index))
	}
	return d, cmp.Or(beforeErr, afterErr)
}

func requestsFromProto(prefix string, m *dmtv1.Requests) (window.Requests, error) {
	span, err := SpanFromProto(m.GetFrom(), m.GetTo())
	return window.Requests{Span: span, Count: m.GetCount(), Failed: m.GetFailed()}, prefixField(prefix, err)
}
