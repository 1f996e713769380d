package client

import (
	"context"
	"errors"
	"iter"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// NodesStream is like Nodes, but yields the list in parts, so that a very long list is never held
// in memory as a whole. All parts come from one snapshot.
//
// An error ends the sequence and means that the list is incomplete. Before the first part, the
// errors are those of Nodes. After it, the loss of the member yields ErrUnavailable.
func (c *Client) NodesStream(ctx context.Context, metric string, read window.Read) iter.Seq2[[]NodeInfo, error] {
	return func(yield func([]NodeInfo, error) bool) {
		name, err := window.ParseMetric(metric)
		if err != nil {
			yield(nil, newRefusedError(err, ReasonBadMetric))
			return
		}
		request := &dmtv1.NodesRequest{Metric: string(name), Read: read.String()}
		r, err := retryForeground(ctx, c, func(attemptCtx context.Context, m *member) (*responseStream[dmtv1.NodesResponse], error) {
			return openStream(ctx, attemptCtx, m, (*member).NodesStream, request)
		})
		if refused := (*RefusedError)(nil); errors.As(err, &refused) && refused.Reason == connect.CodeUnimplemented.String() {
			yield(c.Nodes(ctx, metric, read)) // fall back for members that predate NodesStream
			return
		}
		if err != nil {
			yield(nil, err)
			return
		}
		defer r.close()
		nodes := 0
		for part := r.first; part.GetAppliedIndex() == 0; {
			infos := nodesFromProto(part.GetNodes())
			nodes += len(infos)
			if !yield(infos, nil) {
				return
			}
			if part, err = r.next(); err != nil {
				c.conn.members.markFailed(r.member)
				yield(nil, truncatedError(ctx, pluralise(uint64(nodes), "node"), err))
				return
			}
		}
	}
}

func nodesFromProto(nodes []*dmtv1.NodeInfo) []NodeInfo {
	infos := make([]NodeInfo, len(nodes))
	for i, n := range nodes {
		infos[i] = NodeInfo{
			Node: n.GetNode(), Count: n.GetCount(),
			First: n.GetFirst().AsTime(), Last: n.GetLast().AsTime(), Buckets: n.GetBuckets(),
		}
	}
	return infos
}
