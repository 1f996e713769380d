package ingest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/otlp"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	OtlpPath = "/v1/metrics"
	OtlpCall = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"
)

// ExportGRPC serves OTLP over gRPC.
func (in *Ingester) ExportGRPC(options ...connect.HandlerOption) http.Handler {
	// An empty message keeps what it does not know, which is all there is, as it came.
	return connect.NewUnaryHandler(OtlpCall, func(ctx context.Context, r *connect.Request[emptypb.Empty]) (*connect.Response[emptypb.Empty], error) {
		answer, err := in.export(ctx, &dmtv1.PeerExportRequest{Body: r.Msg.ProtoReflect().GetUnknown()})
		if err != nil {
			return nil, err
		}
		res := &emptypb.Empty{}
		res.ProtoReflect().SetUnknown(answer)
		return connect.NewResponse(res), nil
	}, options...)
}

// ExportHTTP answers as the specification of OTLP wants it: senders give up on everything but
// 429, 502, 503 and 504.
func (in *Ingester) ExportHTTP(w http.ResponseWriter, r *http.Request) {
	began := time.Now()
	format, known := otlp.FormatOf(r.Header.Get("Content-Type"))
	answer, err := func() ([]byte, error) {
		if !known {
			return nil, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, "content_type", "application/x-protobuf, application/json"),
				"Content-Type: %.80q is neither application/x-protobuf nor application/json", r.Header.Get("Content-Type"))
		}
		body, err := readExport(r)
		if err != nil {
			return nil, err
		}
		return in.export(r.Context(), &dmtv1.PeerExportRequest{Body: body, Json: format == otlp.JSON})
	}()
	in.metrics.ObserveRequest(r.Context(), OtlpCall, false, time.Since(began), err)
	w.Header().Set("Content-Type", format.ContentType())
	if err != nil {
		ce := in.errs.ConnectError(err)
		route.WriteErrorHeader(w, ce)
		answer = otlp.EncodeStatus(format, uint32(ce.Code()), ce.Message())
	}
	_, _ = w.Write(answer) // the sender has gone: nobody is left to tell
}

// readExport reads a body, as it is or compressed by gzip.
func readExport(r *http.Request) ([]byte, error) {
	from := io.LimitReader(r.Body, api.MaxRequestBytes+1)
	switch encoding := r.Header.Get("Content-Encoding"); encoding {
	case "", "identity":
	case "gzip":
		var err error
		if from, err = admission.NewGzipReader(r.Body); err != nil {
			return nil, api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), "body: %v", err)
		}
	default:
		return nil, api.Error(connect.CodeUnimplemented, api.Detail(api.ReasonContentType, "content_encoding", "gzip"), "Content-Encoding: %.80q is not gzip", encoding)
	}
	body, err := io.ReadAll(from)
	switch {
	case errors.Is(err, admission.ErrTooLarge), len(body) > api.MaxRequestBytes:
		return nil, api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "body", fmt.Sprint(api.MaxRequestBytes)),
			"body: more than %d bytes; let the exporter send smaller batches", api.MaxRequestBytes)
	case err != nil:
		return nil, err
	}
	return body, admission.Decoded(r.Context(), len(body))
}

// countOTLP counts an export as the leader.
func (in *Ingester) countOTLP(ctx context.Context, req *dmtv1.PeerExportRequest) (*dmtv1.PeerExportResponse, error) {
	format := otlp.Protobuf
	if req.GetJson() {
		format = otlp.JSON
	}
	points, answer, err := otlp.Decode(req.GetBody(), format, in.otlp)
	if err != nil {
		return nil, api.Error(connect.CodeInvalidArgument, api.Detail("", "body", ""), "%v", err)
	}
	refused := answer.Rejected()
	if err := in.countPoints(ctx, req.GetToken(), points, answer); err != nil {
		return nil, err
	}
	in.metrics.ObserveOTLP(uint64(len(points))+refused-answer.Rejected(), answer.Rejected(), answer.Ignored)
	return &dmtv1.PeerExportResponse{Body: answer.Encode(format)}, nil
}
