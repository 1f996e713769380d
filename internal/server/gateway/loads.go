package gateway

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/ledger"
)

// WriteLoads forwards a change of the ledger of loads.
func (g *Clusters) WriteLoads(ctx context.Context, req *dmtv1.WriteLoadsRequest) (*dmtv1.WriteLoadsResponse, error) {
	return forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.WriteLoads)
}

// ReadLoads reads the ledger of the cluster that takes the writes, and adds the values of the others, because the gateway's
// queries add them all up. It leaves out those that deny the caller: a token for writing is often valid in only one.
func (g *Clusters) ReadLoads(ctx context.Context, req *dmtv1.ReadLoadsRequest) (*dmtv1.ReadLoadsResponse, error) {
	res, err := forwardRPC(ctx, g, req, dmtv1connect.TrackerClient.ReadLoads)
	if err != nil || len(req.GetNodes()) == 0 {
		return res, err
	}

	valuesOnly := proto.CloneOf(req)
	valuesOnly.IgnoreLedger = true

	type outcome struct {
		res *dmtv1.ReadLoadsResponse
		err error
	}
	outcomes := inParallel(g.all, func(c *cluster) (o outcome) {
		if c == g.writeTo {
			return o
		}

		ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
		defer cancel()
		o.res, o.err = hedge(ctx, c, g.cfg.Timeout, nil, func(ctx context.Context, m *member) (*dmtv1.ReadLoadsResponse, error) {
			return dmtv1connect.NewTrackerClient(m.transport, m.url.String(), responseLimit).ReadLoads(ctx, valuesOnly)
		})
		return o
	})

	for i, o := range outcomes {
		if state := stateOf(o.err); state != api.ClusterOK && state != api.ClusterDenied {
			res.MissingClusters = append(res.MissingClusters, fmt.Sprintf("%s (%v)", g.all[i].name, o.err))
		}
		for k := range min(len(res.GetNodes()), len(o.res.GetNodes())) {
			// The caller records these runs, so their limit holds for all clusters together.
			res.Nodes[k].Others = ledger.ListRuns(ledger.TimeOf(append(res.Nodes[k].Others, o.res.GetNodes()[k].GetOthers()...)))
		}
	}
	return res, nil
}
