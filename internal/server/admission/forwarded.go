package admission

import (
	"bytes"
	"context"
	"errors"
	"net/http"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server/resend"
)

// ReceivedBody returns the body of a client's write as it was received, or else the zero value.
func ReceivedBody(ctx context.Context) resend.Body {
	if res, ok := ctx.Value(requestResourcesKey{}).(*requestResources); ok {
		return res.received
	}
	return resend.Body{}
}

// describeBody describes a buffered body before its decompression. It copies a compressed message.
// That copy stays in the request's memory reservation.
func describeBody(r *http.Request, e bodyEncoding, b *bodyBuffer) resend.Body {
	received := resend.Body{SizeBytes: int(b.sizeBytes)}
	if !e.isGzip(b) {
		return received
	}

	received.Gzip = make([]byte, b.sizeBytes-e.envelopeSizeBytes)
	b.copyAt(received.Gzip, e.envelopeSizeBytes)
	received.EncodingHeader = e.header
	received.Procedure = r.URL.Path
	received.IsJSON = resend.IsJSON(r.Header)
	return received
}

// AdmitCompressed admits a request from a member again, for the decompressed size of a payload in
// its message. The limits and budgets are those of a body with that compression. It returns the
// content of a gzip payload. A Snappy payload is returned unchanged, and may then be decompressed.
func AdmitCompressed(ctx context.Context, compression string, payload []byte) ([]byte, error) {
	res, ok := ctx.Value(requestResourcesKey{}).(*requestResources)
	if !ok {
		return nil, errors.New("decompress a forwarded write: the request has bypassed admission control")
	}

	// The payload returns to the stage of buffered bodies, because no request may wait for memory while it holds some.
	res.resetBuffer()
	err := res.body.fillFrom(bytes.NewReader(payload), api.MaxRequestBytes)
	res.releaseCapacity()
	if errors.Is(err, errBuffersFull) {
		return nil, errBuffersOverloaded()
	}

	if err == nil {
		err = res.reserveAndDecompress(bodyEncoding{compression: compression})
	}
	if overload, ok := errors.AsType[*connect.Error](err); ok {
		return nil, overload
	} else if err != nil {
		return nil, bodyErrorToConnect(res.request, err)
	}

	defer res.body.free()
	if compression != "gzip" {
		return payload, nil
	}
	content := make([]byte, res.body.sizeBytes)
	res.body.copyAt(content, 0)
	return content, nil
}
