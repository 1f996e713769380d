package receiver

import (
	"context"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/forward"
	"github.com/distributed-median-tracker/dmt/internal/server/peer"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/rpcerr"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// Protocol describes an ingest protocol of another system, such as OTLP. Admission, forwarding,
// limits, deduplication and metrics are the same for all protocols.
type Protocol struct {
	// Name identifies the protocol in forwarded requests, so it must never change.
	Name string
	// Method is the value of the method label in dmt_requests_total.
	Method string

	// Read checks the headers and returns the decompressed body, of at most
	// api.MaxRequestBytes. It runs on the member that received the request.
	Read func(*http.Request) (Payload, error)
	// Decode returns the points of a payload. It must allocate no more memory than
	// intake.MaxEstimate returns for the payload's size. It runs on the leader.
	Decode func(Payload) ([]intake.Point, Report, error)
	// IsGenuine, if not nil, tells the payload of a real sender from junk, even if it cannot be decoded.
	// It runs on the member that received the request, after a failure.
	IsGenuine func(Payload) bool
	// Respond writes the response after a commit. The argument body is the result of Report.Finish.
	// If Respond returns an error, it must have written nothing; WriteError then writes that error.
	Respond func(w http.ResponseWriter, r *http.Request, body []byte) error
	// WriteError writes an error response, with a status that makes the sender retry only temporary
	// errors.
	WriteError route.ErrorWriter
}

// Payload is the decompressed body of a request.
type Payload struct {
	Body []byte
	JSON bool // true if the body is encoded as JSON, false if as protobuf

	// Buffers is reusable memory for the decoded points. It is set when Protocol.Decode is called.
	Buffers *intake.Buffers

	snappy  []byte // the body as it was received, if that was in Snappy's block format
	release func() // if not nil, lets another request reuse the bodies
}

// Report collects the outcomes of a request's points, and builds the response from them. It
// receives each point exactly once, except for points that only mark the end of a stream.
type Report interface {
	// Reject records a rejected point.
	Reject(intake.Point, *intake.Rejection)
	// RecordVerdict records the result of comparing a point with its stream's checkpoint.
	RecordVerdict(intake.Point, stream.Verdict, error)
	// Rejections returns the counts of rejected points by reason, including the points that Decode
	// has rejected.
	Rejections() intake.RejectionSummaries
	// Outcomes returns the tally that already holds the points that were ignored by Decode or rejected.
	Outcomes() *outcome.Tally
	// Finish is called after the commit, and returns the body of the response.
	Finish() []byte
}

// HTTPHandler returns the HTTP handler for a protocol. It also registers the protocol for forwarded
// requests, so call it before serving.
func (rc *Receiver) HTTPHandler(p Protocol) http.Handler {
	rc.protocolsByName[p.Name] = p
	serve := func(w http.ResponseWriter, r *http.Request) error {
		payload, err := p.Read(r)
		if err != nil {
			return err
		}
		if payload.release != nil {
			defer payload.release()
		}
		admission.ShrinkToDecoded(r.Context(), max(len(payload.Body), len(payload.snappy)), 0)
		body, err := rc.submitPayload(r.Context(), &p, payload)
		if err != nil {
			return err
		}
		return p.Respond(w, r, body)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began := time.Now()
		err := rc.Errors.Map(serve(w, r))
		rc.Metrics.ObserveRequest(r.Context(), p.Method, false, time.Since(began), err)
		if err != nil {
			p.WriteError(w, r, route.WithRetryHints(r.Context(), r.Header, rc.Errors.ConnectError(err)))
		}
	})
}

// GRPCHandler returns the handler for a protocol that uses a unary RPC. The encoded request message
// is the protocol's payload. GRPCHandler also registers the protocol for forwarded requests, so
// call it before serving.
func (rc *Receiver) GRPCHandler(p Protocol, procedure string, options ...connect.HandlerOption) http.Handler {
	rc.protocolsByName[p.Name] = p
	// Decoding into an empty message keeps the whole payload as unknown fields, byte for byte.
	return connect.NewUnaryHandlerSimple(procedure, func(ctx context.Context, r *emptypb.Empty) (*emptypb.Empty, error) {
		body, err := rc.submitPayload(ctx, &p, Payload{Body: r.ProtoReflect().GetUnknown()})
		if err != nil {
			return nil, rc.Errors.Map(err)
		}
		res := &emptypb.Empty{}
		res.ProtoReflect().SetUnknown(body)
		return res, nil
	}, options...)
}

