// Package layout records the bucket edges of classic histograms. Sketches and checkpoints omit empty
// buckets, but PromQL must return a series for each edge that a sender has.
//
// Each metric with explicit buckets has one Record, which is stored as a mark. Data from before
// cluster format 7 has none. A record only selects the edges to show. No count depends on it.
package layout

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// Period is the time resolution of a record, which is rewritten once in each period. With a
	// longer one, edges remain longer after their last sender has dropped them.
	Period window.Width = 600

	// MaxEdges limits the edges of a layout to those that one query can count.
	MaxEdges = window.MaxCounts

	// maxLayouts and maxNodes keep a record below the size limit of a mark. Smaller limits forget old
	// layouts sooner, and give more nodes the edges of other nodes.
	maxLayouts = 7
	maxNodes   = 64

	keySuffix = "\xfflayout\xff"
)

// Key returns the key of a metric's record.
func Key(m window.Metric) [16]byte {
	sum := sha256.Sum256([]byte(m))
	copy(sum[8:], keySuffix)
	return [16]byte(sum[:16])
}

// IsKey reports whether k is the key of a record.
func IsKey(k [16]byte) bool { return string(k[8:]) == keySuffix }

// Record lists the layouts of one metric.
type Record []layout

type layout struct {
	span  window.Span // from the first to the last period in which it was sent
	edges []float64   // finite and ascending
	nodes []uint64    // hashes of the nodes that sent it; nil if there are more than maxNodes
}

func hashNode(node string) uint64 { return uint64(crc32.ChecksumIEEE([]byte(node))) }

func (l *layout) hasNode(node string) bool {
	return l.nodes == nil || slices.Contains(l.nodes, hashNode(node))
}

// Add records that a node sent at most MaxEdges edges at a Unix time. It retains the slice. A full
// record forgets the layout that ended first.
func (r *Record) Add(node string, at int64, edges []float64) {
	span := window.Span{From: Period.Floor(at), To: Period.Floor(at) + int64(Period)}
	for i := range *r {
		if l := &(*r)[i]; slices.Equal(l.edges, edges) {
			l.span = window.Span{From: min(l.span.From, span.From), To: max(l.span.To, span.To)}
			if !l.hasNode(node) {
				if l.nodes = append(l.nodes, hashNode(node)); len(l.nodes) > maxNodes {
					l.nodes = nil
				}
			}
			return
		}
	}
	// Within a period, prefer more edges, so that partial scrapes do not displace the whole layout.
	*r = append(*r, layout{span, edges, []uint64{hashNode(node)}})
	slices.SortStableFunc(*r, func(a, b layout) int { return cmp.Or(cmp.Compare(b.span.To, a.span.To), len(b.edges)-len(a.edges)) })
	*r = (*r)[:min(len(*r), maxLayouts)]
}

// Edges returns the ascending edges that a node sent within span, or those of all nodes if the node
// has none. The oldest layouts also apply to the time before the record began.
func (r Record) Edges(node string, span window.Span) []float64 {
	began := window.MaxTime
	for _, l := range r {
		began = min(began, l.span.From)
	}
	var own, all []float64
	for _, l := range r {
		// The next period is recorded only with its first point, so allow for the wait.
		if span.From < l.span.To+int64(Period/2) && (l.span.From < span.To || l.span.From == began) {
			all = Union(all, l.edges)
			if node != window.AllNodes && l.hasNode(node) {
				own = Union(own, l.edges)
			}
		}
	}
	if own == nil {
		return all
	}
	return own
}

// Uniform returns the edges that Edges gives for all nodes and any span that begins before until. Later
// spans have none. It returns false if the record has several layouts.
func (r Record) Uniform() (edges []float64, until int64, ok bool) {
	if len(r) != 1 {
		return nil, window.MinTime, len(r) == 0
	}
	return r[0].edges, r[0].span.To + int64(Period/2), true
}

// Union merges two ascending lists of edges. It modifies neither, and may return one of them.
func Union(a, b []float64) []float64 {
	if len(a) == 0 || slices.Equal(a, b) {
		return b
	}
	both := slices.Concat(a, b)
	slices.Sort(both)
	return slices.Compact(both)
}

// Encode returns the layouts one after another. Times are zigzag Unix seconds, an edge is a
// big-endian float64, and the other fields are uvarints.
//
//	+------+----+-------+----------+-------+--------------------+
//	| from | to | edges | edge ... | nodes | CRC-32 of node ... |
//	+------+----+-------+----------+-------+--------------------+
func (r Record) Encode() (b []byte) {
	for _, l := range r {
		b = binary.AppendUvarint(binary.AppendVarint(binary.AppendVarint(b, l.span.From), l.span.To), uint64(len(l.edges)))
		for _, e := range l.edges {
			b = binary.BigEndian.AppendUint64(b, math.Float64bits(e))
		}
		b = binary.AppendUvarint(b, uint64(len(l.nodes)))
		for _, n := range l.nodes {
			b = binary.AppendUvarint(b, n)
		}
	}
	return b
}

// EncodedEdges returns the part of an encoded record that holds the edges of its first layout, or nil.
func EncodedEdges(record []byte) []byte {
	r := binread.Reader{Rest: record}
	r.Varint("from")
	r.Varint("to")
	return r.Next("edge", 8*int(r.Number("edges", MaxEdges)))
}

// Decode is the inverse of Record.Encode. Invalid input gives an empty record, which the next point
// replaces.
func Decode(b []byte) (record Record) {
	for r := (binread.Reader{Rest: b}); len(r.Rest) > 0; {
		l := layout{span: window.Span{From: r.Varint("from"), To: r.Varint("to")}}
		l.edges = make([]float64, r.Number("edges", MaxEdges))
		for i := range l.edges {
			l.edges[i] = math.Float64frombits(r.Uint64("edge"))
			if !(math.Abs(l.edges[i]) <= math.MaxFloat64) || i > 0 && l.edges[i] <= l.edges[i-1] {
				return nil
			}
		}
		for range r.Number("nodes", maxNodes) {
			l.nodes = append(l.nodes, r.Uvarint("node"))
		}
		record = append(record, l)
		if r.Err != nil {
			return nil
		}
	}
	return record
}
