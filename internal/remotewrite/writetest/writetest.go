// Package writetest writes requests for tests as Prometheus sends them by remote write,
// from what its client library counts. Series are built in the form of version 1.0.
package writetest

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/klauspost/compress/snappy"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protowire"
)

// Folded returns the body of a request with some series.
func Folded(series ...[]byte) []byte { return snappy.Encode(nil, Request(series...)) }

// Request returns a request with some series, before it is compressed.
func Request(series ...[]byte) []byte {
	var b []byte
	for _, s := range series {
		b = appendMessage(b, 1, s)
	}
	return b
}

// Labels returns the start of a series, with names and values in turns.
func Labels(pairs ...string) []byte {
	var b []byte
	for i := 0; i < len(pairs); i += 2 {
		l := appendMessage(nil, 1, []byte(pairs[i]))
		b = appendMessage(b, 1, appendMessage(l, 2, []byte(pairs[i+1])))
	}
	return b
}

// Sample appends a single value to a series.
func Sample(series []byte, at time.Time, v float64) []byte {
	s := appendFloat(nil, 1, v)
	return appendMessage(series, 2, appendNumber(s, 2, uint64(at.UnixMilli())))
}

// Histogram appends a native histogram to a series, and fields that are not in h.
func Histogram(series []byte, at time.Time, h *dto.Histogram, more ...byte) []byte {
	b := appendNumber(nil, 1, h.GetSampleCount())
	b = appendFloat(b, 3, h.GetSampleSum())
	b = appendNumber(b, 4, protowire.EncodeZigZag(int64(h.GetSchema())))
	b = appendFloat(b, 5, h.GetZeroThreshold())
	b = appendNumber(b, 6, h.GetZeroCount())
	b = appendBuckets(b, 8, h.GetNegativeSpan(), h.GetNegativeDelta())
	b = appendBuckets(b, 11, h.GetPositiveSpan(), h.GetPositiveDelta())
	b = appendNumber(b, 15, uint64(at.UnixMilli()))
	return appendMessage(series, 4, append(b, more...))
}

func appendBuckets(b []byte, spans protowire.Number, list []*dto.BucketSpan, deltas []int64) []byte {
	for _, s := range list {
		span := appendNumber(nil, 1, protowire.EncodeZigZag(int64(s.GetOffset())))
		b = appendMessage(b, spans, appendNumber(span, 2, uint64(s.GetLength())))
	}
	var packed []byte
	for _, d := range deltas {
		packed = protowire.AppendVarint(packed, protowire.EncodeZigZag(d))
	}
	return appendMessage(b, spans+1, packed)
}

func appendMessage(b []byte, n protowire.Number, m []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, n, protowire.BytesType), m)
}

func appendNumber(b []byte, n protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, n, protowire.VarintType), v)
}

func appendFloat(b []byte, n protowire.Number, v float64) []byte {
	return protowire.AppendFixed64(protowire.AppendTag(b, n, protowire.Fixed64Type), math.Float64bits(v))
}

// Classic returns the series of a classic histogram at one time: its buckets, sum and count.
// pairs are the labels besides the name.
func Classic(name string, at time.Time, h *dto.Histogram, pairs ...string) (series [][]byte) {
	add := func(suffix string, v float64, le ...string) {
		series = append(series, Sample(Labels(slices.Concat([]string{"__name__", name + suffix}, pairs, le)...), at, v))
	}
	for _, b := range h.GetBucket() {
		add("_bucket", float64(b.GetCumulativeCount()), "le", fmt.Sprint(b.GetUpperBound()))
	}
	add("_bucket", float64(h.GetSampleCount()), "le", "+Inf")
	add("_sum", h.GetSampleSum())
	add("_count", float64(h.GetSampleCount()))
	return series
}

// CustomBuckets appends a native histogram with the buckets of a classic one to a series, and
// fields that are not in h.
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
	return Histogram(series, at, custom, append(appendMessage(nil, 16, edges), more...)...)
}

// TypeV2 appends the metric type to a series for RequestV2.
func TypeV2(series []byte, kind uint64) []byte {
	return appendMessage(series, 5, appendNumber(nil, 1, kind))
}

// CreatedV2 appends the start of all its samples to a series for RequestV2.
func CreatedV2(series []byte, start time.Time) []byte {
	return appendNumber(series, 6, uint64(start.UnixMilli()))
}

// RequestV2 is Request for remote write 2.0.
func RequestV2(series ...[]byte) []byte {
	symbols, refs := appendMessage(nil, 4, nil), map[string]uint64{"": 0}
	var all []byte
	for _, s := range series {
		var labels, rest []byte
		eachField(s, func(n protowire.Number, whole, message []byte) {
			switch n {
			case 1:
				eachField(message, func(_ protowire.Number, _, text []byte) {
					if _, ok := refs[string(text)]; !ok {
						refs[string(text)], symbols = uint64(len(refs)), appendMessage(symbols, 4, text)
					}
					labels = protowire.AppendVarint(labels, refs[string(text)])
				})
			case 3, 4: // exemplars and histograms have swapped their numbers
				rest = appendMessage(rest, 7-n, message)
			default:
				rest = append(rest, whole...)
			}
		})
		all = appendMessage(all, 5, append(appendMessage(nil, 1, labels), rest...))
	}
	return append(symbols, all...)
}

// eachField calls f with each field of a valid message, and its content if it has a length.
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
