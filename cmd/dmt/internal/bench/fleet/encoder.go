package fleet

import (
	"math"

	"github.com/klauspost/compress/snappy"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	// pointsPerRequest is the default max_samples_per_send of Prometheus. A request ends
	// with the pod that reaches it.
	pointsPerRequest = 2000

	// zeroThreshold is the default of Prometheus' Go client.
	zeroThreshold = 0x1p-128
)

type seriesID struct{ name, pod, route, service, status string }

// encoder builds remote write 1.0 requests without allocating for each point:
//
//	WriteRequest { 1: TimeSeries }
//	TimeSeries   { 1: Label { 1: name, 2: value }, 4: Histogram }
//	Histogram    { 1: count, 3: sum, 4: schema, 5: zero threshold, 6: zero count,
//	               11: Span { 1: offset, 2: length }, 12: deltas, 15: milliseconds }
type encoder struct {
	done    [][]byte // compressed requests
	request []byte
	points  int // in request

	series, point, inner, deltas []byte // scratch space
}

// add appends a point to the open request. firstBin is the index of h.bins[0].
func (e *encoder) add(id seriesID, h *histogram, firstBin int, unixMs int64) {
	e.series = e.series[:0]
	for _, label := range [...][2]string{
		{"__name__", id.name}, {"instance", id.pod}, {"route", id.route}, {"service", id.service}, {"status", id.status},
	} {
		e.inner = protowire.AppendString(protowire.AppendTag(e.inner[:0], 1, protowire.BytesType), label[0])
		e.inner = protowire.AppendString(protowire.AppendTag(e.inner, 2, protowire.BytesType), label[1])
		e.series = appendBytes(e.series, 1, e.inner)
	}
	e.point = appendVarint(e.point[:0], 1, h.count)
	e.point = appendDouble(e.point, 3, h.sum)
	e.point = appendVarint(e.point, 4, protowire.EncodeZigZag(schema))
	e.point = appendDouble(e.point, 5, zeroThreshold)
	e.point = appendVarint(e.point, 6, 0)
	e.appendBins(h, firstBin)
	e.point = appendVarint(e.point, 15, uint64(unixMs))
	e.series = appendBytes(e.series, 4, e.point)
	e.request = appendBytes(e.request, 1, e.series)
	e.points++
}

// appendBins appends a span for each run of non-empty bins to e.point, and then their deltas.
func (e *encoder) appendBins(h *histogram, firstBin int) {
	e.deltas = e.deltas[:0]
	var previous int64
	gap, length := firstBin, 0
	for i := range binCount + 1 {
		if i < binCount && h.bins[i] > 0 {
			n := int64(h.bins[i])
			e.deltas = protowire.AppendVarint(e.deltas, protowire.EncodeZigZag(n-previous))
			previous = n
			length++
			continue
		}
		if length > 0 {
			e.inner = appendVarint(e.inner[:0], 1, protowire.EncodeZigZag(int64(gap)))
			e.inner = appendVarint(e.inner, 2, uint64(length))
			e.point = appendBytes(e.point, 11, e.inner)
			gap, length = 0, 0
		}
		gap++
	}
	e.point = appendBytes(e.point, 12, e.deltas)
}

// endPod closes the open request if it is full.
func (e *encoder) endPod() {
	if e.points >= pointsPerRequest {
		e.closeRequest()
	}
}

func (e *encoder) closeRequest() {
	e.done = append(e.done, snappy.Encode(nil, e.request))
	e.request, e.points = e.request[:0], 0
}

// drain returns all requests since the last call.
func (e *encoder) drain() [][]byte {
	if e.points > 0 {
		e.closeRequest()
	}
	done := e.done
	e.done = nil
	return done
}

func appendBytes(b []byte, field protowire.Number, v []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), v)
}

func appendVarint(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

func appendDouble(b []byte, field protowire.Number, v float64) []byte {
	return protowire.AppendFixed64(protowire.AppendTag(b, field, protowire.Fixed64Type), math.Float64bits(v))
}
