package api

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

// AnswerToProto converts a query result to its message. Times at the very end of the year 9999 lose
// their last second, which a Timestamp cannot hold.
func AnswerToProto(a window.Answer) *dmtv1.QueryResponse {
	r := &dmtv1.QueryResponse{
		Metric:        string(a.Metric),
		Read:          a.Read.String(),
		AppliedIndex:  a.AppliedIndex,
		BucketsMerged: int32(min(a.BucketsMerged, math.MaxInt32)),
		Results:       ResultsToProto(a.Results),
		Warnings:      StringsToProto(a.Warnings),
		Unmatched:     NodeMatchesToProto(a.Unmatched),

		MissingClusters: StringsToProto(a.MissingClusters),
		ExpiredBefore:   TimeOrNil(a.ExpiredBefore),
		Calendar:        calendarToProto(a.Calendar),
	}
	if a.Method != window.Linear {
		r.Method = new(a.Method.String())
	}
	if a.Quarantines > 0 {
		r.Quarantines = new(int32(min(a.Quarantines, math.MaxInt32)))
	}
	r.From, r.To = SpanToProto(a.Span)
	r.AskedFrom, r.AskedTo = SpanToProto(a.Asked)
	r.Completeness = completenessToProto(a.Completeness)
	voteToResponse(a, r)
	zoneToResponse(a, r)
	return r
}

// TimeOrNil returns nil for the time 0, so that the field is absent in JSON.
func TimeOrNil(unix int64) *timestamppb.Timestamp {
	if unix == 0 {
		return nil
	}
	return TimeToProto(unix)
}

