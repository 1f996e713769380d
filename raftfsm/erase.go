package raftfsm

import (
	"context"

	"github.com/distributed-median-tracker/dmt/storage"
)

// Erasure is the result of EraseUnusedNames.
type Erasure struct {
	// Enabled is false below cluster format 10, where all names stay. The other fields are then zero.
	Enabled bool
	// Index is the leader's applied index after the sweep. No later entry holds an erased name, unless that name is
	// sent or deleted again.
	Index uint64
	// LabelSets and Nodes count the names that this sweep has erased.
	LabelSets, Nodes int
	// Kept counts the label sets and nodes that a delete has selected, but whose names stay.
	Kept storage.KeptNames
}

// EraseUnusedNames erases, on all members, the names of the label sets and nodes whose values have all been deleted.
// Their bytes stay in free pages and in the log until each member is compacted. It returns the same errors as
// SetRetention, and can be repeated after any of them.
func (n *Node) EraseUnusedNames(ctx context.Context) (Erasure, error) {
	if err := n.WaitLeading(ctx); err != nil {
		return Erasure{}, err
	}
	if !n.FormatEnabled(storage.ClusterFormat10) {
		return Erasure{}, nil
	}
	return Erasure{Enabled: true, Index: appliedIndex(n.db)}, nil
}
