package raftfsm

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantine is a request to exclude from queries the past and future values of some nodes of a
// metric within a span, or to release them.
type Quarantine struct {
	// Delete selects the values. A quarantine whose span has no end applies until it is released.
	// Selecting all time and all nodes covers all values that still have node rows.
	Delete
	// Release lifts all quarantines of the selected values instead of adding a quarantine.
	Release bool
	// Reason and By are stored with the rule. By is the self-reported name of the requester.
	Reason, By string
}

// Quarantine excludes values from queries on all members; only queries with
// window.Query.Quarantined see them. A release restores the values, at the time resolution of the
// node rows that remain by then. Both operations discard fleet rows that are finer than the
// remaining node rows, which the result reports. Values whose node rows have expired stay
// quarantined after a release.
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

// Quarantines returns the active quarantine and release rules and the most recently ended rules, in
// log order, with the applied index of the result.
func (n *Node) Quarantines(ctx context.Context, read window.Read) ([]storage.Ruling, uint64, error) {
	if err := n.readBarrier(ctx, read, 0); err != nil {
		return nil, 0, err
	}
	list, index := n.db.Rulings()
	return list, index, nil
}