// TimeOrZero converts t, and returns the zero time for nil.
func TimeOrZero(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

// StringsToProto converts a list of texts. It returns nil for an empty list, so that JSON omits the
// field. A repeated field would appear as [] instead.
func StringsToProto(texts []string) *structpb.ListValue {
	if len(texts) == 0 {
		return nil
	}
	list := new(structpb.ListValue)
	for _, text := range texts {
		list.Values = append(list.Values, structpb.NewStringValue(text))
	}
	return list
}

// StringsFromProto is the inverse of StringsToProto.
func StringsFromProto(list *structpb.ListValue) (texts []string) {
	for _, v := range list.GetValues() {
		texts = append(texts, v.GetStringValue())
	}
	return texts
}

// listFromProto converts a repeated field. An error names the field and the index of the element.
func listFromProto[M, T any](field string, messages []M, convert func(M) (T, error)) ([]T, error) {
	var list []T
	for i, m := range messages {
		v, err := convert(m)
		if err != nil {
			return nil, prefixField(fmt.Sprintf("%s[%d].", field, i), err)
		}
		list = append(list, v)
	}
	return list, nil
}

// ResultsToProto converts the results of a query.
func ResultsToProto(results []window.Result) []*dmtv1.Result {
	return lists.Map(results, resultToProto)
}

func resultToProto(r window.Result) *dmtv1.Result {
	m := &dmtv1.Result{
		Node:      r.Node,
		Count:     r.Count,
		Units:     StringsToProto(r.Units),
		Min:       numberToProto(r.Min),
		Max:       numberToProto(r.Max),
		Nodes:     int32(min(r.Nodes, math.MaxInt32)),
		Estimates: lists.Map(r.Estimates, estimateToProto),
		Labels:    labelsToProto(r.Labels),
		Shape:     distributionResultToProto(r),
		Votes:     votesToProto(r.Votes),

		Extremes:    extremesToProto(r.Extremes),
		Resolutions: resolutionsToProto(r.Resolutions),

		NodesUpperBound: trueOrNil(r.NodesUpperBound),
	}
	if r.CoveredSeconds != 0 {
		m.CoveredS = new(r.CoveredSeconds)
	}
	m.From, m.To = SpanToProto(r.Span)
	weekPartToResult(r.WeekPart, m)
	return m
}

func estimateToProto(e window.QuantileEstimate) *dmtv1.QuantileEstimate {
	m := &dmtv1.QuantileEstimate{Q: e.Q, MaxRelativeError: structpb.NewNullValue(), Exact: e.Exact}
	if e.Empty {
		m.Value, m.Lower, m.Upper = structpb.NewNullValue(), structpb.NewNullValue(), structpb.NewNullValue()
		return m
	}
	m.Value, m.Lower, m.Upper = numberToProto(e.Value), numberToProto(e.Lower), numberToProto(e.Upper)
	m.OpenBelow, m.OpenAbove, m.AboveLower = trueOrNil(e.OpenBelow), trueOrNil(e.OpenAbove), trueOrNil(e.AboveLower)
	if !math.IsInf(e.MaxRelativeError, 0) && !math.IsNaN(e.MaxRelativeError) {
		m.MaxRelativeError = structpb.NewNumberValue(e.MaxRelativeError)
	}
	return m
}

// AnswerFromProto converts a response to a query result. A member may be faulty or hostile, so
// everything is validated. Errors are *window.InputErrors.
func AnswerFromProto(r *dmtv1.QueryResponse) (window.Answer, error) {
	a := window.Answer{
		Metric:        window.Metric(r.GetMetric()),
		AppliedIndex:  r.GetAppliedIndex(),
		BucketsMerged: int(r.GetBucketsMerged()),
		Quarantines:   int(r.GetQuarantines()),
		Warnings:      StringsFromProto(r.GetWarnings()),
		Unmatched:     NodeMatchesFromProto(r.GetUnmatched()),
		Zone:          r.GetTz(),
		UTCUntil:      r.GetUtcDaysUntil().GetSeconds(),

		MissingClusters: StringsFromProto(r.GetMissingClusters()),
		ExpiredBefore:   r.GetExpiredBefore().GetSeconds(),
	}
	var errs [8]error
	a.Read, errs[0] = window.ParseRead(r.GetRead())
	a.Method, errs[1] = window.ParseMethod(r.GetMethod())
	a.Vote, a.MaxShare, errs[2] = parseVote(r.GetVote(), r.GetMaxShare())
	a.Span, errs[3] = SpanFromProto(r.GetFrom(), r.GetTo())
	a.Asked, errs[4] = SpanFromProto(r.GetAskedFrom(), r.GetAskedTo())
	a.Results, errs[5] = listFromProto("results", r.GetResults(), resultFromProto)
	a.Completeness, errs[6] = completenessFromProto(r.GetCompleteness())
	a.Calendar, errs[7] = calendarFromProto(r.GetCalendar())
	errs[4], errs[6] = prefixField("asked_", errs[4]), prefixField("completeness.", errs[6])
	if err := cmp.Or(errs[:]...); err != nil {
		return window.Answer{}, err
	}
	return a, nil
}

func resultFromProto(m *dmtv1.Result) (window.Result, error) {
	r := window.Result{Node: m.GetNode(), Count: m.GetCount(), Nodes: int(m.GetNodes()), NodesUpperBound: m.GetNodesUpperBound()}
	r.Units = StringsFromProto(m.GetUnits())
	r.CoveredSeconds = m.GetCoveredS()
	var errs [10]error
	r.Labels, errs[0] = labelsFromProto(m.GetLabels())
	r.Span, errs[1] = SpanFromProto(m.GetFrom(), m.GetTo())
	r.Min, errs[2] = intervalEndFromProto("min", m.GetMin(), m.GetExtremes().GetMin().GetOpenBelow(), -1)
	r.Max, errs[3] = intervalEndFromProto("max", m.GetMax(), m.GetExtremes().GetMax().GetOpenAbove(), 1)
	r.Estimates, errs[4] = listFromProto("estimates", m.GetEstimates(), estimateFromProto)
	r.Votes, errs[5] = votesFromProto(m.GetVotes())
	errs[5], errs[6] = prefixField("votes.", errs[5]), prefixField("shape.", distributionResultFromProto(m.GetShape(), &r))
	r.Extremes, errs[7] = extremesFromProto(m.GetExtremes())
	r.Resolutions, errs[8] = resolutionsFromProto(m.GetResolutions())
	r.WeekPart, errs[9] = weekPartFromResult(m)
	return r, cmp.Or(errs[:]...)
}

func estimateFromProto(m *dmtv1.QuantileEstimate) (window.QuantileEstimate, error) {
	e := window.QuantileEstimate{Q: m.GetQ()}
	if isNull(m.GetValue()) && !m.GetOpenAbove() {
		e.Empty = true
		return e, nil
	}
	e.Exact, e.OpenBelow, e.OpenAbove, e.AboveLower = m.GetExact(), m.GetOpenBelow(), m.GetOpenAbove(), m.GetAboveLower()
	var errs [4]error
	if isUnknown := e.OpenBelow && e.OpenAbove; !isUnknown || !isNull(m.GetValue()) {
		e.Value, errs[0] = numberFromProto("value", m.GetValue())
	}
	e.Lower, errs[1] = intervalEndFromProto("lower", m.GetLower(), e.OpenBelow, -1)
	e.Upper, errs[2] = intervalEndFromProto("upper", m.GetUpper(), e.OpenAbove, 1)
	e.MaxRelativeError, errs[3] = floatFromProto("max_relative_error", m.GetMaxRelativeError(), math.Inf(1))
	return e, cmp.Or(errs[:]...)
}

func isNull(v *structpb.Value) bool {
	_, ok := v.GetKind().(*structpb.Value_NullValue)
	return ok
}
