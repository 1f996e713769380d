package stream

import (
	"encoding/binary"
	"math"
	"math/bits"
)

// The last histogram of a checkpoint has all bucket edges of its point in one piece, its layout. The
// layout is the same bytes in all checkpoints with these buckets, so the state file stores it once,
// and the compression of log entries removes the repetitions. A checkpoint in memory remains
// complete, and no rule depends on the layout.

// maxLayoutEdges limits a layout. A larger histogram lists only the edges of its non-empty buckets.
// With a larger limit, more time goes into empty buckets.
const maxLayoutEdges = 256

// newHistogramWithLayout returns the histogram of a cumulative point, with its layout if that is to be stored.
func newHistogramWithLayout(p *Point) (histogram, error) {
	h, err := newHistogram(*p)
	if p.Explicit != nil && len(p.Explicit.Edges) <= maxLayoutEdges {
		h.layout = p.Explicit.Edges
	}
	return h, err
}

// appendWithLayout is like appendTo, but uses kind 29 if h has a layout. Its rest is as follows, with
// one more count than edges. Numbers without a size are minimal uvarints.
//
//	+-------+-----------------------+-----------+
//	| edges | edge, float64 BE, ... | count ... |
//	+-------+-----------------------+-----------+
func (h *histogram) appendWithLayout(b []byte) []byte {
	if len(h.layout) == 0 {
		return h.appendTo(b)
	}
	b = binary.AppendUvarint(h.appendSummary(b, layoutKind), uint64(len(h.layout)))
	for _, edge := range h.layout {
		b = binary.BigEndian.AppendUint64(b, math.Float64bits(withoutNegativeZero(edge)))
	}
	// A bucket that spans several buckets of the layout is empty, so its count applies to each.
	buckets, i := &h.explicitBuckets, 0
	for _, edge := range h.layout {
		b = binary.AppendUvarint(b, buckets.counts[i])
		if i < len(buckets.edges) && buckets.edges[i] == edge {
			i++
		}
	}
	return binary.AppendUvarint(b, buckets.counts[i])
}

// readHistogramWithLayout decodes a histogram written by appendWithLayout.
func (r *decoder) readHistogramWithLayout() histogram {
	if len(r.Rest) == 0 || r.Rest[0]&kindMask != layoutKind {
		return r.readHistogram()
	}
	h, _ := r.readSummary()
	edges := r.readLayout()
	n := len(edges) / 8
	h.layout, h.explicitBuckets = r.binBuffer.allocLayout(n)
	low, left := math.Inf(-1), uint64(maxTotalCount)
	for i := range n + 1 {
		high := math.Inf(1)
		if i < n {
			high = math.Float64frombits(binary.BigEndian.Uint64(edges[8*i:]))
			h.layout[i] = high
		}
		r.failUnless(low < high && (high != 0 || !math.Signbit(high)))
		h.explicitBuckets.appendBucket(low, high, r.readCount(&left))
		low = high
	}
	return h
}

func (r *decoder) readLayout() []byte {
	n := r.Number("edges", maxLayoutEdges)
	r.failUnless(n > 0)
	return r.Next("edge", 8*int(n))
}

// EncodedLayout returns the part of a checkpoint that holds the edges of its layout, or nil. It does
// not validate the checkpoint.
func EncodedLayout(checkpoint []byte) []byte {
	_, body := Split(checkpoint)
	r := newDecoder(body)
	skipNumbers := func(n int) {
		for range n {
			r.Uvarint("time")
		}
	}
	switch version := r.Byte("version"); version {
	case cumulativeVersion:
		skipNumbers(3)
	case scrapedVersion, scrapedExtendedVersion:
		skipNumbers(2)
		r.Uint64("replica")
		skipNumbers(1)
		if version == scrapedExtendedVersion {
			skipNumbers(2)
		}
	default:
		return nil
	}
	first := r.Byte("kind and flags")
	if first&kindMask != layoutKind {
		return nil
	}
	r.Next("summary", 8*bits.OnesCount8(first&^kindMask))
	return r.readLayout()
}

// withoutLayout returns a checkpoint body without its layout. It returns an invalid body unchanged.
func withoutLayout(body []byte) []byte {
	if s, exists, _ := decodeScrapedState(body); exists {
		s.lastHistogram.layout = nil
		return s.encode()
	}
	processes, _ := decodeProcessStates(body)
	if len(processes) == 0 {
		return body
	}
	processes[0].lastHistogram.layout = nil
	return encodeProcessStates(processes)
}
