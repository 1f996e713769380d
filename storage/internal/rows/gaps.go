package rows

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// TableGaps stores one Gap per row. The table exists only while it has rows.
const TableGaps = "gaps"

// Gap is a copy of a delta whose values were measured at unknown times within Span. The delta
// itself is stored in the base bucket that ends at Span.To. The key is:
//
//	0          4                  12         20
//	+----------+------------------+----------+
//	| metric,  | Span.To, i64 BE, | serial,  |
//	|  u32 BE  |   sign flipped   |  u64 BE  |
//	+----------+------------------+----------+
//
// The value is:
//
//	uvarint node . uvarint length of Span (s) . compact sketch
type Gap struct {
	Metric, Node uint32
	Span         window.Span
	Serial       uint64 // number of values that the cluster had ingested before the delta; makes the key unique
	Sketch       []byte
}

const gapKeySize = 20

// Key returns the key of the row.
func (g Gap) Key() []byte {
	b := NumberKey(make([]byte, 0, gapKeySize), g.Metric)
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, uint64(g.Span.To)^1<<63), g.Serial)
}

// Append appends the value of the row to b.
func (g Gap) Append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(g.Node))
	return append(binary.AppendUvarint(b, uint64(g.Span.Seconds())), g.Sketch...)
}

// ParseGap is the inverse of Gap.Key and Gap.Append. The sketch aliases payload.
func ParseGap(key, payload []byte) (Gap, error) {
	if len(key) != gapKeySize {
		return Gap{}, fmt.Errorf("key has %d bytes, want %d", len(key), gapKeySize)
	}
	r := binread.Reader{Rest: payload}
	g := Gap{Metric: binary.BigEndian.Uint32(key), Serial: binary.BigEndian.Uint64(key[12:])}
	g.Node = uint32(r.Number("node", math.MaxUint32))
	g.Span.To = int64(binary.BigEndian.Uint64(key[4:]) ^ 1<<63)
	g.Span.From = g.Span.To - int64(r.Number("length", math.MaxUint32))
	g.Sketch = r.Rest
	if g.Span.Empty() {
		r.Fail("gap is empty")
	}
	return g, r.Err
}
