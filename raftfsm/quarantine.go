package raftfsm

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantine is a request to hide values from queries, or to release hidden values. It selects the
// values by metric, nodes and time span, and also applies to values that arrive later.
type Quarantine struct {
	// The embedded Delete selects the values to quarantine or release. A quarantine whose span has
	// no end applies until it is released. Values whose node rows have expired cannot be
	// quarantined, even if all time and all nodes are selected.
	Delete
	// Release lifts all quarantines of the selected values instead of adding a quarantine.
	Release bool
	// Reason and By are stored with the rule. By is the self-reported name of the requester.
	Reason, By string
}

// Quarantine hides values from queries on all members, or releases them again. Only queries with
// window.Query.Quarantined see quarantined values.
//
// Both operations rebuild the fleet rows from the node rows. If the node rows of a fine tier have
// expired, the fleet rows of that tier are lost. The result reports this loss. A release cannot
// restore values whose node rows have expired.
//
// Repeating a command changes nothing and sets Deleted.Known. Quarantine returns the same errors as
// Delete, and a *window.InputError if too many quarantines are in effect.
func (n *Node) Quarantine(ctx context.Context, q Quarantine) (Deleted, error) {
	rule := &storage.Quarantine{Deletion: storage.Deletion{Metric: string(q.Metric), Nodes: q.Nodes}, Release: q.Release, Reason: q.Reason, By: q.By}
	var err error
	if rule.Span, err = q.Span.At(n.o.Now()); err != nil {
		return Deleted{}, err
	}
	matches, err := n.resolveNodePatterns(ctx, &rule.Deletion, q.NodeSyntax)
	if err != nil {
		return Deleted{}, err
	}
	if err := rule.Check(); err != nil {
		return Deleted{}, err
	}
	done := "quarantined"
	if q.Release {
		done = "released"
	}
	return n.commitRemoval(ctx, &rule.Deletion, removalCommand{
		kind: codec.KindQuarantine, verbForErrors: done, align: q.Align, allowExpiredNodeRows: q.Release, cacheKey: quarantineCacheKey(rule), nodeMatches: matches,
		encode: func(clockMs int64) []byte { return codec.EncodeQuarantine(clockMs, rule) },
	})
}

func tooManyQuarantinesError() error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(storage.MaxQuarantines),
		Message: fmt.Sprintf("%d quarantines and partial releases are in force, which is the limit: release some, or combine several in one pattern", storage.MaxQuarantines),
	}
}

// Quarantines lists the quarantine and release rules in log order. The list has all active rules,
// and the rules that ended most recently. Quarantines also returns the applied index at which it
// read the list.
func (n *Node) Quarantines(ctx context.Context, read window.Read) ([]storage.Ruling, uint64, error) {
	if err := n.readBarrier(ctx, read, 0); err != nil {
		return nil, 0, err
	}
	list, index := n.db.Rulings()
	return list, index, nil
}
