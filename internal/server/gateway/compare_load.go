package gateway

import (
	"context"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/api/loadcheck"
)

// CompareLoad compares values with those of every cluster, because the gateway's queries add them all up. It leaves
// out the other clusters that deny the caller: a token for writing is often valid in only one.
func (g *Clusters) CompareLoad(ctx context.Context, req *dmtv1.CompareLoadRequest) (*dmtv1.CompareLoadResponse, error) {
	res, err := forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.CompareLoad)
	if err != nil {
		return nil, err
	}

	// Values are sent only if some cluster has others to compare them with, which takes longer.
	timeout := g.cfg.Timeout
	if len(req.GetAdded()) > 0 {
		timeout += writeTimeout
	}

	type outcome struct {
		res *dmtv1.CompareLoadResponse
		err error
	}
	outcomes := inParallel(g.all, func(c *cluster) (o outcome) {
		if c == g.writeTo {
			return o
		}

		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		o.res, o.err = hedge(ctx, c, timeout, nil, func(ctx context.Context, m *member) (*dmtv1.CompareLoadResponse, error) {
			return dmtv1connect.NewTrackerClient(m.transport, m.url.String(), responseLimit).CompareLoad(ctx, req)
		})
		return o
	})

	for i, o := range outcomes {
		switch stateOf(o.err) {
		case api.ClusterOK:
			loadcheck.Merge(res, o.res)
		case api.ClusterDenied:
		default:
			// The client would retry the code Unavailable until its timeout.
			return nil, api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClusterUnavailable, "", g.all[i].name), "%v", o.err)
		}
	}
	return res, nil
}
