package importer

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/wire"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// A request has this many points of each stream before and after its span. More points teach the rules
	// more about the stream's rates and conflicts, and cost the leader more time. A stream that has fallen gets
	// the square of the lead-in. minLeadIn is a scrape and an end.
	leadInPoints  = 16
	leadOutPoints = 4
	minLeadIn     = 2

	// The weight of a request is an upper bound on its decoded size. A request of maxRequestWeight also meets
	// the limits on histograms and on encoded bytes.
	maxRequestWeight = intake.MaxDecodedBytes * 3 / 4
	pointWeight      = 2 << 10
	byteWeight       = maxRequestWeight / (api.MaxRequestBytes * 7 / 8)
)

// batcher packs the tracks of nodes into requests. All streams of a node share each request, because the
// first request that stores a series closes its time to all others.
type batcher struct {
	span         window.Span
	base         window.Width
	targetWeight int
	send         func(ctx context.Context, span window.Span, request []byte, series []*dmtv1.ImportSeries) error

	alone         wire.Message // reused by sendAlone
	pending       wire.Message // has the whole span
	pendingSeries []*dmtv1.ImportSeries
	pendingWeight int
}

func (b *batcher) addNode(ctx context.Context, tracks []track) error {
	cut, weight := cutTracks(tracks, b.span, leadInPoints)
	if weight > b.targetWeight {
		return b.sendAlone(ctx, tracks, b.span)
	}

	if b.pendingWeight+weight > b.targetWeight {
		if err := b.flush(ctx); err != nil {
			return err
		}
	}
	for _, t := range cut {
		b.pending = appendTrack(b.pending, t)
	}
	b.pendingSeries = appendExamined(b.pendingSeries, cut)
	b.pendingWeight += weight
	return nil
}

func (b *batcher) flush(ctx context.Context) error {
	request, series := b.pending, b.pendingSeries
	b.pendingSeries = nil
	b.pending, b.pendingWeight = b.pending[:0], 0
	if len(request) == 0 {
		return nil
	}
	return b.send(ctx, b.span, request, series)
}

// sendAlone sends a large node in parts of time, the newest first.
func (b *batcher) sendAlone(ctx context.Context, tracks []track, span window.Span) error {
	// A node with thousands of streams has no room for a full lead-in.
	leadIn := leadInPoints
	for leadIn > minLeadIn && weighMargins(tracks, span, leadIn) > maxRequestWeight/2 {
		leadIn /= 2
	}
	cut, weight := cutTracks(tracks, span, leadIn)

	// Each part repeats the margins, so it should be several times their size.
	middle := floorToCut((span.From+span.To)/2, b.base)
	if middle <= span.From && weight > maxRequestWeight {
		middle = b.base.Floor((span.From + span.To) / 2)
	}
	if middle > span.From && weight > min(max(b.targetWeight, 8*weighMargins(tracks, span, leadIn)), maxRequestWeight) {
		if err := b.sendAlone(ctx, tracks, window.Span{From: middle, To: span.To}); err != nil {
			return err
		}
		return b.sendAlone(ctx, tracks, window.Span{From: span.From, To: middle})
	}

	switch {
	case len(cut) == 0:
		return nil
	case weight > maxRequestWeight:
		return fmt.Errorf("the %d histograms of the node %q do not fit into one request; leave out this name, or select fewer by their labels",
			len(cut), cut[0].Node)
	}

	b.alone = b.alone[:0]
	for _, t := range cut {
		b.alone = appendTrack(b.alone, t)
	}
	return b.send(ctx, span, b.alone, appendExamined(nil, cut))
}

// mayCutAnywhere reports whether a node is so large that sendAlone may cut it between multiples of replay.Alignment.
func mayCutAnywhere(tracks []track, span window.Span) bool {
	isTooHeavy := func(from, to int64) bool {
		_, weight := cutTracks(tracks, span.Intersect(window.Span{From: from, To: to}), leadInPoints)
		return weight > maxRequestWeight
	}
	if !isTooHeavy(span.From, span.To) {
		return false
	}

	// Only a part of under twice the alignment lacks a multiple in its first half.
	for from := floorToCut(span.From, 1); from < span.To; from += minSliceSeconds {
		if isTooHeavy(from, from+2*minSliceSeconds) {
			return true
		}
	}
	return false
}

func appendExamined(series []*dmtv1.ImportSeries, tracks []track) []*dmtv1.ImportSeries {
	isListed := map[*dmtv1.ImportSeries]bool{nil: true}
	for _, t := range tracks {
		if !isListed[t.examined] {
			isListed[t.examined] = true
			series = append(series, t.examined)
		}
	}
	return series
}

// cutTracks returns the points of a span with their margins, and their weight. It returns nothing if the span
// itself has no point.
func cutTracks(tracks []track, span window.Span, leadIn int) (cut []track, weight int) {
	isEmpty := true
	for _, t := range tracks {
		before, within, after := t.split(span, leadIn)
		isEmpty = isEmpty && len(within) == 0

		t.points = before[:len(before)+len(within)+len(after)]
		if len(t.points) > 0 {
			cut = append(cut, t)
			weight += t.weigh(t.points)
		}
	}

	if isEmpty {
		return nil, 0
	}
	return cut, weight
}

func weighMargins(tracks []track, span window.Span, leadIn int) (weight int) {
	for _, t := range tracks {
		before, _, after := t.split(span, leadIn)
		weight += t.weigh(before) + t.weigh(after)
	}
	return weight
}

// split returns the points of a span and its margins, which are adjacent parts of t.points.
func (t *track) split(span window.Span, leadIn int) (before, within, after []point) {
	from, to := t.indexAfter(span.From*1000), t.indexAfter(span.To*1000)
	leadOut := min(leadOutPoints, leadIn/2)
	switch {
	case from == to: // the stream only says something about the others
		leadIn, leadOut = minLeadIn, min(1, from)
	case t.hasFallen && leadIn > minLeadIn:
		leadIn *= leadIn
	}
	return t.points[max(0, from-leadIn):from], t.points[from:to], t.points[to:min(to+leadOut, len(t.points))]
}

func (t *track) weigh(points []point) (weight int) {
	const labelOverheadBytes = 8

	for i, p := range points {
		size := len(p.encoded)
		if i == 0 || p.isEnd() {
			size += int(t.labels.ByteSize()) + labelOverheadBytes*t.labels.Len()
		}
		weight += max(pointWeight+len(t.Metric)+intake.BucketBytes*p.buckets, byteWeight*size)
	}
	return weight
}
