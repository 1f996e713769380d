package rows

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"iter"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

// FleetRow is the merge of all nodes of a metric in one bucket, and which
// nodes they are, so that an answer says how many it stands for, and who is
// missing, without a look at node rows.
//
//	0
//	+-------------+--------------+----------+-----------------+-----------------+
//	| uvarint gap | uvarint size | node set | CRC-32C, u32 LE | sketch, ends in |
//	|             | of the set   |          |                 | a CRC of its own|
//	+-------------+--------------+----------+-----------------+-----------------+
//
// gap is how many widths back the metric's row before this one starts, 0 for its
// first row. So the rows of a metric are a chain whose end its counters name, and
// a scan knows that no row in its span is missing: not for a flipped key, nor for
// a page that holds what it held before.
//
// The first checksum covers table, key, all before it, and the last four bytes
// of the sketch: the sketch belongs to this key.
type FleetRow struct {
	Gap    uint64
	Set    []byte // see AppendNodeSet
	Sketch []byte
}

// ErrChain says that the chain of a metric's rows is broken.
var ErrChain = errors.New("a row before this one is missing")

// Previous returns the start of the metric's row before the one at start, false for
// its first row.
func (r *FleetRow) Previous(start int64, w window.Width) (int64, bool) {
	return start - int64(r.Gap)*int64(w), r.Gap > 0
}

func fleetChecksum(table string, key, front, sketch []byte) uint32 {
	return crc32.Update(checksum(table, key, front), castagnoli, sketch[len(sketch)-sealSize:])
}

// Append appends the value that is stored for the row under a key.
func (r *FleetRow) Append(b []byte, table string, key []byte) []byte {
	at := len(b)
	b = binary.AppendUvarint(b, r.Gap)
	b = AppendBytes(b, r.Set)
	b = binary.LittleEndian.AppendUint32(b, fleetChecksum(table, key, b[at:], r.Sketch))
	return append(b, r.Sketch...)
}

// MaxGap is more than there are base buckets in all time.
const MaxGap = uint64(window.MaxTime - window.MinTime)

// ParseFleetRow checks the row but for the sketch's own checksum.
func ParseFleetRow(table string, key, value []byte) (FleetRow, error) {
	r := binread.Reader{Rest: value}
	row := FleetRow{Gap: r.Number("gap", MaxGap), Set: r.Bytes("node set", len(value))}
	front := value[:len(value)-len(r.Rest)]
	sum := r.Next("checksum", sealSize)
	switch {
	case r.Err != nil:
		return FleetRow{}, r.Err
	case len(r.Rest) < sealSize:
		return FleetRow{}, errors.New("sketch: cut off")
	}
	row.Sketch = r.Rest
	if binary.LittleEndian.Uint32(sum) != fleetChecksum(table, key, front, row.Sketch) {
		return FleetRow{}, errChecksum
	}
	return row, nil
}

// FleetRowAt is a fleet row with the start of its bucket.
type FleetRowAt struct {
	Start int64
	FleetRow
}

// FleetRows returns the rows of a metric that start in a span, the oldest first, or
// back: the newest first. It ends at the first damaged one, with its start or, where that
// is damaged, the span's. Other rows may be changed meanwhile.
func FleetRows(tx *bbolt.Tx, w window.Width, metric uint32, span window.Span, back bool) iter.Seq2[FleetRowAt, error] {
	return func(yield func(FleetRowAt, error) bool) {
		table := FleetTable(w)
		t := tx.Bucket([]byte(table))
		if t == nil || span.From >= span.To {
			return
		}
		cursor := t.Cursor()
		edge, step := span.From, cursor.Next
		if back {
			edge, step = span.To, cursor.Prev
		}
		key, value := cursor.Seek(FleetKey{Metric: metric, Start: edge}.Append(nil))
		switch {
		case back && key == nil:
			key, value = cursor.Last()
		case back:
			key, value = cursor.Prev()
		}
		for ; key != nil; key, value = step() {
			row := FleetRowAt{Start: span.From}
			k, err := ParseFleetKey(key)
			if err == nil {
				if k.Metric != metric || !span.Contains(k.Start) {
					return
				}
				row.Start = k.Start
				row.FleetRow, err = ParseFleetRow(table, key, value)
			}
			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}
