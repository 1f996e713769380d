// Package rows defines the encoding of the state file: table names, keys, values and checksums.
// Package storage defines their meaning and when they change.
//
// Each kind of value has an Append method or function that encodes it, and a Parse function that
// decodes it. Table hides that records are stored in blocks, and Fleet hides that fleet rows move
// between two tables.
package rows

import (
	"encoding/binary"
	"fmt"
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Names of the tables. The tables of a tier include its width, as in "nodes/10s".
const (
	TableMeta      = "meta"
	TableMetrics   = "catalogue/metrics" // metric number -> name and counters
	TableNodes     = "catalogue/nodes"   // node number -> node ID
	TableSeries    = "catalogue/series"  // metric and node number -> counters of that series
	TableProducers = "producers"         // the deduplication table, with up to 16 producers per value
	// mark key -> the mark's time of last change and its value. Below cluster format 10, the table
	// exists only while there are marks.
	TableMarks = "marks"
	// TableLayouts is like TableMarks, and holds the layout records from cluster format 10 on.
	TableLayouts = "layouts"
	// log index -> a record of the pending list. The table exists only while it has rows.
	TablePending = "pending"
	// hash of a metric name, and serial -> a past delete. The table exists only while it has rows.
	TableDeletes = "deletes"
	PrefixNodes  = "nodes/"
	PrefixFleet  = "fleet/"

	// Package archive describes the tables with this prefix. They exist only in layout 3.
	PrefixArchive        = "archive/"
	TableArchivedMetrics = PrefixArchive + "metrics"
	TableArchivedHashes  = PrefixArchive + "hashes"
)

// NodeTable returns the name of the table of node rows for a bucket width.
func NodeTable(w window.Width) string { return PrefixNodes + w.String() }

// FleetTable returns the name of the table of packed fleet rows.
func FleetTable(w window.Width) string { return PrefixFleet + w.String() }

// RecentTable returns the name of the table of fleet rows that are not packed yet.
func RecentTable(w window.Width) string { return FleetTable(w) + "/recent" }

// TierTables returns the names of all tables of a tier.
func TierTables(w window.Width) []string {
	return []string{NodeTable(w), FleetTable(w), RecentTable(w)}
}

// InBlocks reports whether a table stores its records in blocks, and so must be read through Table.
func InBlocks(table string) bool {
	return table == TableSeries || strings.HasPrefix(table, PrefixArchive) || HoldsSketches(table)
}

// Key identifies a record or a block in a Table. Keys sort by time first, so new buckets are
// appended at the end and expired ones are deleted from the front. The field names describe node
// rows. The types Fleet and Series store other numbers in some of the fields.
//
//	0                8          12         16
//	+----------------+----------+----------+
//	| start, i64 BE, | metric,  |  node,   |
//	|  sign flipped  |  u32 BE  |  u32 BE  |
//	+----------------+----------+----------+
type Key struct {
	Start        int64
	Metric, Node uint32
}

const keySize = 16

// All record keys lie between firstKey and lastKey.
var firstKey, lastKey = Key{Start: math.MinInt64}, keyFromID(math.MaxInt64, math.MaxUint64)

func keyFromID(start int64, id uint64) Key { return Key{start, uint32(id >> 32), uint32(id)} }

func (k Key) metricAndNodeID() uint64 { return uint64(k.Metric)<<32 | uint64(k.Node) }

func (k Key) less(o Key) bool {
	return k.Start < o.Start || k.Start == o.Start && k.metricAndNodeID() < o.metricAndNodeID()
}

// next returns the smallest key after k.
func (k Key) next() Key {
	if k.metricAndNodeID() == math.MaxUint64 {
		return Key{Start: k.Start + 1}
	}
	return keyFromID(k.Start, k.metricAndNodeID()+1)
}

// Append appends the encoding of k to b.
func (k Key) Append(b []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, uint64(k.Start)^1<<63), k.metricAndNodeID())
}

// ParseKey is the inverse of Key.Append.
func ParseKey(b []byte) (Key, error) {
	if len(b) != keySize {
		return Key{}, keySizeError(len(b))
	}
	return keyFromID(int64(binary.BigEndian.Uint64(b)^1<<63), binary.BigEndian.Uint64(b[8:])), nil
}

type keySizeError int

func (e keySizeError) Error() string {
	return fmt.Sprintf("key has %d bytes, want %d", int(e), keySize)
}

// NumberKey appends the key of a metric or node in the catalogue: its number,
// u32 BE.
func NumberKey(b []byte, n uint32) []byte { return binary.BigEndian.AppendUint32(b, n) }
