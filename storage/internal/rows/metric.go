package rows

import (
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// ShadowMark is the name prefix of a shadow, the hidden metric that holds another metric's
// quarantined values. No valid metric name begins with it.
const ShadowMark = "!"

// PlaceholderMark and its number are the name of a metric whose own name is erased. Such a metric has no values. It
// counts as a shadow, so no selector or listing reaches it.
const PlaceholderMark = ShadowMark + ShadowMark

// IsPlaceholder reports whether a name begins with PlaceholderMark.
func IsPlaceholder(name string) bool { return strings.HasPrefix(name, PlaceholderMark) }

// MaxTiers bounds the tiers of a cluster.
const MaxTiers = 64

// MaxSeconds is the length of the supported time range, in seconds.
const MaxSeconds = uint64(window.MaxTime - window.MinTime)

// Ends is the time range of a metric's fleet rows in one tier: the start times of the first and the
// last row. The range does not shrink when rows expire.
type Ends struct {
	Exists      bool // the tier has or had rows of the metric
	First, Last int64
}

// Extend widens e to include a row at start.
func (e *Ends) Extend(start int64) {
	if !e.Exists {
		*e = Ends{true, start, start}
	}
	e.First, e.Last = min(e.First, start), max(e.Last, start)
}

// Clip narrows span to the times from e.First to e.Last inclusive, in which rows may start.
func (e Ends) Clip(span window.Span) window.Span {
	if !e.Exists {
		return window.Span{}
	}
	return window.Span{From: max(span.From, e.First), To: min(span.To, e.Last+1)}
}

// CheckNoneSkipped detects that a metric's first or last fleet row has been lost. Pass the span
// that was given to FleetCursor.Advance, and its results. If it skipped e.First or
// e.Last, the result is that time and true. The span must not include expired rows.
//
// The links between blocks cannot reveal a lost disk write, because the older blocks are validly
// linked too. Ends can, because it is stored on another page.
func (e Ends) CheckNoneSkipped(span window.Span, next int64, found bool) (start int64, ok bool) {
	if found {
		span.To = next
	}
	if span.Contains(e.First) {
		return e.First, e.Exists
	}
	return e.Last, e.Exists && span.Contains(e.Last)
}

// MetricRow is the catalogue record of a metric. Its encoding has one line here for each section:
//
//	uvarint length . name . uvarint nodes . counters
//	uvarint tiers . per tier: 0, or 1 . zigzag first . uvarint (last - first)
//	uvarint low-resolution spans . per span: uvarint tier . zigzag from . uvarint (to - from)
//
// The second section holds the field Ends, and the third the field LowResolutionSpans. The oldest
// files lack Ends; EndsOf then uses the counters' First and Last for the base tier. A metric whose
// values were all deleted keeps its number, but has no nodes and no low-resolution spans.
type MetricRow struct {
	Name  string
	Nodes uint32 // number of nodes that ever sent a value of the metric
	Counters
	Ends               []Ends
	LowResolutionSpans []LowResolutionSpan
}

// EndsOf returns the time range of the metric's fleet rows in a tier.
func (m *MetricRow) EndsOf(tier int) Ends {
	switch {
	case tier < len(m.Ends):
		return m.Ends[tier]
	case tier == 0 && len(m.Ends) == 0 && m.Count > 0:
		return Ends{true, m.First, m.Last}
	}
	return Ends{}
}

// Append appends the encoding of m to b.
func (m *MetricRow) Append(b []byte) []byte {
	b = binread.AppendBytes(b, m.Name)
	b = binary.AppendUvarint(b, uint64(m.Nodes))
	b = m.Counters.Append(b)
	if len(m.Ends) == 0 {
		return b
	}
	b = appendRowTimeRanges(b, m.Ends)
	if len(m.LowResolutionSpans) > 0 {
		b = appendLowResolutionSpans(b, m.LowResolutionSpans)
	}
	return b
}

func appendRowTimeRanges(b []byte, ends []Ends) []byte {
	b = binary.AppendUvarint(b, uint64(len(ends)))
	for _, e := range ends {
		if !e.Exists {
			b = append(b, 0)
			continue
		}
		b = binary.AppendVarint(append(b, 1), e.First)
		b = binary.AppendUvarint(b, uint64(e.Last-e.First))
	}
	return b
}

// LowResolutionSpan is a span in which a metric has lost its finer tiers. That happens when a node
// is deleted or quarantined after its node rows in those tiers have expired. The node's values can
// then no longer be removed from the fleet rows of those tiers, so queries ignore these rows.
//
// The span is aligned to the buckets of Tier. A metric's spans are disjoint and ascending, and
// depend only on the Raft log.
type LowResolutionSpan struct {
	Span window.Span
	Tier int // index of the finest tier that queries may still read in Span
}

func appendLowResolutionSpans(b []byte, spans []LowResolutionSpan) []byte {
	b = binary.AppendUvarint(b, uint64(len(spans)))
	for _, h := range spans {
		b = binary.AppendUvarint(b, uint64(h.Tier))
		b = binary.AppendVarint(b, h.Span.From)
		b = binary.AppendUvarint(b, uint64(h.Span.To-h.Span.From))
	}
	return b
}

func readLowResolutionSpans(r *binread.Reader) (spans []LowResolutionSpan) {
	if len(r.Rest) == 0 {
		return nil
	}
	n := r.Number("low-resolution spans", uint64(len(r.Rest)))
	if r.Err == nil && n == 0 {
		r.Fail("low-resolution spans: section is present but empty")
	}
	for range n {
		h := LowResolutionSpan{Tier: int(r.Number("tier of a low-resolution span", MaxTiers-1))}
		h.Span.From = r.Varint("start of a low-resolution span")
		h.Span.To = h.Span.From + int64(r.Number("length of a low-resolution span", MaxSeconds))
		if r.Err == nil && (h.Tier == 0 || h.Span.From >= h.Span.To || len(spans) > 0 && spans[len(spans)-1].Span.To > h.Span.From) {
			r.Fail("low-resolution spans: out of order")
		}
		spans = append(spans, h)
	}
	return spans
}

func readRowTimeRanges(r *binread.Reader) (ends []Ends) {
	if len(r.Rest) == 0 {
		return nil
	}
	n := r.Number("tiers", MaxTiers)
	if r.Err == nil && n == 0 {
		r.Fail("tiers: section is present but empty")
	}
	ends = make([]Ends, 0, min(n, MaxTiers))
	for range n {
		e := Ends{Exists: r.Number("rows", 1) == 1}
		if e.Exists {
			e.First = r.Varint("first row")
			e.Last = e.First + int64(r.Number("last row", MaxSeconds))
		}
		ends = append(ends, e)
	}
	return ends
}

// ParseMetricRow decodes the catalogue record of a metric.
func ParseMetricRow(b []byte) (MetricRow, error) {
	r := binread.Reader{Rest: b}
	m := MetricRow{Name: string(r.Bytes("name", len(ShadowMark)+window.MaxMetricBytes)), Nodes: uint32(r.Number("nodes", math.MaxUint32))}
	m.Counters = readCounters(&r)
	m.Ends = readRowTimeRanges(&r)
	m.LowResolutionSpans = readLowResolutionSpans(&r)
	if r.Err == nil && m.Count == 0 && m.Nodes > 0 {
		r.Fail("metric has %d nodes but no values", m.Nodes)
	}
	if r.Err == nil && m.Name == "" {
		r.Fail("name: empty")
	}
	return m, r.Done()
}

// ParseNodeRow decodes the catalogue record of a node, which is its ID.
func ParseNodeRow(b []byte) (string, error) {
	if len(b) == 0 || len(b) > window.MaxNodeBytes {
		return "", fmt.Errorf("node id has an invalid length of %d bytes", len(b))
	}
	return string(b), nil
}
