// Package resend keeps a forwarded write about as small as it was received.
//
// It uses the gzip compression of HTTP requests, which the members of every release accept.
package resend

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"

	"connectrpc.com/connect"
	"github.com/klauspost/compress/gzip"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// Body describes the body of a write as it was received. The zero value is an unknown body.
type Body struct {
	SizeBytes int

	// Gzip is the compressed message, without an envelope. It is nil unless the sender has used gzip.
	Gzip []byte
	// EncodingHeader is the header that declared the compression. Any but Content-Encoding implies an envelope.
	EncodingHeader string
	// Procedure is the RPC whose request Gzip holds, as JSON or else as protobuf.
	Procedure string
	IsJSON    bool
}

// IsJSON reports whether a header declares a JSON message, in any protocol.
func IsJSON(h http.Header) bool {
	return strings.Contains(strings.ToLower(h.Get("Content-Type")), "json")
}

// Restore returns the original bytes of a body with Gzip, and declares their compression in h.
func (b Body) Restore(h http.Header) []byte {
	h.Set(b.EncodingHeader, "gzip")
	if b.EncodingHeader == "Content-Encoding" {
		return b.Gzip
	}

	const compressedFlag = 1
	envelope := binary.BigEndian.AppendUint32([]byte{compressedFlag}, uint32(len(b.Gzip)))
	return append(envelope, b.Gzip...)
}

type contextKey struct{}

// NewContext returns a context for the RPCs that forward b. A call of b.Procedure must have the same
// message as b.
func NewContext(ctx context.Context, b Body) context.Context {
	return context.WithValue(ctx, contextKey{}, b)
}

// FromContext returns the argument of NewContext, or the zero Body.
func FromContext(ctx context.Context) Body {
	b, _ := ctx.Value(contextKey{}).(Body)
	return b
}

// A message is sent uncompressed while it exceeds the received bytes by no more than slackBytes plus
// one part in slackDivisor. With less slack, the framing of a forwarded write would cause compression.
const (
	slackBytes   = 32
	slackDivisor = 16
)

// minCompressedBytes is the smallest message that is compressed anew. For a smaller one, gzip saves
// little beside the headers of the request.
const minCompressedBytes = 512

// Client sends unary RPCs of the Connect protocol. If a message is larger than
// the Body in its context, Client sends the received bytes, or else compresses the message.
type Client struct{ Next connect.HTTPClient }

// Do implements connect.HTTPClient.
func (c Client) Do(r *http.Request) (*http.Response, error) {
	received := FromContext(r.Context())
	tolerated := received.SizeBytes + received.SizeBytes/slackDivisor + slackBytes
	if received.SizeBytes == 0 || r.ContentLength <= int64(tolerated) {
		return c.Next.Do(r)
	}

	var err error
	body := received.Gzip
	isSameMessage := strings.HasSuffix(r.URL.Path, received.Procedure) && IsJSON(r.Header) == received.IsJSON
	if body == nil || !isSameMessage {
		if r.ContentLength < minCompressedBytes {
			return c.Next.Do(r)
		}
		body, err = compress(r.Body)
	}
	if err := errors.Join(err, r.Body.Close()); err != nil {
		return nil, fmt.Errorf("compress the forwarded write: %w", err)
	}

	r = r.Clone(r.Context())
	r.Header.Set("Content-Encoding", "gzip")
	r.ContentLength = int64(len(body))
	r.Body = io.NopCloser(bytes.NewReader(body))
	r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(body)), nil }
	return c.Next.Do(r)
}

// NewTrackerClient returns a client that sends its requests through a Client.
func NewTrackerClient(next connect.HTTPClient, url string, option connect.ClientOption) dmtv1connect.TrackerClient {
	return trackerClient{
		TrackerClient: dmtv1connect.NewTrackerClient(Client{next}, url, option),
		json:          dmtv1connect.NewTrackerClient(Client{next}, url, option, connect.WithProtoJSON()),
	}
}

type trackerClient struct {
	dmtv1connect.TrackerClient
	json dmtv1connect.TrackerClient
}

// AddValues keeps compressed JSON as it is, because short decimals compress better than their floats.
func (c trackerClient) AddValues(ctx context.Context, req *dmtv1.AddValuesRequest) (*dmtv1.AddValuesResponse, error) {
	if FromContext(ctx).IsJSON {
		return c.json.AddValues(ctx, req)
	}
	return c.TrackerClient.AddValues(ctx, req)
}

// writerPool reuses gzip writers, each of which takes about a megabyte.
var writerPool = sync.Pool{New: func() any { return gzip.NewWriter(nil) }}

func compress(message io.Reader) ([]byte, error) {
	z := writerPool.Get().(*gzip.Writer)
	defer writerPool.Put(z)

	var compressed bytes.Buffer
	z.Reset(&compressed)
	_, err := io.Copy(z, message)
	err = errors.Join(err, z.Close())
	return compressed.Bytes(), err
}
