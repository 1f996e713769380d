// Package erasure defines the log entry that erases the names of deleted label sets and nodes, and the hashes that
// replace those names in the records of deletes. See "Erasing names" in storage/DESIGN.md.
package erasure

import (
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
)

// MaxNames limits the metrics of an entry, and its nodes. Each needs about 1.5 KiB while the entry is applied. With
// fewer, a sweep takes more entries, and each holds up the writes while the members reload their catalogues.
const MaxNames = 1 << 15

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
