package api

import (
	"math"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// An open end of an interval is marked by a flag, and its number has two spellings. Binary
// protobuf has a placeholder, because clients that predate the flags reject an infinite
// end. JSON has "inf" or "-inf": its readers would take the placeholder for a bound.

// ifSet returns nil for false, so that the field is absent in JSON.
func ifSet(set bool) *bool {
	if !set {
		return nil
	}
	return &set
}

// endFrom reads an end of an interval in either spelling. sign is -1 for the lower end.
func endFrom(field string, v *structpb.Value, open bool, sign float64) (sketch.Number, error) {
	if open {
		return sketch.Float(sign * math.MaxFloat64)
	}
	return numberFrom(field, v)
}

// spellOpenEnds returns m with its open ends spelled for JSON. It does not change m.
func spellOpenEnds(m proto.Message) proto.Message {
	found := false
	endVisitor(func(**structpb.Value, string) { found = true }).message(m)
	if !found {
		return m
	}
	m = proto.Clone(m)
	endVisitor(func(end **structpb.Value, text string) { *end = structpb.NewStringValue(text) }).message(m)
	return m
}

// endVisitor is called for each open end of a message, with its spelling in JSON.
type endVisitor func(end **structpb.Value, text string)

func (visit endVisitor) message(m proto.Message) {
	switch m := m.(type) {
	case *dmtv1.QueryResponse:
		visit.results(m.GetResults()...)
		if c := m.GetCompleteness(); c != nil {
			visit.ends(&c.MedianLower, &c.MedianUpper, c.GetOpenBelow(), c.GetOpenAbove())
		}
	case *dmtv1.QueryStreamResponse:
		visit.message(m.GetHead())
		visit.results(m.GetResults()...)
	case *dmtv1.WatchResponse:
		visit.message(m.GetAnswer())
	case *dmtv1.Result:
		visit.results(m)
	case *dmtv1.OutliersResponse:
		visit.estimates(m.GetMedian())
		visit.intervals(m.GetNodeMedian(), m.GetMad())
		for _, o := range m.GetOutliers() {
			visit.estimates(o.GetMedian(), o.GetWithout())
			visit.intervals(o.GetShift())
		}
	case *dmtv1.StoredSketch:
		visit.extremes(&m.Min, &m.Max, m.GetExtremes())
		for _, b := range m.GetBins() {
			visit.ends(&b.Lower, &b.Upper, b.GetOpenBelow(), b.GetOpenAbove())
		}
	}
}

func (visit endVisitor) results(list ...*dmtv1.Result) {
	for _, r := range list {
		visit.extremes(&r.Min, &r.Max, r.GetExtremes())
		visit.estimates(r.GetEstimates()...)
		visit.estimates(r.GetVotes().GetPooled()...)
	}
}

func (visit endVisitor) extremes(least, greatest **structpb.Value, x *dmtv1.Extremes) {
	visit.ends(least, greatest, x.GetMin().GetOpenBelow(), x.GetMax().GetOpenAbove())
	visit.estimates(x.GetMin(), x.GetMax())
}

func (visit endVisitor) estimates(list ...*dmtv1.QuantileEstimate) {
	for _, e := range list {
		if e != nil {
			visit.ends(&e.Lower, &e.Upper, e.GetOpenBelow(), e.GetOpenAbove())
		}
	}
}

func (visit endVisitor) intervals(list ...*dmtv1.Interval) {
	for _, i := range list {
		if i != nil {
			visit.ends(&i.Lower, &i.Upper, i.GetOpenBelow(), i.GetOpenAbove())
		}
	}
}

func (visit endVisitor) ends(lower, upper **structpb.Value, openBelow, openAbove bool) {
	if openBelow {
		visit(lower, "-inf")
	}
	if openAbove {
		visit(upper, "inf")
	}
}
