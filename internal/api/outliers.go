package api

import (
	"cmp"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// OutliersFromProto converts an outliers request to a query, and performs all validation that needs
// no cluster state. Errors are *window.InputErrors.
func OutliersFromProto(r *dmtv1.OutliersRequest, now time.Time) (window.OutliersQuery, error) {
	q, err := QueryFromProto(&dmtv1.QueryRequest{
		Metric: r.GetMetric(), Last: r.GetLast(), From: r.GetFrom(), To: r.GetTo(), Nodes: r.GetNodes(),
		Read: r.GetRead(), Align: r.GetAlign(), MaxStaleness: r.GetMaxStaleness(), Exclude: r.GetExclude(), Offset: r.GetOffset(),
		NodeSyntax: r.NodeSyntax, Period: r.GetPeriod(), Tz: r.GetTz(), Only: r.Only, DateOffsets: r.GetDateOffsets(),
	}, now)
	if err != nil {
		return window.OutliersQuery{}, err
	}
	q.Quantiles = nil
	o := window.OutliersQuery{Query: q, Top: int(r.GetTop()), MinCount: r.GetMinCount()}
	// Reject an explicit top of 0 here, because OutliersQuery.Check would replace 0 with the
	// default.
	if r.Top != nil && o.Top == 0 {
		return window.OutliersQuery{}, &window.InputError{
			Field: "top", Reason: window.ReasonRange, Limit: fmt.Sprintf("1 to %d", window.MaxOutliers),
			Message: fmt.Sprintf("0 is not between 1 and %d", window.MaxOutliers),
		}
	}
	checked, err := o.Check(now, 1)
	if err != nil {
		return window.OutliersQuery{}, err
	}
	o.Top = checked.Top
	return o, nil
}

// OutliersToProto converts an outliers query that passes Check to its request. A period is sent as its span
// at the time now.
func OutliersToProto(o window.OutliersQuery, now time.Time) *dmtv1.OutliersRequest {
	if o.Period != "" {
		o, _ = o.Check(now, 1)
	}
	q := QueryToProto(o.Query)
	r := &dmtv1.OutliersRequest{
		Metric: q.GetMetric(), Last: q.GetLast(), From: q.GetFrom(), To: q.GetTo(), Nodes: q.GetNodes(),
		Read: q.GetRead(), Align: q.GetAlign(), MaxStaleness: q.GetMaxStaleness(), MinCount: o.MinCount,
		Exclude: q.GetExclude(), Offset: q.GetOffset(), NodeSyntax: q.NodeSyntax, Only: q.Only, DateOffsets: q.GetDateOffsets(),
	}
	if o.Top != 0 {
		top := int32(max(math.MinInt32, min(o.Top, math.MaxInt32)))
		r.Top = &top
	}
	return r
}

// OutliersAnswerToProto converts the result of an outliers query to its response.
func OutliersAnswerToProto(o window.Outliers) *dmtv1.OutliersResponse {
	r := &dmtv1.OutliersResponse{
		Metric: string(o.Metric), Read: o.Read.String(), AppliedIndex: o.AppliedIndex,
		BucketsMerged: int32(min(o.BucketsMerged, math.MaxInt32)),
		Nodes:         int32(min(o.Nodes, math.MaxInt32)), Ranked: int32(min(o.Ranked, math.MaxInt32)), Count: o.Count,
		Outliers: make([]*dmtv1.Outlier, len(o.List)), Resolutions: resolutionsToProto(o.Resolutions),
		Unmatched: NodeMatchesToProto(o.Unmatched), Warnings: StringsToProto(o.Warnings),
		MissingClusters: StringsToProto(o.MissingClusters), AllUnits: StringsToProto(o.AllUnits), ExpiredBefore: TimeOrNil(o.ExpiredBefore),
	}
	coarse := o.Resolutions != nil
	r.From, r.To = SpanToProto(o.Span)
	r.AskedFrom, r.AskedTo = SpanToProto(o.Asked)
	if o.Nodes > 0 {
		r.Median, r.NodeMedian, r.Mad = medianToProto(o.Median), intervalToProto(o.NodeMedian, coarse), intervalToProto(o.MAD, coarse)
	}
	for i, n := range o.List {
		r.Outliers[i] = &dmtv1.Outlier{
			Node: n.Node, Count: n.Count, Share: n.Share, Median: medianToProto(n.Median), Mads: floatToProto(n.Distance),
			Gap: new(n.Gap),
		}
		if n.Shift.Defined() {
			r.Outliers[i].Without, r.Outliers[i].Shift = medianToProto(n.Without), intervalToProto(n.Shift, coarse)
		}
	}
	return r
}

func medianToProto(e sketch.Estimate) *dmtv1.QuantileEstimate {
	return estimateToProto(window.QuantileEstimate{Q: 0.5, Estimate: e})
}

// floatToProto converts f, or returns null if f is infinite or NaN.
func floatToProto(f float64) *structpb.Value {
	n, err := sketch.Float(f)
	if err != nil {
		return structpb.NewNullValue()
	}
	return numberToProto(n)
}

// intervalToProto converts an interval to its protobuf message. Pass coarse = true if the query
// result includes low-resolution histograms. Only then is an infinite end marked as unbounded. In
// any other result, an infinite end is a float64 overflow.
func intervalToProto(i window.Interval, coarse bool) *dmtv1.Interval {
	if !i.Defined() {
		return nil
	}
	return &dmtv1.Interval{
		Value: floatToProto(i.Value), Lower: floatToProto(i.Lower), Upper: floatToProto(i.Upper),
		OpenBelow: trueOrNil(coarse && math.IsInf(i.Lower, -1)), OpenAbove: trueOrNil(coarse && math.IsInf(i.Upper, 1)),
	}
}

// OutliersAnswerFromProto is the inverse of OutliersAnswerToProto. Errors are *window.InputErrors.
func OutliersAnswerFromProto(r *dmtv1.OutliersResponse) (window.Outliers, error) {
	o := window.Outliers{
		Metric: window.Metric(r.GetMetric()), AppliedIndex: r.GetAppliedIndex(), BucketsMerged: int(r.GetBucketsMerged()),
		Nodes: int(r.GetNodes()), Ranked: int(r.GetRanked()), Count: r.GetCount(), Unmatched: NodeMatchesFromProto(r.GetUnmatched()),
		Warnings:        StringsFromProto(r.GetWarnings()),
		MissingClusters: StringsFromProto(r.GetMissingClusters()),
		AllUnits:        StringsFromProto(r.GetAllUnits()), ExpiredBefore: r.GetExpiredBefore().GetSeconds(),
	}
	var errs [8]error
	o.Read, errs[0] = window.ParseRead(r.GetRead())
	o.Span, errs[1] = SpanFromProto(r.GetFrom(), r.GetTo())
	o.Asked, errs[2] = SpanFromProto(r.GetAskedFrom(), r.GetAskedTo())
	errs[2] = prefixField("asked_", errs[2])
	o.Median, errs[3] = optionalEstimateFromProto("median.", r.GetMedian())
	o.NodeMedian, errs[4] = intervalFromProto("node_median.", r.GetNodeMedian())
	o.MAD, errs[5] = intervalFromProto("mad.", r.GetMad())
	o.Resolutions, errs[6] = resolutionsFromProto(r.GetResolutions())
	o.List, errs[7] = listFromProto("outliers", r.GetOutliers(), outlierFromProto)
	return o, cmp.Or(errs[:]...)
}

func outlierFromProto(m *dmtv1.Outlier) (window.Outlier, error) {
	n := window.Outlier{Node: m.GetNode(), Count: m.GetCount(), Share: m.GetShare(), Gap: m.GetGap()}

	var errs [4]error
	n.Median, errs[0] = optionalEstimateFromProto("median.", m.GetMedian())
	n.Without, errs[1] = optionalEstimateFromProto("without.", m.GetWithout())
	n.Shift, errs[2] = intervalFromProto("shift.", m.GetShift())
	n.Distance, errs[3] = floatFromProto("mads", m.GetMads(), math.Inf(1))
	return n, cmp.Or(errs[:]...)
}

// optionalEstimateFromProto converts an estimate. If m is nil, the result has Empty set. Errors
// have prefix added to their field path.
func optionalEstimateFromProto(prefix string, m *dmtv1.QuantileEstimate) (sketch.Estimate, error) {
	if m == nil {
		return sketch.Estimate{Empty: true}, nil
	}
	e, err := estimateFromProto(m)
	return e.Estimate, prefixField(prefix, err)
}

// floatFromProto converts a number. If v is null, it returns valueIfNull.
func floatFromProto(field string, v *structpb.Value, valueIfNull float64) (float64, error) {
	if isNull(v) {
		return valueIfNull, nil
	}
	n, err := numberFromProto(field, v)
	return n.Float64(), err
}

// intervalFromProto converts an interval. A nil message gives an undefined interval of NaNs.
func intervalFromProto(prefix string, m *dmtv1.Interval) (i window.Interval, err error) {
	if m == nil {
		return window.Interval{Value: math.NaN(), Lower: math.NaN(), Upper: math.NaN()}, nil
	}
	lower, upper := m.GetLower(), m.GetUpper()
	if m.GetOpenBelow() {
		lower = structpb.NewNullValue()
	}
	if m.GetOpenAbove() {
		upper = structpb.NewNullValue()
	}
	if i.Lower, err = floatFromProto("lower", lower, math.Inf(-1)); err != nil {
		return i, prefixField(prefix, err)
	}
	if i.Upper, err = floatFromProto("upper", upper, math.Inf(1)); err != nil {
		return i, prefixField(prefix, err)
	}
	// The estimate is sent as null if it overflows a float64. Decode null as -Inf if the lower
	// bound is -Inf, and as +Inf otherwise.
	beyond := math.Inf(1)
	if math.IsInf(i.Lower, -1) {
		beyond = math.Inf(-1)
	}
	i.Value, err = floatFromProto("value", m.GetValue(), beyond)
	return i, prefixField(prefix, err)
}
