package gateway

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
)

// isForFormerCluster reports whether req has api.InDoubtHeader and one empty batch, which names another cluster than the
// one that receives the writes. If that one does not identify itself, the write reports the cause.
func (g *Clusters) isForFormerCluster(ctx context.Context, req *dmtv1.IngestRequest) bool {
	if g.writeTo == nil || len(req.GetBatches()) != 1 || api.RequestHeader(ctx).Get(api.InDoubtHeader) == "" {
		return false
	}

	// Any writer can set the header, so it must not take values or losses past --write-to.
	if len(req.GetBatches()[0].GetEntries()) > 0 || len(req.GetLosses()) > 0 {
		return false
	}

	id := req.GetBatches()[0].GetClusterId()
	if id == "" {
		return false
	}

	current := g.fetchID(ctx, g.writeTo)
	return current != "" && current != id
}

// fetchID returns the ID of c, or "" if no member tells it in time.
func (g *Clusters) fetchID(ctx context.Context, c *cluster) string {
	res, err := c.identify(ctx, timeoutWithin(ctx, min(g.cfg.Timeout, statusTimeout)), new(dmtv1.IdentifyRequest))
	if err != nil {
		return ""
	}
	return res.GetClusterId()
}

// ingestInFormerCluster forwards a request with one empty batch to the cluster that the batch names.
func (g *Clusters) ingestInFormerCluster(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	id := req.GetBatches()[0].GetClusterId()
	unreachable := func(cause any) error {
		return api.Error(connect.CodeFailedPrecondition, api.Detail(api.ReasonClusterID, "batches[0].cluster_id", ""),
			"this gateway writes to cluster %s, but the batch is for the cluster with the ID %.80s: %v", g.writeTo.name, id, cause)
	}

	ids := inParallel(g.all, func(c *cluster) string { return g.fetchID(ctx, c) })
	i := slices.Index(ids, id)
	if i < 0 {
		return nil, unreachable("it is down, rejects the token, or is missing from --cluster")
	}

	c := g.all[i]
	res, err := c.writer.Ingest(resend.NewContext(ctx, admission.ReceivedBody(ctx)), req)
	if err == nil {
		return res, nil
	}

	// Only a verdict on the batch is relayed. The client would retry any other error at once and without end, and its
	// new values would wait.
	switch connect.CodeOf(err) {
	case connect.CodeInvalidArgument, connect.CodeOutOfRange, connect.CodeFailedPrecondition, connect.CodeAlreadyExists:
		return nil, c.writeError(err)
	}
	return nil, unreachable(err)
}
