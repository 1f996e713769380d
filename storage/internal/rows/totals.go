package rows

import (
	"encoding/binary"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// These tables describe the totals, and exist only if the file has totals. The sketches of a total
// are stored like a metric's, with the total's number as the metric number.
const (
	TableTotalSets = "catalogue/groupings" // number of a set of totals -> its description, a TotalSet
	TableTotals    = "catalogue/totals"    // number of the total -> TotalRow
)

// FirstTotal is the number of the first total. Metric numbers are lower.
const FirstTotal = 1 << 31

// TotalSet describes a set of totals for one metric name. The set has one total for each combination
// of values of some labels. The encoding is:
//
//	uvarint length . name . uvarint length . label . uvarint flags
//	zigzag from . uvarint (to - from)            the span Unbuilt; omitted if it is empty
type TotalSet struct {
	Name string
	// Label holds the names of the labels, separated by spaces. If it is empty, the name has a single total.
	Label string
	// AcrossTargets is true if the labels are all but those that identify the target. It needs cluster
	// format 7. Any other set with several labels needs format 9.
	AcrossTargets bool
	// ByNode is true if the totals have node rows as well as fleet rows.
	ByNode bool
	// Retired is true if the totals no longer receive values, and their rows are to be deleted.
	Retired bool
	// Unbuilt is the span for which the totals have not been computed yet. Their rows in that span
	// may be wrong or missing.
	Unbuilt window.Span
}

const (
	flagByNode = 1 << iota
	flagRetired
	flagAcrossTargets
)

// Append appends the encoding of g to b.
func (g *TotalSet) Append(b []byte) []byte {
	flags := byte(0)
	if g.ByNode {
		flags |= flagByNode
	}
	if g.Retired {
		flags |= flagRetired
	}
	if g.AcrossTargets {
		flags |= flagAcrossTargets
	}
	b = append(binread.AppendBytes(binread.AppendBytes(b, g.Name), g.Label), flags)
	if g.Unbuilt.Empty() {
		return b
	}
	return binary.AppendUvarint(binary.AppendVarint(b, g.Unbuilt.From), uint64(g.Unbuilt.Seconds()))
}

// ParseTotalSet is the inverse of TotalSet.Append.
func ParseTotalSet(b []byte) (TotalSet, error) {
	r := binread.Reader{Rest: b}
	g := TotalSet{Name: string(r.Bytes("name", window.MaxMetricBytes)), Label: string(r.Bytes("label", window.MaxMetricBytes))}
	flags := r.Number("flags", flagByNode|flagRetired|flagAcrossTargets)
	g.ByNode, g.Retired, g.AcrossTargets = flags&flagByNode != 0, flags&flagRetired != 0, flags&flagAcrossTargets != 0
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

// TotalRow is the catalogue record of a total. It holds the number of the total's TotalSet, its
// label values separated by NUL, and the time range of its rows in each tier.
//
//	uvarint TotalSet . uvarint length . Value . Ends, encoded as in MetricRow
type TotalRow struct {
	TotalSet uint32
	Value    string
	Ends     []Ends
}

// maxTotalValueBytes allows for the label values of a metric, and a separator for each label of the set.
const maxTotalValueBytes = 2 * window.MaxMetricBytes

// Append appends the encoding of t to b.
func (t *TotalRow) Append(b []byte) []byte {
	b = binread.AppendBytes(binary.AppendUvarint(b, uint64(t.TotalSet)), t.Value)
	return appendRowTimeRanges(b, t.Ends)
}

// ParseTotalRow is the inverse of TotalRow.Append.
func ParseTotalRow(b []byte) (TotalRow, error) {
	r := binread.Reader{Rest: b}
	t := TotalRow{TotalSet: uint32(r.Number("total set", math.MaxUint32)), Value: string(r.Bytes("value", maxTotalValueBytes))}
	if t.Ends = readRowTimeRanges(&r); r.Err == nil && len(t.Ends) == 0 {
		r.Fail("total record has no tiers")
	}
	return t, r.Done()
}
