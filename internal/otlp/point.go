package otlp

import (
	"math"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxExact is the least integer whose float64 may stand for another one too. SDKs send the
	// extremes of integers as float64.
	maxExact = 1 << 53

	// maxInstantValues is more than a JavaScript program records within a millisecond.
	maxInstantValues = 10_000
)

// histogramData is a point of either kind of histogram.
type histogramData interface {
	GetStartTimeUnixNano() uint64
	GetTimeUnixNano() uint64
	GetFlags() uint32
}

// histogramTimes reads a point without its values.
func histogramTimes(p histogramData, t metrics.AggregationTemporality) (stream.Point, *intake.Refusal) {
	var point stream.Point
	switch t {
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA:
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE:
		point.Cumulative = true
	default:
		return point, errTemporality
	}
	var ok bool
	if point.Start, point.At, ok = times(p.GetStartTimeUnixNano(), p.GetTimeUnixNano()); !ok {
		return point, errTime
	}
	point.End = !recorded(p.GetFlags())
	return point, nil
}

// exponentialPoint reads a point of an exponential histogram.
func exponentialPoint(p *metrics.ExponentialHistogramDataPoint, t metrics.AggregationTemporality, buffers *intake.Buffers) (stream.Point, *intake.Refusal) {
	point, why := histogramTimes(p, t)
	if why != nil || point.End {
		return point, why
	}
	if p.ZeroCount > 0 && !(p.ZeroThreshold <= math.MaxFloat64) {
		return point, errZeros
	}
	left := p.Count
	if p.ZeroCount > left {
		return point, errCount
	}
	left -= p.ZeroCount
	h := sketch.Exponential{Scale: int(p.Scale), Zeros: p.ZeroCount, ZeroThreshold: p.ZeroThreshold, Min: exact(p.Min), Max: exact(p.Max), Sum: p.Sum}
	if h.Negative, why = bins(p.Negative, &left, buffers); why != nil {
		return point, why
	}
	if h.Positive, why = bins(p.Positive, &left, buffers); why != nil {
		return point, why
	}
	if left > 0 {
		return point, errCount
	}
	point.Histogram = h
	return point, nil
}

// times converts the times of a point.
func times(start, at uint64) (int64, int64, bool) {
	return int64(start), int64(at), start <= math.MaxInt64 && at <= math.MaxInt64
}

// bins returns the bins that are not empty. They are numbered as sketch.ExponentialBin is.
// left is how many of the values of the point are not in bins before.
func bins(from *metrics.ExponentialHistogramDataPoint_Buckets, left *uint64, buffers *intake.Buffers) ([]sketch.ExponentialBin, *intake.Refusal) {
	used := 0
	for _, n := range from.GetBucketCounts() {
		if n > 0 {
			used++
		}
	}
	if used > intake.MaxBuckets {
		return nil, errManyBuckets
	}
	to := buffers.Bins(used)
	for i, n := range from.GetBucketCounts() {
		if n == 0 {
			continue
		}
		if n > *left {
			return nil, errCount
		}
		*left -= n
		index := int64(from.Offset) + int64(i)
		if index > math.MaxInt32 {
			return nil, errIndex
		}
		to = append(to, sketch.ExponentialBin{Index: int32(index), Count: n})
	}
	return to, nil
}

// exact returns an extreme unless it may be rounded.
func exact(v *float64) *float64 {
	if v == nil || !(math.Abs(*v) < maxExact) {
		return nil
	}
	return v
}

// valueKind is what the value of a point means.
type valueKind uint8

const (
	reading  valueKind = iota // how much there is at the time of the point
	increase                  // how much came in its interval
	total                     // how much came since the start
	unclear
)

func sumKind(s *metrics.Sum) valueKind {
	switch s.GetAggregationTemporality() {
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA:
		return increase
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE:
		if s.GetIsMonotonic() {
			return total
		}
		return reading
	}
	return unclear
}

// valuePoint reads a point of a single value.
func valuePoint(p *metrics.NumberDataPoint, kind valueKind) (stream.Point, *intake.Refusal) {
	switch kind {
	case total:
		return stream.Point{}, errTotal
	case unclear:
		return stream.Point{}, errTemporality
	}
	start, at, ok := times(p.StartTimeUnixNano, p.TimeUnixNano)
	if !ok {
		return stream.Point{}, errTime
	}
	if kind == reading {
		start = 0 // it says since when the instrument exists
	}
	if !recorded(p.Flags) {
		return stream.Point{Start: start, At: at, End: true}, nil
	}
	var v sketch.Number
	switch value := p.Value.(type) {
	case *metrics.NumberDataPoint_AsInt:
		v = sketch.Int(value.AsInt)
	case *metrics.NumberDataPoint_AsDouble:
		var err error
		if v, err = sketch.Float(value.AsDouble); err != nil {
			return stream.Point{}, errNotFinite
		}
	default:
		return stream.Point{}, errNoValue
	}
	return stream.Point{Start: start, At: at, Value: &v}, nil
}