// submitPayload stores a payload on the leader, and returns the response body. It retries during an
// election.
func (rc *Receiver) submitPayload(ctx context.Context, protocol *Protocol, p Payload) ([]byte, error) {
	req := &dmtv1.PeerExportRequest{Protocol: protocol.Name, Body: p.Body, Json: p.JSON}
	if c := auth.CallerOf(ctx); c.Scoped {
		req.Token = c.Name
	}

	send := func(ctx context.Context, c *peer.Clients, r *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
		return c.Peer.Export(ctx, rc.withReceivedBody(ctx, r, p))
	}
	res, err := forward.Retry(ctx, rc.Forwarder, false, func(ctx context.Context) (*dmtv1.PeerExportResponse, error) {
		if err := rc.core.CheckNotSplit(); err != nil {
			return nil, err
		}
		return forward.Attempt(ctx, rc.Forwarder, false, req, rc.commitPayload, send)
	})

	recordRejectedPoints(ctx, res.GetRefusals())
	if err != nil && protocol.IsGenuine != nil && protocol.IsGenuine(p) {
		rejection.MarkGenuine(ctx)
	}

	return res.GetBody(), err
}

// IngestForwardedPoints ingests a payload that a follower has forwarded.
func (rc *Receiver) IngestForwardedPoints(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	if !rc.Node.IsLeader() {
		return nil, rc.Errors.Map(rpcerr.ErrNotLeader)
	}
	// The follower may not know of a restore, and part of a classic histogram is acknowledged without a commit.
	if err := rc.core.CheckNotSplit(); err != nil {
		return nil, err
	}

	payload, err := decompressForwarded(ctx, req)
	if err != nil {
		return nil, rc.Errors.Map(err)
	}
	if payload.release != nil {
		defer payload.release()
	}
	req.Encoding, req.Body = "", payload.Body
	admission.ShrinkToDecoded(ctx, len(payload.Body), 0)

	ctx, cancel := rc.Forwarder.LimitAttempt(ctx)
	defer cancel()
	res, err := rc.commitPayload(ctx, req)
	if err != nil {
		return nil, rc.Errors.Map(err)
	}
	return res, nil
}

// commitPayload decodes and stores a payload on the leader.
func (rc *Receiver) commitPayload(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	name := req.GetProtocol()
	p, ok := rc.protocolsByName[name]
	if !ok {
		return nil, api.FieldError(connect.CodeUnimplemented, api.Detail(api.ReasonMemberTooOld, "protocol", ""), "this member's release does not support the ingest protocol %.40q", name)
	}
	// Wait until the leader has applied all committed entries, so that its checkpoints are current.
	// A point that adds no values is acknowledged without a commit, so no compare-and-swap would
	// catch an outdated checkpoint.
	if err := rc.Node.WaitLeading(ctx); err != nil {
		return nil, err
	}
	// Classic samples are acknowledged before they are committed, so the commit would reject them too late.
	if err := rc.Node.CheckUpgraded(); err != nil {
		return nil, err
	}
	rc.awaitRetirement(ctx)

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
	defer rc.RecordOutcomes(report.Outcomes()) // a request that fails may have committed some points
	if write, ok := report.(*remoteWriteReport); ok {
		memory.Shrink(intake.SizeOf(points) + int64(len(write.classicSamples.Samples))*remotewrite.SampleBytes)
		err = rc.commitRemoteWrite(ctx, req.GetToken(), points, write)
	} else {
		memory.Shrink(intake.SizeOf(points))
		err = rc.commitPoints(ctx, req.GetToken(), points, nil, report)
	}
	if err != nil {
		return nil, err
	}
	return &dmtv1.PeerExportResponse{Body: report.Finish(), Refusals: rejectionsToProto(report.Rejections())}, nil
}

const invalidBodyAdvice = "; check the sender's protocol and compression"

// errInvalidBody returns the error for a payload that cannot be decoded.
func errInvalidBody(format string, args ...any) error {
	return api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), format+invalidBodyAdvice, args...)
}
