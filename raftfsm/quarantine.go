package raftfsm

import (
	"context"
	"fmt"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantine asks for what is counted for some nodes of a metric in a span, so far
// and from here on, to be set aside, or to be counted again.
type Quarantine struct {
	// Delete says what, as for a delete. A span without end goes on until it is
	// released. All time of every node is all that single nodes are kept for.
	Delete
	// Release ends quarantines instead, whichever are about any of it.
	Release bool
	// Reason and By are kept with it. By is who asks, as far as they say.
	Reason, By string
}

// Quarantine sets values aside on every member: the metric then answers as if it had
// never got them, and window.Query.Quarantined asks about them. A release brings them back,
// all of them, in the buckets that are left of single nodes by then; where the fleet
// had finer ones, they are lost, which the result says, as it does for a quarantine.
// What single nodes are not kept for any more when it is released stays aside.
//
// The same again changes nothing, and says so. Errors are those of Delete, and an
// *window.InputError when too many quarantines are in force.
func (n *Node) Quarantine(ctx context.Context, q Quarantine) (Deleted, error) {
	order := &storage.Quarantine{Deletion: storage.Deletion{Metric: string(q.Metric), Nodes: q.Nodes}, Release: q.Release, Reason: q.Reason, By: q.By}
	var err error
	if order.Span, err = q.Span.At(n.o.Now()); err != nil {
		return Deleted{}, err
	}
	matches, err := n.resolveNodes(ctx, &order.Deletion, q.NodeSyntax)
	if err != nil {
		return Deleted{}, err
	}
	if err := order.Check(); err != nil {
		return Deleted{}, err
	}
	done := "quarantined"
	if q.Release {
		done = "released"
	}
	return n.takeOut(ctx, &order.Deletion, takeOut{
		kind: codec.KindQuarantine, done: done, align: q.Align, older: q.Release, what: quarantineOrder(order), matches: matches,
		encode: func(clockMs int64) []byte { return codec.EncodeQuarantine(clockMs, order) },
	})
}

func tooManyQuarantines() error {
	return &window.InputError{
		Field: "metric", Reason: window.ReasonTooMany, Limit: fmt.Sprint(storage.MaxQuarantines),
		Message: fmt.Sprintf("%d quarantines and partial releases are in force, which is as many as there can be: release some, or let one pattern stand for several", storage.MaxQuarantines),
	}
}

// Quarantines returns the quarantines and releases that are in force at a read
// level, and the last ones that are not any more, in the order of the log, and the
// index it is true of.
func (n *Node) Quarantines(ctx context.Context, read window.Read) ([]storage.Ruling, uint64, error) {
	if err := n.gate(ctx, read, 0); err != nil {
		return nil, 0, err
	}
	list, index := n.db.Rulings()
	return list, index, nil
}
