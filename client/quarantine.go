package client

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Quarantine says which values are not to be trusted, or are after all.
type Quarantine struct {
	// Deletion chooses them as for a delete, but those that arrive later too: a span
	// without end is in force until it is released. The zero Span of every node is all
	// that is kept of single nodes, and all to come.
	Deletion
	// Reason and By, who asks, are shown by the list of quarantines.
	Reason, By string
}

// Quarantined says what was set aside, or counts again.
type Quarantined struct {
	Deleted
	// Unchanged says that it was in force already, or that there was nothing to
	// release.
	Unchanged bool
}

// QuarantineInfo is an order that was given.
type QuarantineInfo struct {
	Metric   window.Metric
	Nodes    []string  // globs, as for window.PatternNodes; none is every node
	From, To time.Time // a zero time is an open end
	// Release says that this is a release, which excepts a part of a quarantine that
	// was given before it.
	Release    bool
	Reason, By string
	Since      time.Time
	Index      uint64    // of its log entry
	Ended      time.Time // the zero time while it is in force
}

// Quarantine sets values of a metric aside: it is answered as if it had never got
// them, until they are released, and a query with Quarantined asks about them. The
// same again changes nothing. Errors are those of Delete.
func (c *Client) Quarantine(ctx context.Context, q Quarantine) (*Quarantined, error) {
	return c.quarantine(ctx, q, false)
}

// Release lets values count again that are quarantined, whichever quarantine they
// are in. Where the answers for all nodes together had finer buckets than single nodes have by
// now, those are lost, as Lost says.
func (c *Client) Release(ctx context.Context, q Quarantine) (*Quarantined, error) {
	return c.quarantine(ctx, q, true)
}

func (c *Client) quarantine(ctx context.Context, q Quarantine, release bool) (*Quarantined, error) {
	metric, err := window.ParseMetric(q.Metric)
	if err != nil {
		return nil, refusal(err, ReasonBadMetric)
	}
	report, err := c.resolveNodes(ctx, &q.Deletion)
	if err != nil {
		return nil, err
	}
	request := &dmtv1.QuarantineRequest{Metric: string(metric), Align: q.align(), Release: release, Reason: q.Reason, By: q.By}
	request.Nodes, request.NodeSyntax = api.NodesToProto(q.NodeSyntax, q.Nodes)
	request.Last, request.From, request.To = q.times()
	r, err := call(ctx, c, (*member).Quarantine, request)
	if err != nil {
		return nil, err
	}
	done := &Quarantined{*deletedFrom(r), r.GetUnchanged()}
	report(&done.Deleted)
	return done, nil
}

// Quarantines lists what is in force, and the last orders that are not any more, in
// the order in which they were given.
func (c *Client) Quarantines(ctx context.Context, read window.Read) ([]QuarantineInfo, error) {
	r, err := call(ctx, c, (*member).Quarantines, &dmtv1.QuarantinesRequest{Read: read.String()})
	if err != nil {
		return nil, err
	}
	list := make([]QuarantineInfo, len(r.GetQuarantines()))
	for i, q := range r.GetQuarantines() {
		list[i] = QuarantineInfo{
			Metric: window.Metric(q.GetMetric()), Nodes: q.GetNodes(), From: openTime(q.GetFrom()), To: openTime(q.GetTo()),
			Release: q.GetRelease(), Reason: q.GetReason(), By: q.GetBy(), Since: q.GetSince().AsTime(), Index: q.GetIndex(), Ended: openTime(q.GetEnded()),
		}
	}
	return list, nil
}
