package fleet

import (
	"github.com/klauspost/compress/snappy"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/base/wire"
)

const (
	// pointsPerRequest is the number of points at which a request is complete, and equals
	// Prometheus' default max_samples_per_send. A request may exceed it, because the native histograms of one
	// pod are never split.
	pointsPerRequest = 2000

	// zeroThreshold is the width of a native histogram's zero bucket, as in the defaults of
	// Prometheus' Go client.
	zeroThreshold = 0x1p-128
)

type seriesID struct{ name, pod, route, service, status string }

// remoteWriteEncoder builds remote write 1.0 requests without allocating for each point:
//
//	WriteRequest { 1: TimeSeries }
//	TimeSeries   { 1: Label { 1: name, 2: value }, 2: Sample { 1: value, 2: milliseconds }, 4: Histogram }
//	Histogram    { 1: count, 3: sum, 4: schema, 5: zero threshold, 6: zero count,
//	               11: Span { 1: offset, 2: length }, 12: deltas, 15: milliseconds }
type remoteWriteEncoder struct {
	finishedRequests  [][]byte // each is compressed with Snappy
	requestBeingBuilt wire.Message
	openPointCount    int

	seriesBuf, pointBuf, spanBuf, deltasBuf wire.Message // buffers that are reused for the nested protobuf messages
}

// addPoint appends one histogram point to the request that is being built. firstBin is the native
// histogram index of h.bins[0].
func (e *remoteWriteEncoder) addPoint(id seriesID, h *histogram, firstBin int, unixMs int64) {
	e.seriesBuf = appendLabels(e.seriesBuf[:0],
		"__name__", id.name, "instance", id.pod, "route", id.route, "service", id.service, "status", id.status)
	e.pointBuf = e.pointBuf[:0].Varint(1, h.count)
	e.pointBuf = e.pointBuf.Double(3, h.sum)
	e.pointBuf = e.pointBuf.Signed(4, nativeSchema)
	e.pointBuf = e.pointBuf.Double(5, zeroThreshold)
	e.pointBuf = e.pointBuf.Varint(6, 0)
	e.appendBins(h, firstBin)
	e.pointBuf = e.pointBuf.Varint(15, uint64(unixMs))
	e.seriesBuf = e.seriesBuf.Bytes(4, e.pointBuf)
	e.requestBeingBuilt = e.requestBeingBuilt.Bytes(1, e.seriesBuf)
	e.openPointCount++
}

// addSample appends one float sample of the series with the given encoded labels.
func (e *remoteWriteEncoder) addSample(labels []byte, value float64, unixMs int64) {
	e.pointBuf = e.pointBuf[:0].Double(1, value).Varint(2, uint64(unixMs))
	e.seriesBuf = append(e.seriesBuf[:0], labels...).Bytes(2, e.pointBuf)
	e.requestBeingBuilt = e.requestBeingBuilt.Bytes(1, e.seriesBuf)
	e.openPointCount++
	e.closeRequestIfFull()
}

// appendBins appends the bins of h to e.pointBuf, in the encoding of Prometheus' native histograms.
// That encoding lists the ranges of non-empty bins, followed by the delta-encoded counts.
func (e *remoteWriteEncoder) appendBins(h *histogram, firstBin int) {
	e.deltasBuf = e.deltasBuf[:0]
	var previous int64
	gap, length := firstBin, 0
	for i := range binCount + 1 {
		if i < binCount && h.bins[i] > 0 {
			n := int64(h.bins[i])
			e.deltasBuf = protowire.AppendVarint(e.deltasBuf, protowire.EncodeZigZag(n-previous))
			previous = n
			length++
			continue
		}
		if length > 0 {
			e.spanBuf = e.spanBuf[:0].Signed(1, int64(gap))
			e.spanBuf = e.spanBuf.Varint(2, uint64(length))
			e.pointBuf = e.pointBuf.Bytes(11, e.spanBuf)
			gap, length = 0, 0
		}
		gap++
	}
	e.pointBuf = e.pointBuf.Bytes(12, e.deltasBuf)
}

// closeRequestIfFull closes the open request if it has at least pointsPerRequest points.
func (e *remoteWriteEncoder) closeRequestIfFull() {
	if e.openPointCount >= pointsPerRequest {
		e.closeRequest()
	}
}

func (e *remoteWriteEncoder) closeRequest() {
	e.finishedRequests = append(e.finishedRequests, snappy.Encode(nil, e.requestBeingBuilt))
	e.requestBeingBuilt, e.openPointCount = e.requestBeingBuilt[:0], 0
}

// takeRequests closes the open request and returns all requests built since the last call.
func (e *remoteWriteEncoder) takeRequests() [][]byte {
	if e.openPointCount > 0 {
		e.closeRequest()
	}
	done := e.finishedRequests
	e.finishedRequests = nil
	return done
}

// appendLabels appends the labels of a TimeSeries, given as alternating names and values.
func appendLabels(b wire.Message, pairs ...string) []byte {
	var buf [128]byte
	for ; len(pairs) > 0; pairs = pairs[2:] {
		b = b.Bytes(1, wire.Message(buf[:0]).Text(1, pairs[0]).Text(2, pairs[1]))
	}
	return b
}
