package otlp

import (
	"math"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxExactFloat is the magnitude from which a float64 can no longer represent every integer.
	// SDKs send the minimum and maximum of integer histograms as float64, so such large extremes
	// may be rounded.
	maxExactFloat = 1 << 53

	// maxZeroDurationValues applies to points whose start and end times are equal. JavaScript
	// programs send such points, because their clock counts whole milliseconds. They cannot record
	// more than this many values in a millisecond, so a larger point is not considered new.
	maxZeroDurationValues = 10_000
)

// dataPoint is a data point of any type.
type dataPoint interface {
	GetStartTimeUnixNano() uint64
	GetTimeUnixNano() uint64
	GetFlags() uint32
}

// convertHistogramHeader converts the times, temporality and flags of a histogram point, but not
// its values.
func convertHistogramHeader(p dataPoint, t metrics.AggregationTemporality) (stream.Point, *intake.Rejection) {
	var point stream.Point
	switch t {
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA:
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE:
		point.Cumulative = true
	default:
		return point, errTemporality
	}
	var ok bool
	if point.Start, point.At, ok = convertTimes(p.GetStartTimeUnixNano(), p.GetTimeUnixNano()); !ok {
		return point, errTime
	}
	point.End = !hasRecordedValue(p.GetFlags())
	return point, nil
}

// convertExponentialPoint converts a data point of an exponential histogram.
func convertExponentialPoint(p *metrics.ExponentialHistogramDataPoint, t metrics.AggregationTemporality, buffers *intake.Buffers) (stream.Point, *intake.Rejection) {
	point, rejection := convertHistogramHeader(p, t)
	if rejection != nil || point.End {
		return point, rejection
	}
	if p.ZeroCount > 0 && !(p.ZeroThreshold <= math.MaxFloat64) {
		return point, errZeroThreshold
	}
	total := intake.CountCheck{Stated: p.Count}
	if !total.AddBucket(p.ZeroCount) {
		return point, errCountMismatch
	}
	h := sketch.Exponential{Scale: int(p.Scale), Zeros: p.ZeroCount, ZeroThreshold: p.ZeroThreshold, Sum: p.Sum}
	if h.Negative, rejection = convertBins(p.Negative, &total, buffers); rejection != nil {
		return point, rejection
	}
	if h.Positive, rejection = convertBins(p.Positive, &total, buffers); rejection != nil {
		return point, rejection
	}
	if !total.IsComplete() {
		return point, errCountMismatch
	}
	h.Min, h.Max = convertExtreme(p.Min, &total), convertExtreme(p.Max, &total)
	point.Histogram = h
	return point, nil
}

// convertTimes converts the start time and timestamp of a point to int64. It returns false on
// overflow.
func convertTimes(start, at uint64) (int64, int64, bool) {
	return int64(start), int64(at), start <= math.MaxInt64 && at <= math.MaxInt64
}

// convertBins converts the non-empty buckets to bins with the same indexes. It adds their counts
// to total.
func convertBins(from *metrics.ExponentialHistogramDataPoint_Buckets, total *intake.CountCheck, buffers *intake.Buffers) ([]sketch.ExponentialBin, *intake.Rejection) {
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
		if !total.AddBucket(n) {
			return nil, errCountMismatch
		}
		index := int64(from.Offset) + int64(i)
		if index > math.MaxInt32 {
			return nil, errIndex
		}
		to = append(to, sketch.ExponentialBin{Index: int32(index), Count: n})
	}
	return to, nil
}

// convertExtreme returns v, a histogram's minimum or maximum. It returns nil instead if v is so
// large that the conversion to float64 may have rounded it. It also returns nil if the count
// differs from the buckets, because v may then describe other values than they hold.
func convertExtreme(v *float64, total *intake.CountCheck) *float64 {
	if v == nil || !(math.Abs(*v) < maxExactFloat) || !total.IsExact() {
		return nil
	}
	return v
}

// valueKind is the meaning of the value of a gauge or sum point.
type valueKind uint8

const (
	kindCurrentLevel valueKind = iota // the value is the level at the time of the point
	kindIncrease                      // the value is the increase during the point's interval
	kindRunningTotal                  // the value is the total since the start time
	kindUnknown
)

func valueKindOfSum(s *metrics.Sum) valueKind {
	switch s.GetAggregationTemporality() {
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA:
		return kindIncrease
	case metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE:
		if s.GetIsMonotonic() {
			return kindRunningTotal
		}
		return kindCurrentLevel
	}
	return kindUnknown
}

// convertNumberPoint converts a data point of a gauge or sum.
func convertNumberPoint(p *metrics.NumberDataPoint, kind valueKind) (stream.Point, *intake.Rejection) {
	switch kind {
	case kindRunningTotal:
		return stream.Point{}, errRunningTotal
	case kindUnknown:
		return stream.Point{}, errTemporality
	}
	start, at, ok := convertTimes(p.StartTimeUnixNano, p.TimeUnixNano)
	if !ok {
		return stream.Point{}, errTime
	}
	if kind == kindCurrentLevel {
		start = 0 // a gauge's start time is only the creation time of the instrument
	}
	if !hasRecordedValue(p.Flags) {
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
