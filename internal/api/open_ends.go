package api

import (
	"math"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// An open (unbounded) end of an interval is marked by a flag, and the number sent with it depends
// on the encoding. Binary protobuf has a finite placeholder, because clients that predate the flags
// reject an infinite end. JSON has "inf" or "-inf", because a person would mistake the placeholder
// for a real bound. Likewise, it has null for the value of a quantile with two open ends.

// trueOrNil returns nil for false, so that the field is absent in JSON.
func trueOrNil(set bool) *bool {
	if !set {
		return nil
	}
	return &set
}

// intervalEndFromProto converts the lower (sign -1) or upper (sign 1) end of an interval. If open
// is true, that end is unbounded, and the result is sign * math.MaxFloat64.
func intervalEndFromProto(field string, v *structpb.Value, open bool, sign float64) (sketch.Number, error) {
	if open {
		return sketch.Float(sign * math.MaxFloat64)
	}
	return numberFromProto(field, v)
}

// withJSONOpenEnds returns m with the unbounded ends of its intervals replaced by "inf" or "-inf".
// It does not modify m.
func withJSONOpenEnds(m proto.Message) proto.Message {
	found := false
	openEndVisitor(func(**structpb.Value, *structpb.Value) { found = true }).visitMessage(m)
	if !found {
		return m
	}
	m = proto.Clone(m)
	openEndVisitor(func(end **structpb.Value, inJSON *structpb.Value) { *end = inJSON }).visitMessage(m)
	return m
}

// openEndVisitor is a callback for each unbounded end of an interval in a message. It receives the
// field that holds the end, and its form in JSON. It is also called for the value of an unknown quantile.
type openEndVisitor func(end **structpb.Value, inJSON *structpb.Value)

func (visit openEndVisitor) visitMessage(m proto.Message) {
	switch m := m.(type) {
	case *dmtv1.QueryResponse:
		visit.visitResults(m.GetResults()...)
		if c := m.GetCompleteness(); c != nil {
			visit.visitEnds(&c.MedianLower, &c.MedianUpper, c.GetOpenBelow(), c.GetOpenAbove())
		}
	case *dmtv1.QueryStreamResponse:
		visit.visitMessage(m.GetHead())
		visit.visitResults(m.GetResults()...)
	case *dmtv1.WatchResponse:
		visit.visitMessage(m.GetAnswer())
	case *dmtv1.Result:
		visit.visitResults(m)
	case *dmtv1.OutliersResponse:
		visit.visitEstimates(m.GetMedian())
		visit.visitIntervals(m.GetNodeMedian(), m.GetMad())
		for _, o := range m.GetOutliers() {
			visit.visitEstimates(o.GetMedian(), o.GetWithout())
			visit.visitIntervals(o.GetShift())
		}
	case *dmtv1.ExplainResponse:
		visit.visitComparisons(m.GetAll(), m.GetRemainder())
		visit.visitSelectors(m.GetCauses(), m.GetMovers())
		for _, other := range m.GetOtherQuantiles() {
			visit.visitComparisons(other.GetAll())
		}
	case *dmtv1.ChangesResponse:
		for _, c := range m.GetChanges() {
			before, after := c.GetBefore(), c.GetAfter()
			visit.visitEstimates(before.GetMedian(), before.GetP99(), after.GetMedian(), after.GetP99())
			visit.visitSelectors(c.GetCauses(), c.GetMovers())
		}
	case *dmtv1.StoredSketch:
		visit.visitExtremes(&m.Min, &m.Max, m.GetExtremes())
		for _, b := range m.GetBins() {
			visit.visitEnds(&b.Lower, &b.Upper, b.GetOpenBelow(), b.GetOpenAbove())
		}
	}
}

func (visit openEndVisitor) visitSelectors(causes []*dmtv1.Cause, movers []*dmtv1.Mover) {
	for _, c := range causes {
		visit.visitComparisons(c.GetSelected(), c.GetOthers())
	}
	for _, m := range movers {
		visit.visitComparisons(m.GetSelected())
	}
}

func (visit openEndVisitor) visitComparisons(list ...*dmtv1.Comparison) {
	for _, c := range list {
		visit.visitEstimates(c.GetBase().GetQuantile(), c.GetCurrent().GetQuantile())
	}
}

func (visit openEndVisitor) visitResults(list ...*dmtv1.Result) {
	for _, r := range list {
		visit.visitExtremes(&r.Min, &r.Max, r.GetExtremes())
		visit.visitEstimates(r.GetEstimates()...)
		visit.visitEstimates(r.GetVotes().GetPooled()...)
	}
}

func (visit openEndVisitor) visitExtremes(minimum, maximum **structpb.Value, x *dmtv1.Extremes) {
	visit.visitEnds(minimum, maximum, x.GetMin().GetOpenBelow(), x.GetMax().GetOpenAbove())
	visit.visitEstimates(x.GetMin(), x.GetMax())
}

func (visit openEndVisitor) visitEstimates(list ...*dmtv1.QuantileEstimate) {
	for _, e := range list {
		if e != nil {
			visit.visitEnds(&e.Lower, &e.Upper, e.GetOpenBelow(), e.GetOpenAbove())
		}
		if e.GetOpenBelow() && e.GetOpenAbove() {
			visit(&e.Value, structpb.NewNullValue())
		}
	}
}

func (visit openEndVisitor) visitIntervals(list ...*dmtv1.Interval) {
	for _, i := range list {
		if i != nil {
			visit.visitEnds(&i.Lower, &i.Upper, i.GetOpenBelow(), i.GetOpenAbove())
		}
	}
}

func (visit openEndVisitor) visitEnds(lower, upper **structpb.Value, openBelow, openAbove bool) {
	if openBelow {
		visit(lower, structpb.NewStringValue("-inf"))
	}
	if openAbove {
		visit(upper, structpb.NewStringValue("inf"))
	}
}
