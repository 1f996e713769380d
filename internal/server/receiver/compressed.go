package receiver

import (
	"context"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/admission"
)

// The values of PeerExportRequest.encoding.
const (
	gzipEncoding   = "gzip"
	snappyEncoding = "snappy"
)

// withReceivedBody returns the request that forwards p in the compression of its sender. It returns req
// itself if that saves nothing.
func (rc *Receiver) withReceivedBody(ctx context.Context, req *dmtv1.PeerExportRequest, p Payload) *dmtv1.PeerExportRequest {
	encoding, body := snappyEncoding, p.snappy
	if body == nil {
		encoding, body = gzipEncoding, admission.ReceivedBody(ctx).Gzip
	}
	if body == nil || len(body) >= len(p.Body) {
		return req
	}

	return &dmtv1.PeerExportRequest{
		Protocol: req.GetProtocol(),
		Json:     req.GetJson(),
		Token:    req.GetToken(),
		Encoding: encoding,
		Body:     body,
	}
}

// decompressForwarded is the inverse of withReceivedBody. It returns a Payload with only the body.
func decompressForwarded(ctx context.Context, req *dmtv1.PeerExportRequest) (Payload, error) {
	encoding := req.GetEncoding()
	switch encoding {
	case "":
		return Payload{Body: req.GetBody()}, nil
	case gzipEncoding, snappyEncoding:
	default:
		return Payload{}, api.FieldError(connect.CodeUnimplemented, api.Detail(api.ReasonMemberTooOld, "encoding", ""),
			"this member's release does not support the compression %.40q", encoding)
	}

	body, err := admission.AdmitCompressed(ctx, encoding, req.GetBody())
	if err != nil || encoding == gzipEncoding {
		return Payload{Body: body}, err
	}
	return decompressRemoteWrite(body)
}
