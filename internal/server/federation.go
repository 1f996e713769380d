package server

import (
	"context"
	"math"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/parts"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// partKeepAliveInterval lets a gateway tell a long query from a member that hangs. It must be well below the
// gateway's least timeout.
const partKeepAliveInterval = 250 * time.Millisecond

// federationService serves the calls of gateways.
type federationService struct {
	server *Server
	parts  parts.Service
}

func (s *Server) federationRoutes(options connect.HandlerOption) []route.Route {
	service := &federationService{s, parts.Service{Node: s.raftNode, Reader: s.reader, Observe: s.metrics.ObserveQuery}}
	_, h := dmtv1connect.NewFederationHandler(service, options, connect.WithCompressMinBytes(math.MaxInt)) // sketches hardly compress
	h = withReleaseHeader(h)
	return []route.Route{
		{Pattern: dmtv1connect.FederationIdentifyProcedure, Permission: route.AnyRole, Handler: h, FeedsGatewayPages: true, Diagnostic: true},
		{Pattern: dmtv1connect.FederationBeginProcedure, Permission: route.Read, Handler: h, FeedsGatewayPages: true},
		{Pattern: dmtv1connect.FederationReadProcedure, Permission: route.Read, Kind: route.ServerStream, Handler: h, FeedsGatewayPages: true},
	}
}

// Identify checks a permission of the caller, and names the cluster.
func (f *federationService) Identify(ctx context.Context, req *dmtv1.IdentifyRequest) (*dmtv1.IdentifyResponse, error) {
	if p := req.GetPermission(); p != dmtv1.IdentifyRequest_ANY_ROLE {
		required := route.Admin
		if p == dmtv1.IdentifyRequest_MONITOR {
			required = route.Monitor
		}
		if err := f.server.auth.RequireSynced(auth.CallerOf(ctx), required); err != nil {
			return nil, err
		}
	}
	res := &dmtv1.IdentifyResponse{ClusterId: f.server.raftNode.ClusterID(), TokenName: auth.CallerOf(ctx).Name}
	if req.GetWithStatus() {
		res.Status = f.server.statusForCaller(ctx)
	}
	return res, nil
}

// Begin waits for a read consistency level, and describes the cluster.
func (f *federationService) Begin(ctx context.Context, req *dmtv1.BeginRequest) (*dmtv1.BeginResponse, error) {
	res, err := f.parts.Begin(ctx, req)
	if err != nil {
		return nil, f.server.errMapper.Map(err)
	}
	return res, nil
}

// Read streams this cluster's part of a read.
func (f *federationService) Read(
	ctx context.Context, req *dmtv1.ReadRequest, stream *connect.ServerStream[dmtv1.ReadResponse],
) error {
	sending := make(chan struct{}, 1)
	send := func(m *dmtv1.ReadResponse) error {
		sending <- struct{}{}
		defer func() { <-sending }()
		return sendMessage(ctx, stream, m)
	}
	readCtx, stop := keepAlive(ctx, partKeepAliveInterval, func() error {
		select {
		case sending <- struct{}{}:
			defer func() { <-sending }()
			return sendMessage(ctx, stream, new(dmtv1.ReadResponse))
		default: // a message is waiting for the gateway to read it
			return nil
		}
	})
	defer stop()
	return streamResult(readCtx, f.server.readService, send, func(ctx context.Context, send func(*dmtv1.ReadResponse) error) error {
		return f.parts.Read(ctx, req, send)
	})
}
