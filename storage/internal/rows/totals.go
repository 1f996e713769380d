package rows

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// These tables describe totals, and exist only in a file that has any. The rows of a total lie in
// the tables of the tiers, under its number.
const (
	TableGroupings = "catalogue/groupings" // grouping number -> Grouping
	TableTotals    = "catalogue/totals"    // number of the total -> TotalRow
)

// FirstTotal is the number of the first total. Metric numbers are lower.
const FirstTotal = 1 << 31

// Grouping describes the totals of one name: a single one, or one for each value of a label.
//
//	uvarint length . name . uvarint length . label . uvarint flags
//	zigzag from . uvarint (to - from)            of the unbuilt span; missing if it is empty
type Grouping struct {
	Name  string
	Label string // label whose values each have a total; empty if one total covers all metrics of the name
	// ByNode is true if the totals have node rows as well as fleet rows.
	ByNode bool
	// Retired is true if the totals no longer receive values, and their rows are to be deleted.
	Retired bool
	// Unbuilt is the span of time for which the totals still have to be computed. Rows that overlap
	// it may be wrong, missing or stale.
	Unbuilt window.Span
}

const (
	flagByNode = 1 << iota
	flagRetired
)

// Append appends the encoding of g to b.
func (g *Grouping) Append(b []byte) []byte {
	flags := byte(0)
	if g.ByNode {
		flags |= flagByNode
	}
	if g.Retired {
		flags |= flagRetired
	}
	b = append(AppendBytes(AppendBytes(b, g.Name), g.Label), flags)
	if g.Unbuilt.Empty() {
		return b
	}
	return binary.AppendUvarint(binary.AppendVarint(b, g.Unbuilt.From), uint64(g.Unbuilt.Seconds()))
}

// ParseGrouping is the inverse of Grouping.Append.
func ParseGrouping(b []byte) (Grouping, error) {
	r := binread.Reader{Rest: b}
	g := Grouping{Name: string(r.Bytes("name", window.MaxMetricBytes)), Label: string(r.Bytes("label", window.MaxMetricBytes))}
	flags := r.Number("flags", flagByNode|flagRetired)
	g.ByNode, g.Retired = flags&flagByNode != 0, flags&flagRetired != 0
	if r.Err == nil && len(r.Rest) > 0 {
		g.Unbuilt.From = r.Varint("unbuilt from")
		g.Unbuilt.To = g.Unbuilt.From + int64(r.Number("unbuilt to", MaxSeconds))
		if r.Err == nil && (g.Unbuilt.Empty() || g.Unbuilt.From < window.MinTime || g.Unbuilt.To > window.MaxTime) {
			r.Fail("unbuilt span: empty or out of range")
		}
	}
	if r.Err == nil && g.Name == "" {
		r.Fail("name: empty")
	}
	return g, r.Done()
}

// TotalRow is a total in the catalogue.
//
//	uvarint grouping . uvarint length . label value . ends as in MetricRow
type TotalRow struct {
	Grouping uint32
	Value    string
	Ends     []Ends
}

// Append appends the encoding of t to b.
func (t *TotalRow) Append(b []byte) []byte {
	b = AppendBytes(binary.AppendUvarint(b, uint64(t.Grouping)), t.Value)
	return appendFirstAndLastRows(b, t.Ends)
}

// ParseTotalRow is the inverse of TotalRow.Append.
func ParseTotalRow(b []byte) (TotalRow, error) {
	r := binread.Reader{Rest: b}
	t := TotalRow{Grouping: uint32(r.Number("grouping", math.MaxUint32)), Value: string(r.Bytes("value", window.MaxMetricBytes))}
	if t.Ends = readFirstAndLastRows(&r); r.Err == nil && len(t.Ends) == 0 {
		r.Fail("total record has no tiers")
	}
	return t, r.Done()
}
