package importer

import (
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// This file writes remote write 1.0. Package remotewrite shows the messages beside their decoders.

// encodeClassic returns a classic histogram as a native one with custom buckets, which needs no assembly.
func encodeClassic(e *sketch.Explicit, atMs int64) point {
	h := histogram.Histogram{
		Schema:          histogram.CustomBucketsSchema,
		Sum:             math.NaN(),
		CustomValues:    e.Edges,
		PositiveSpans:   []histogram.Span{{Length: uint32(len(e.Counts))}},
		PositiveBuckets: make([]int64, len(e.Counts)),
	}
	if e.Sum != nil {
		h.Sum = *e.Sum
	}

	var previous uint64
	for i, n := range e.Counts {
		h.Count += n
		h.PositiveBuckets[i] = int64(n - previous)
		previous = n
	}
	return encodeNative(&source.Sample{AtMs: atMs, Value: float64(h.Count), Histogram: &h})
}

func encodeNative(s *source.Sample) point {
	m := make(wire.Message, 0, 192).Varint(15, uint64(s.AtMs))
	if h := s.Histogram; h != nil {
		m = m.Varint(1, h.Count).Double(3, h.Sum).Signed(4, int64(h.Schema)).Double(5, h.ZeroThreshold).Varint(6, h.ZeroCount)
		m = appendSpans(m, 8, h.NegativeSpans).Signeds(9, h.NegativeBuckets)
		m = appendSpans(m, 11, h.PositiveSpans).Signeds(12, h.PositiveBuckets)
		m = m.Varint(14, uint64(h.CounterResetHint)).Doubles(16, h.CustomValues)
		return point{atMs: s.AtMs, total: s.Value, encoded: m, buckets: len(h.NegativeBuckets) + len(h.PositiveBuckets) + len(h.CustomValues)}
	}

	h := s.FloatHistogram
	m = m.Double(2, h.Count).Double(3, h.Sum).Signed(4, int64(h.Schema)).Double(5, h.ZeroThreshold).Double(7, h.ZeroCount)
	m = appendSpans(m, 8, h.NegativeSpans).Doubles(10, h.NegativeBuckets)
	m = appendSpans(m, 11, h.PositiveSpans).Doubles(13, h.PositiveBuckets)
	m = m.Varint(14, uint64(h.CounterResetHint)).Doubles(16, h.CustomValues)
	return point{atMs: s.AtMs, total: s.Value, encoded: m, buckets: len(h.NegativeBuckets) + len(h.PositiveBuckets) + len(h.CustomValues)}
}

// withTime returns a copy of a scrape at another time. In protobuf, the last value of a field wins.
func (p point) withTime(atMs int64) point {
	p.atMs, p.encoded = atMs, wire.Message(slices.Clone(p.encoded)).Varint(15, uint64(atMs))
	return p
}

func appendSpans(m wire.Message, field protowire.Number, spans []histogram.Span) wire.Message {
	for _, s := range spans {
		m = m.Bytes(field, make(wire.Message, 0, 16).Signed(1, int64(s.Offset)).Varint(2, uint64(s.Length)))
	}
	return m
}

// appendTrack appends a track to a WriteRequest. The decoder takes one stale marker from a TimeSeries, so
// a new one begins after each end.
func appendTrack(request wire.Message, t track) wire.Message {
	var series wire.Message
	t.labels.Range(func(l labels.Label) {
		series = series.Bytes(1, make(wire.Message, 0, 128).Text(1, l.Name).Text(2, l.Value))
	})
	labelBytes := len(series)
	if n := len(t.points); n > 0 {
		series = slices.Grow(series, n*(len(t.points[n/2].encoded)+8))
	}

	for i, p := range t.points {
		if p.isEnd() {
			series = series.Bytes(2, wire.Message{}.Double(1, math.Float64frombits(value.StaleNaN)).Varint(2, uint64(p.atMs)))
		} else {
			series = series.Bytes(4, p.encoded)
		}

		if p.isEnd() || i == len(t.points)-1 {
			request = request.Bytes(1, series)
			series = series[:labelBytes]
		}
	}
	return request
}
