// Package layout1 reads the tables that state files had before their rows were packed, as in the
// releases 0.1.0 and 0.2.0. Only the migration uses it.
//
//	fleet/W            metric u32 . start i64             -> fleet row
//	nodes/W            start i64 . metric u32 . node u32  -> block of sketches
//	catalogue/series   metric u32 . node u32              -> block of checksummed counters
//	producers          "all"                              -> all producers, checksummed
//
// Integers in keys are big endian, and times have their sign bit flipped. Sketches are in the
// standard encoding.
package layout1

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// ProducersKey is the only key of table producers.
var ProducersKey = []byte("all")

const (
	checksumSize   = 4
	nodeNumberSize = 4
	fleetKeySize   = 12
)

// FleetKey returns the key of a fleet row.
func FleetKey(metric uint32, start int64) []byte {
	return binary.BigEndian.AppendUint64(rows.NumberKey(make([]byte, 0, fleetKeySize), metric), uint64(start)^1<<63)
}

// ParseFleetKey is the inverse of FleetKey.
func ParseFleetKey(key []byte) (metric uint32, start int64, err error) {
	if len(key) != fleetKeySize {
		return 0, 0, fmt.Errorf("key has %d bytes, want %d", len(key), fleetKeySize)
	}
	metric, start = binary.BigEndian.Uint32(key), int64(binary.BigEndian.Uint64(key[4:])^1<<63)
	if start < 2*window.MinTime || start >= window.MaxTime {
		return 0, 0, errors.New("bucket start is out of range")
	}
	return metric, start, nil
}

// ParseFleetRow decodes a fleet row and verifies the row's checksum, but not the sketch's own. The
// result gap is the distance in buckets from the metric's previous row, or 0 for its first row.
//
//	uvarint gap . uvarint size . node set . CRC-32C, u32 LE . sketch
//
// The checksum covers the table name, the key, the preceding bytes and the sketch's last four
// bytes.
func ParseFleetRow(table string, key, value []byte) (row rows.FleetRow, gap int64, err error) {
	r := binread.Reader{Rest: value}
	gap = int64(r.Number("gap", rows.MaxSeconds))
	row.Set = r.Bytes("node set", len(value))
	front := value[:len(value)-len(r.Rest)]
	sum := r.Next("checksum", checksumSize)
	if row.Sketch = r.Rest; len(row.Sketch) < checksumSize {
		r.Fail("sketch is truncated")
		return rows.FleetRow{}, 0, r.Err
	}
	_, err = rows.VerifyChecksum(table, key, slices.Concat(front, row.Sketch[len(row.Sketch)-checksumSize:], sum))
	return row, gap, err
}

// EachRecord verifies a block, and calls fn with the key and value of each of its records. The keys
// are valid until fn returns. The values have checksums of their own.
//
//	uvarint records . per record: uvarint gap to the node before . uvarint size
//	CRC-32C, u32 LE . values
//
// The records' keys differ only in the node number. The block's own key has the greatest node
// number that the block may hold. The checksum covers the table name, the key and the preceding
// bytes.
func EachRecord(table string, key, value []byte, fn func(key, value []byte) error) error {
	if len(key) < nodeNumberSize {
		return fmt.Errorf("key has an invalid length of %d bytes", len(key))
	}
	r := binread.Reader{Rest: value}
	n := r.Number("records", uint64(len(value)/2))
	list := r
	for range 2 * n {
		r.Number("gap or size", math.MaxUint32)
	}
	r.Next("checksum", checksumSize)
	if r.Err != nil {
		return r.Err
	}
	if _, err := rows.VerifyChecksum(table, key, value[:len(value)-len(r.Rest)]); err != nil {
		return err
	}
	own, last := slices.Clone(key), uint64(binary.BigEndian.Uint32(key[len(key)-nodeNumberSize:]))
	for node := uint64(0); n > 0; n, node = n-1, node+1 {
		if node += list.Uvarint("gap"); node > last {
			r.Fail("node %d is greater than the block's key allows", node)
		}
		record := r.Next("value", int(list.Uvarint("size")))
		if r.Err != nil {
			break
		}
		binary.BigEndian.PutUint32(own[len(own)-nodeNumberSize:], uint32(node))
		if err := fn(own, record); err != nil {
			return err
		}
	}
	return r.Done()
}

// ParseSeries reads a record of a block of series.
func ParseSeries(key, value []byte) (rows.SeriesRow, error) {
	if len(key) != 2*nodeNumberSize {
		return rows.SeriesRow{}, fmt.Errorf("key has an invalid length of %d bytes", len(key))
	}
	row := rows.SeriesRow{SeriesKey: rows.SeriesKey{Metric: binary.BigEndian.Uint32(key), Node: binary.BigEndian.Uint32(key[nodeNumberSize:])}}
	payload, err := rows.VerifyChecksum(rows.TableSeries, key, value)
	if err == nil {
		row.Counters, err = rows.ParseCounters(payload)
	}
	return row, err
}
