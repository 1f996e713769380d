// Package writetest builds Prometheus remote write requests for tests, from the histograms of
// Prometheus' client library. Series are always built in the encoding of version 1.0.
package writetest

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/klauspost/compress/snappy"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
)

// Compressed returns a Snappy-compressed request body with the given series.
func Compressed(series ...[]byte) []byte { return snappy.Encode(nil, Request(series...)) }

// Request returns an uncompressed request with the given series.
func Request(series ...[]byte) []byte {
	var b wire.Message
	for _, s := range series {
		b = b.Bytes(1, s)
	}
	return b
}

// Labels begins a series with the given labels, as alternating names and values.
func Labels(pairs ...string) []byte {
	var b wire.Message
	for i := 0; i < len(pairs); i += 2 {
		l := wire.Message{}.Text(1, pairs[i])
		b = b.Bytes(1, l.Text(2, pairs[i+1]))
	}
	return b
}

// Sample appends a single value to a series.
func Sample(series wire.Message, at time.Time, v float64) []byte {
	s := wire.Message{}.Double(1, v)
	return series.Bytes(2, s.Varint(2, uint64(at.UnixMilli())))
}

// Histogram appends a native histogram to a series. more holds additional encoded fields of the
// histogram.
func Histogram(series wire.Message, at time.Time, h *dto.Histogram, more ...byte) []byte {
	b := wire.Message{}.Varint(1, h.GetSampleCount())
	b = b.Double(3, h.GetSampleSum())
	b = b.Signed(4, int64(h.GetSchema()))
	b = b.Double(5, h.GetZeroThreshold())
	b = b.Varint(6, h.GetZeroCount())
	b = appendBuckets(b, 8, h.GetNegativeSpan(), h.GetNegativeDelta())
	b = appendBuckets(b, 11, h.GetPositiveSpan(), h.GetPositiveDelta())
	b = b.Varint(15, uint64(at.UnixMilli()))
	return series.Bytes(4, append(b, more...))
}

func appendBuckets(b wire.Message, spans protowire.Number, list []*dto.BucketSpan, deltas []int64) []byte {
	for _, s := range list {
		span := wire.Message{}.Signed(1, int64(s.GetOffset()))
		b = b.Bytes(spans, span.Varint(2, uint64(s.GetLength())))
	}
	var packed []byte
	for _, d := range deltas {
		packed = protowire.AppendVarint(packed, protowire.EncodeZigZag(d))
	}
	return b.Bytes(spans+1, packed)
}

// Classic returns the bucket, sum and count series of one scrape of a classic histogram. pairs
// holds the other labels, as alternating names and values.
func Classic(name string, at time.Time, h *dto.Histogram, pairs ...string) [][]byte {
	return classic(name, h, pairs, func(series []byte, v float64) []byte { return Sample(series, at, v) })
}

// StaleClassic returns a stale marker for each series that Classic returns.
func StaleClassic(name string, at time.Time, h *dto.Histogram, pairs ...string) [][]byte {
	stale := math.Float64frombits(0x7ff0000000000002)
	return classic(name, h, pairs, func(series []byte, _ float64) []byte { return Sample(series, at, stale) })
}

func classic(name string, h *dto.Histogram, pairs []string, sample func(series []byte, v float64) []byte) (series [][]byte) {
	add := func(suffix string, v float64, le ...string) {
		series = append(series, sample(Labels(slices.Concat([]string{"__name__", name + suffix}, pairs, le)...), v))
	}
	for _, b := range h.GetBucket() {
		add("_bucket", float64(b.GetCumulativeCount()), "le", fmt.Sprint(b.GetUpperBound()))
	}
	add("_bucket", float64(h.GetSampleCount()), "le", "+Inf")
	add("_sum", h.GetSampleSum())
	add("_count", float64(h.GetSampleCount()))
	return series
}

// CustomBuckets converts the classic buckets of h to a native histogram with custom buckets, and
// appends it to a series. more holds additional encoded fields of the histogram.
func CustomBuckets(series []byte, at time.Time, h *dto.Histogram, more ...byte) []byte {
	custom := &dto.Histogram{SampleCount: h.SampleCount, SampleSum: h.SampleSum, Schema: new(int32(-53))}
	var edges []byte
	var below, last int64
	add := func(upTo uint64) {
		n := int64(upTo) - below
		custom.PositiveDelta, below, last = append(custom.PositiveDelta, n-last), int64(upTo), n
	}
	for _, b := range h.GetBucket() {
		edges = protowire.AppendFixed64(edges, math.Float64bits(b.GetUpperBound()))
		add(b.GetCumulativeCount())
	}
	add(h.GetSampleCount())
	custom.PositiveSpan = []*dto.BucketSpan{{Length: new(uint32(len(custom.PositiveDelta)))}}
	return Histogram(series, at, custom, append(wire.Message{}.Bytes(16, edges), more...)...)
}

// TypeV2 appends the metric type to a series for RequestV2.
func TypeV2(series wire.Message, kind uint64) []byte {
	return series.Bytes(5, wire.Message{}.Varint(1, kind))
}

// CreatedV2 appends the series-wide start time to a series for RequestV2.
func CreatedV2(series wire.Message, start time.Time) []byte {
	return series.Varint(6, uint64(start.UnixMilli()))
}

// RequestV2 converts the series to remote write 2.0, and returns an uncompressed request.
func RequestV2(series ...[]byte) []byte {
	symbols, refs := wire.Message{}.Bytes(4, nil), map[string]uint64{"": 0}
	var all wire.Message
	for _, s := range series {
		var labels, rest wire.Message
		eachField(s, func(n protowire.Number, whole, message []byte) {
			switch n {
			case 1:
				eachField(message, func(_ protowire.Number, _, text []byte) {
					if _, ok := refs[string(text)]; !ok {
						refs[string(text)], symbols = uint64(len(refs)), symbols.Bytes(4, text)
					}
					labels = protowire.AppendVarint(labels, refs[string(text)])
				})
			case 3, 4: // version 2.0 swaps the field numbers of exemplars and histograms
				rest = rest.Bytes(7-n, message)
			default:
				rest = append(rest, whole...)
			}
		})
		all = all.Bytes(5, append(wire.Message{}.Bytes(1, labels), rest...))
	}
	return append(symbols, all...)
}

// eachField calls f for each field of a valid protobuf message. content is set only for
// length-delimited fields.
func eachField(b []byte, f func(n protowire.Number, whole, content []byte)) {
	for len(b) > 0 {
		n, kind, size := protowire.ConsumeField(b)
		var content []byte
		if kind == protowire.BytesType {
			content, _ = protowire.ConsumeBytes(b[protowire.SizeTag(n):])
		}
		f(n, b[:size], content)
		b = b[size:]
	}
}
