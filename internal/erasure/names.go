// Package erasure defines the log entry that erases the names of deleted label sets and nodes, and the hashes that
// replace those names in the records of deletes. See "Erasing names" in storage/DESIGN.md.
package erasure

import (
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
)

// MaxNames limits the metrics of an entry, and its nodes. Each needs up to 1.5 KiB while the entry is applied. With
// fewer, a sweep takes more entries, and each holds up the writes while the members reload their catalogues.
const MaxNames = 1 << 18

// MaxNamesBeforeFormat11 is the limit that members of cluster format 10 accept.
const MaxNamesBeforeFormat11 = 1 << 15

// Names lists the metrics and nodes whose names an entry erases, by ascending number.
type Names struct{ Metrics, Nodes []uint32 }

// Append appends
//
//	metrics . nodes        see binread.AppendAscending
func (n Names) Append(b []byte) []byte {
	return binread.AppendAscending(binread.AppendAscending(b, n.Metrics), n.Nodes)
}

// ReadNames decodes the output of Append.
func ReadNames(r *binread.Reader) Names {
	return Names{Metrics: r.Ascending("metrics", MaxNames), Nodes: r.Ascending("nodes", MaxNames)}
}
