package ingest

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Protocol describes the wire format of another system. Admission, forwarding,
// limits, deduplication and metrics are the same for all protocols.
type Protocol struct {
	// Name identifies the protocol between members, so it must never change.
	Name string
	// Method is the label of its requests in dmt_requests_total.
	Method string

	// Read checks the headers and returns the decompressed body, of at most
	// api.MaxRequestBytes. It runs on the member that received the request.
	Read func(*http.Request) (Payload, error)
	// Decode returns the points of a payload, using at most intake.MaxEstimate of memory.
	// It runs on the leader.
	Decode func(Payload) ([]intake.Point, Report, error)
	// Respond writes the response for the result of Report.Finish, or writes
	// nothing and returns an error for WriteError.
	Respond func(w http.ResponseWriter, r *http.Request, body []byte) error
	// WriteError writes an error so that the sender retries only if that can help.
	WriteError route.ErrorWriter
}

// Payload is the decompressed body of a request.
type Payload struct {
	Body []byte
	JSON bool // for protocols that have a JSON encoding besides protobuf

	// Buffers may receive the points. It is set for Protocol.Decode.
	Buffers *intake.Buffers
}

// Report receives the outcome of each point of a request exactly once, except for end
// markers.
type Report interface {
	// Refuse records a rejected point.
	Refuse(intake.Point, *intake.Refusal)
	// Say records the result of stream.Next for a point.
	Say(intake.Point, stream.Verdict, error)
	// Tally returns the rejected points, including those that Decode has rejected.
	Tally() intake.Tally
	// Finish is called after the commit, and returns the body of the response.
	Finish() []byte
}

// HTTPHandler registers p and returns its handler. Call it before serving requests.
func (in *Ingester) HTTPHandler(p Protocol) http.Handler {
	in.protocols[p.Name] = p
	serve := func(w http.ResponseWriter, r *http.Request) error {
		payload, err := p.Read(r)
		if err != nil {
			return err
		}
		admission.Decoded(r.Context(), len(payload.Body), 0)
		body, err := in.submitPayload(r.Context(), p.Name, payload)
		if err != nil {
			return err
		}
		return p.Respond(w, r, body)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		err := in.errs.Map(serve(w, r))
		in.metrics.ObserveRequest(r.Context(), p.Method, false, time.Since(began), err)
		if err != nil {
			p.WriteError(w, r, route.WithRetryHints(r.Header, in.errs.ConnectError(err)))
		}
	})
}

// GRPCHandler registers p and returns its handler for a unary RPC, whose request
// message is the payload. Call it before serving requests.
func (in *Ingester) GRPCHandler(p Protocol, procedure string, options ...connect.HandlerOption) http.Handler {
	in.protocols[p.Name] = p
	// An empty message preserves all fields as unknown ones, byte for byte.
	return connect.NewUnaryHandler(procedure, func(ctx context.Context, r *connect.Request[emptypb.Empty]) (*connect.Response[emptypb.Empty], error) {
		body, err := in.submitPayload(ctx, p.Name, Payload{Body: r.Msg.ProtoReflect().GetUnknown()})
		if err != nil {
			return nil, in.errs.Map(err)
		}
		res := &emptypb.Empty{}
		res.ProtoReflect().SetUnknown(body)
		return connect.NewResponse(res), nil
	}, options...)
}

// submitPayload has the leader store a payload, retrying through an election.
func (in *Ingester) submitPayload(ctx context.Context, protocol string, p Payload) ([]byte, error) {
	req := &dmtv1.PeerExportRequest{Protocol: protocol, Body: p.Body, Json: p.JSON, Prometheus: protocol == remoteWriteName}
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}
	res, err := forward.Retry(ctx, in.forwarder, false, func(ctx context.Context) (*dmtv1.PeerExportResponse, error) {
		return forward.Attempt(ctx, in.forwarder, false, req, in.commitPayload, sendPayload)
	})
	recordRejectedPoints(ctx, res.GetRefusals())
	return res.GetBody(), err
}

func sendPayload(ctx context.Context, c *peer.Clients, req *connect.Request[dmtv1.PeerExportRequest]) (*connect.Response[dmtv1.PeerExportResponse], error) {
	return c.Peer.Export(ctx, req)
}

// ForwardedPoints ingests a payload that a follower has forwarded.
func (in *Ingester) ForwardedPoints(ctx context.Context, req *connect.Request[dmtv1.PeerExportRequest]) (*connect.Response[dmtv1.PeerExportResponse], error) {
	if !in.node.IsLeader() {
		return nil, in.errs.Map(rpcerr.ErrNotLeader)
	}
	res, err := in.commitPayload(ctx, req.Msg)
	if err != nil {
		return nil, in.errs.Map(err)
	}
	return connect.NewResponse(res), nil
}

// commitPayload decodes and stores a payload on the leader.
func (in *Ingester) commitPayload(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	// Older members name no protocol.
	name := cmp.Or(req.GetProtocol(), otlpName)
	if req.GetPrometheus() {
		name = remoteWriteName
	}
	p, ok := in.protocols[name]
	if !ok {
		return nil, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonMemberTooOld, "protocol", ""), "protocol: %.40q is unknown to this version", name)
	}
	// A point that seems to change nothing is answered without the log, which could correct
	// an outdated checkpoint.
	if err := in.node.WaitLeading(ctx); err != nil {
		return nil, err
	}
	memory, err := admission.ReservePoints(ctx, intake.MaxEstimate(len(req.GetBody())))
	if err != nil {
		return nil, err
	}
	defer memory.Release()
	buffers := intake.AcquireBuffers()
	defer buffers.Release()
	points, report, err := p.Decode(Payload{Body: req.GetBody(), JSON: req.GetJson(), Buffers: buffers})
	if err != nil {
		return nil, err
	}
	if write, ok := report.(*remoteWriteReport); ok {
		memory.Shrink(intake.SizeOf(points) + int64(len(write.classic.Samples))*remotewrite.SampleBytes)
		err = in.commitRemoteWrite(ctx, req.GetToken(), points, write)
	} else {
		memory.Shrink(intake.SizeOf(points))
		err = in.commitPoints(ctx, req.GetToken(), points, nil, report)
	}
	if err != nil {
		return nil, err
	}
	return &dmtv1.PeerExportResponse{Body: report.Finish(), Refusals: tallyToProto(report.Tally())}, nil
}

// invalidBody returns the error for a payload that cannot be decoded.
func invalidBody(format string, args ...any) error {
	return api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), format, args...)
}
