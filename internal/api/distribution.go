package api

import (
	"cmp"
	"fmt"
	"math"
	"math/big"

	"google.golang.org/protobuf/types/known/structpb"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// distributionQueryFromProto copies the requested range counts, statistics and histogram options
// from r to q.
func distributionQueryFromProto(r *dmtv1.QueryRequest, q *window.Query) error {
	if n := len(r.GetAtMost()) + len(r.GetBelow()) + len(r.GetBetween()); n > window.MaxCounts {
		return tooManyElementsError("between", n, window.MaxCounts, "ranges and thresholds")
	}
	if n := len(r.GetEdges()); n > window.MaxEdges {
		return tooManyElementsError("edges", n, window.MaxEdges, "edges")
	}
	if n := len(r.GetStats()); n > window.MaxStats {
		return tooManyElementsError("stats", n, window.MaxStats, "statistics")
	}
	if err := parseCountRanges(r, q); err != nil {
		return err
	}
	for i, text := range r.GetStats() {
		s, err := window.ParseStat(text)
		if err != nil {
			return window.InField(err, fmt.Sprintf("stats[%d]", i))
		}
		q.Stats = append(q.Stats, s)
	}
	for i, text := range r.GetEdges() {
		x, err := window.ParseThreshold(text)
		if err != nil {
			return window.InField(err, fmt.Sprintf("edges[%d]", i))
		}
		n, ok := x.Number()
		if !ok {
			return &window.InputError{
				Field: fmt.Sprintf("edges[%d]", i), Reason: window.ReasonNotFinite,
				Message: fmt.Sprintf("%.40s is not a finite edge; values beyond the outermost edges are always counted", text),
			}
		}
		q.Edges = append(q.Edges, n)
	}
	var err error
	// the clamped value fits an int, and is still rejected as too large
	q.Bins = int(min(r.GetBins(), math.MaxInt32))
	if q.BinScale, err = window.ParseBinScale(r.GetBinScale()); err != nil {
		return err
	}
	if q.Closed, err = window.ParseClosed(r.GetClosed()); err != nil {
		return err
	}
	q.Method, err = window.ParseMethod(r.GetMethod())
	return err
}

func tooManyElementsError(field string, have, limit int, unit string) error {
	return &window.InputError{
		Field: field, Reason: window.ReasonTooMany, Limit: fmt.Sprint(limit),
		Message: fmt.Sprintf("%d %s, at most %d are allowed", have, unit, limit),
	}
}

func parseCountRanges(r *dmtv1.QueryRequest, q *window.Query) error {
	for _, list := range []struct {
		field string
		texts []string
		read  func(sketch.Real) window.Range
	}{{"at_most", r.GetAtMost(), window.AtMost}, {"below", r.GetBelow(), window.Below}} {
		for i, text := range list.texts {
			x, err := window.ParseThreshold(text)
			if err != nil {
				return window.InField(err, fmt.Sprintf("%s[%d]", list.field, i))
			}
			q.Counts = append(q.Counts, list.read(x))
		}
	}
	for i, text := range r.GetBetween() {
		c, err := window.ParseRange(text)
		if err != nil {
			return window.InField(err, fmt.Sprintf("between[%d]", i))
		}
		q.Counts = append(q.Counts, c)
	}
	return nil
}

// distributionQueryToRequest copies the range counts, statistics and histogram options of the query
// q to the request r. Every count is sent as a range, even if it was given as a single threshold.
func distributionQueryToRequest(q window.Query, r *dmtv1.QueryRequest) {
	for _, c := range q.Counts {
		r.Between = append(r.Between, c.String())
	}
	for _, s := range q.Stats {
		r.Stats = append(r.Stats, s.String())
	}
	for _, e := range q.Edges {
		r.Edges = append(r.Edges, e.String())
	}
	r.Bins = uint32(max(q.Bins, 0))
	if q.BinScale != window.AutoBins {
		r.BinScale = q.BinScale.String()
	}
	if q.Closed != window.ClosedLeft {
		r.Closed = new(q.Closed.String())
	}
	if q.Method != window.Linear {
		r.Method = q.Method.String()
	}
}

// distributionResultToProto converts the range counts, statistics and histogram of r. It returns
// nil if r has none of them.
func distributionResultToProto(r window.Result) *dmtv1.Shape {
	if len(r.Counts) == 0 && len(r.Stats) == 0 && r.Histogram == nil {
		return nil
	}
	m := &dmtv1.Shape{Counts: make([]*dmtv1.RangeCount, len(r.Counts)), Stats: make([]*dmtv1.StatEstimate, len(r.Stats))}
	for i, c := range r.Counts {
		m.Counts[i] = &dmtv1.RangeCount{
			Range: c.Range.String(), Count: c.Value, Lower: c.Lower, Upper: c.Upper, Exact: c.Exact(),
			Fraction:      window.Fraction(c.Value, r.Count, big.ToNearestEven),
			FractionLower: window.Fraction(c.Lower, r.Count, big.ToZero),
			FractionUpper: window.Fraction(c.Upper, r.Count, big.AwayFromZero),
		}
	}
	for i, s := range r.Stats {
		m.Stats[i] = statToProto(s)
		// Mark infinite bounds as unbounded only if the result includes low-resolution histograms.
		// In any other result, an infinite bound is a float64 overflow.
		if r.Resolutions != nil {
			m.Stats[i].OpenBelow, m.Stats[i].OpenAbove = trueOrNil(s.Lower.Infinite() < 0), trueOrNil(s.Upper.Infinite() > 0)
		}
	}
	if h := r.Histogram; h != nil {
		m.Histogram = &dmtv1.Histogram{Counts: lists.Map(h.Counts, binCountToProto), Below: lists.Map(h.Below, binCountToProto)}
		if r.Closed != window.ClosedLeft {
			m.Histogram.Closed = new(r.Closed.String())
		}
		for _, e := range h.Edges {
			m.Histogram.Edges = append(m.Histogram.Edges, numberToProto(e))
		}
	}
	return m
}

func binCountToProto(r sketch.Ranks) *dmtv1.BinCount {
	return &dmtv1.BinCount{Count: r.Value, Lower: r.Lower, Upper: r.Upper}
}

func statToProto(s window.StatMeasure) *dmtv1.StatEstimate {
	m := &dmtv1.StatEstimate{
		Stat: s.Stat.String(), Exact: s.Exact,
		Value: realToProto(s.Value), Lower: realToProto(s.Lower), Upper: realToProto(s.Upper), MaxRelativeError: structpb.NewNullValue(),
	}
	if !math.IsInf(s.MaxRelativeError, 0) {
		m.MaxRelativeError = structpb.NewNumberValue(s.MaxRelativeError)
	}
	return m
}

// realToProto converts r without loss. Infinities, and integers that a JSON number cannot hold
// exactly, become strings.
func realToProto(r sketch.Real) *structpb.Value {
	if n, ok := r.Number(); ok && r.Infinite() == 0 {
		if _, whole := n.Int64(); whole || r.String() == n.String() {
			return numberToProto(n)
		}
	}
	return structpb.NewStringValue(r.String())
}

func realFromProto(field string, v *structpb.Value) (sketch.Real, error) {
	if s, ok := v.GetKind().(*structpb.Value_StringValue); ok {
		r, err := window.ParseThreshold(s.StringValue)
		return r, window.InField(err, field)
	}
	n, err := numberFromProto(field, v)
	return n.Real(), err
}

// distributionResultFromProto is the inverse of distributionResultToProto. It validates m, which is
// untrusted.
func distributionResultFromProto(m *dmtv1.Shape, r *window.Result) error {
	for i, c := range m.GetCounts() {
		of, err := window.ParseRange(c.GetRange())
		if err == nil {
			err = checkCount("range", c, r.Count)
		}
		if err != nil {
			return prefixField(fmt.Sprintf("counts[%d].", i), err)
		}
		r.Counts = append(r.Counts, window.RangeCount{Range: of, Ranks: ranksFromProto(c)})
	}
	var err error
	if r.Stats, err = listFromProto("stats", m.GetStats(), statFromProto); err != nil {
		return err
	}
	if m.GetHistogram() == nil {
		return nil
	}
	h, err := histogramFromProto(m.GetHistogram(), r.Count)
	r.Histogram = h
	if err == nil {
		r.Closed, err = window.ParseClosed(m.GetHistogram().GetClosed())
	}
	return prefixField("histogram.", err)
}

// countWithBoundsMessage is a protobuf message with a count and its lower and upper bound.
type countWithBoundsMessage interface {
	GetCount() uint64
	GetLower() uint64
	GetUpper() uint64
}

func ranksFromProto(c countWithBoundsMessage) sketch.Ranks {
	return sketch.Ranks{Lower: c.GetLower(), Upper: c.GetUpper(), Value: c.GetCount()}
}

func checkCount(field string, c countWithBoundsMessage, n uint64) error {
	if c.GetLower() <= c.GetCount() && c.GetCount() <= c.GetUpper() && c.GetUpper() <= n {
		return nil
	}
	return &window.InputError{
		Field: field, Reason: window.ReasonRange,
		Message: fmt.Sprintf("inconsistent bounds: want lower %d ≤ count %d ≤ upper %d ≤ total %d", c.GetLower(), c.GetCount(), c.GetUpper(), n),
	}
}

func statFromProto(m *dmtv1.StatEstimate) (window.StatMeasure, error) {
	var s window.StatMeasure
	s.Exact = m.GetExact()
	var errs [5]error
	s.Stat, errs[0] = window.ParseStat(m.GetStat())
	s.Value, errs[1] = realFromProto("value", m.GetValue())
	s.Lower, errs[2] = realFromProto("lower", m.GetLower())
	s.Upper, errs[3] = realFromProto("upper", m.GetUpper())
	s.MaxRelativeError, errs[4] = floatFromProto("max_relative_error", m.GetMaxRelativeError(), math.Inf(1))
	return s, cmp.Or(errs[:]...)
}

func histogramFromProto(m *dmtv1.Histogram, n uint64) (*sketch.Histogram, error) {
	edges := m.GetEdges()
	if len(m.GetCounts()) != len(edges)+1 || len(m.GetBelow()) != len(edges) {
		return nil, &window.InputError{
			Field: "counts", Reason: window.ReasonRange,
			Message: fmt.Sprintf("%d counts and %d entries in below do not match %d edges", len(m.GetCounts()), len(m.GetBelow()), len(edges)),
		}
	}
	h := new(sketch.Histogram)
	for i, v := range edges {
		field := fmt.Sprintf("edges[%d]", i)
		e, err := numberFromProto(field, v)
		if err != nil {
			return nil, err
		}
		if i > 0 && h.Edges[i-1].Cmp(e) >= 0 {
			return nil, &window.InputError{Field: field, Reason: window.ReasonRange, Message: "must be greater than the previous edge"}
		}
		if err := checkCount(fmt.Sprintf("below[%d]", i), m.GetBelow()[i], n); err != nil {
			return nil, err
		}
		h.Edges, h.Below = append(h.Edges, e), append(h.Below, ranksFromProto(m.GetBelow()[i]))
	}
	total := uint64(0)
	for i, c := range m.GetCounts() {
		if err := checkCount(fmt.Sprintf("counts[%d]", i), c, n); err != nil {
			return nil, err
		}
		if c.GetCount() > n-total {
			return nil, &window.InputError{Field: fmt.Sprintf("counts[%d]", i), Reason: window.ReasonRange, Message: "bin counts add up to more than the total count"}
		}
		total += c.GetCount()
		h.Counts = append(h.Counts, ranksFromProto(c))
	}
	if total != n {
		return nil, &window.InputError{Field: "counts", Reason: window.ReasonRange, Message: fmt.Sprintf("bin counts add up to %d, want %d", total, n)}
	}
	return h, nil
}
