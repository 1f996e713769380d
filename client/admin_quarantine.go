package client

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantine selects values to exclude from queries, or to release again.
type Quarantine struct {
	// Deletion selects values as in Client.Delete. Unlike a delete, a quarantine also covers values
	// that arrive later. If the span has no end, new values stay hidden until a release. The zero
	// Span with all nodes selects all retained per-node data and all future values.
	Deletion
	// Reason explains the request, and By names the requester. Client.Quarantines shows both.
	Reason, By string
}

// Quarantined describes the values that were quarantined or released.
type Quarantined struct {
	Deleted
	// Unchanged is set if the quarantine was already in force, or there was nothing to release.
	Unchanged bool
}

// QuarantineInfo describes a quarantine rule or a release.
type QuarantineInfo struct {
	Metric   window.Metric // may be the text of any selector
	Nodes    []string      // glob patterns, as for window.PatternNodes; empty means all nodes
	From, To time.Time     // span of the rule; a zero time is an open end
	// Release is set if this rule makes some values of an earlier quarantine visible again.
	Release    bool
	Reason, By string
	Since      time.Time
	Index      uint64    // log index of the rule
	Ended      time.Time // time at which the rule ended; zero while it is in force
	Cluster    string    // name of the cluster that has the rule; set only by a gateway
}

// Quarantine excludes the selected values from queries until they are released. A query with the
// Quarantined field set returns them. Quarantine is idempotent, and returns the same errors as
// Delete.
func (c *Client) Quarantine(ctx context.Context, q Quarantine) (*Quarantined, error) {
	return c.sendQuarantineRequest(ctx, q, false)
}

// Release makes the selected values visible again, whichever quarantine covers them. The fleet rows
// are rebuilt from the node rows, and may lose time resolution where fine node rows have expired.
// The result lists such spans in Lost.
func (c *Client) Release(ctx context.Context, q Quarantine) (*Quarantined, error) {
	return c.sendQuarantineRequest(ctx, q, true)
}

func (c *Client) sendQuarantineRequest(ctx context.Context, q Quarantine, release bool) (*Quarantined, error) {
	var r *dmtv1.QuarantineResponse
	done, err := c.sendRemoval(ctx, q.Deletion, func(ctx context.Context, d *dmtv1.DeleteRequest) (_ *Deleted, err error) {
		r, err = callUnary(ctx, c, (*member).Quarantine, q.newRequest(d, release))
		return deletedFromProto(r), err
	})
	if err != nil {
		return nil, err
	}
	return &Quarantined{*done, r.GetUnchanged()}, nil
}

// newRequest adds the fields of q to the selection d.
func (q *Quarantine) newRequest(d *dmtv1.DeleteRequest, release bool) *dmtv1.QuarantineRequest {
	return &dmtv1.QuarantineRequest{
		Metric: d.Metric, Nodes: d.Nodes, NodeSyntax: d.NodeSyntax,
		Last: d.Last, From: d.From, To: d.To, Align: d.Align,
		Release: release, Reason: q.Reason, By: q.By,
	}
}

func (c internalClient) PlanRemoval(ctx context.Context, command any, kind clienthook.RemovalKind) (window.Span, error) {
	q := command.(Quarantine)

	var res *dmtv1.PlanRemovalResponse
	_, err := c.sendRemoval(ctx, q.Deletion, func(ctx context.Context, d *dmtv1.DeleteRequest) (_ *Deleted, err error) {
		request := &dmtv1.PlanRemovalRequest{Request: q.newRequest(d, kind == clienthook.Release), Delete: kind == clienthook.Delete}
		res, err = callUnary(ctx, c.Client, (*member).PlanRemoval, request)
		return new(Deleted), err
	})
	return api.OpenSpanFromProto(res.GetFrom(), res.GetTo()), err
}

// Quarantines lists the quarantine rules in force and the most recently ended ones, in order of
// creation.
func (c *Client) Quarantines(ctx context.Context, read window.Read) ([]QuarantineInfo, error) {
	r, err := callUnary(ctx, c, (*member).Quarantines, &dmtv1.QuarantinesRequest{Read: read.String(), Partial: c.allowPartial()})
	if err != nil {
		return nil, err
	}
	list := make([]QuarantineInfo, len(r.GetQuarantines()))
	for i, q := range r.GetQuarantines() {
		list[i] = QuarantineInfo{
			Metric: window.Metric(q.GetMetric()), Nodes: q.GetNodes(), From: timeFromProto(q.GetFrom()), To: timeFromProto(q.GetTo()),
			Release: q.GetRelease(), Reason: q.GetReason(), By: q.GetBy(),
			Since: q.GetSince().AsTime(), Index: q.GetIndex(), Ended: timeFromProto(q.GetEnded()), Cluster: q.GetCluster(),
		}
	}
	return list, nil
}
