package admission

import (
	"compress/gzip"
	"errors"
	"io"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// ErrTooLarge means that a body decompresses to more than api.MaxRequestBytes.
var ErrTooLarge = errors.New("more bytes than a request may have")

// boundedGzip stops decompressing at the size limit. Connect's own reader continues
// to the end to report the full size, but 8 MB can expand to 8 GB and occupy a core
// for more than a second.
type boundedGzip struct {
	gzip.Reader
	left int
}

// NewGzipReader decompresses r. Reads fail with ErrTooLarge just beyond api.MaxRequestBytes.
func NewGzipReader(r io.Reader) (io.Reader, error) {
	g := &boundedGzip{}
	return g, g.Reset(r)
}

func (g *boundedGzip) Read(p []byte) (int, error) {
	if g.left <= 0 {
		return 0, ErrTooLarge
	}
	if len(p) > g.left {
		p = p[:g.left]
	}
	n, err := g.Reader.Read(p)
	g.left -= n
	return n, err
}

func (g *boundedGzip) Reset(r io.Reader) error {
	// One extra byte shows that a body exceeds the limit. A second lets the reader reach
	// the end of a body that exceeds it by exactly one.
	g.left = api.MaxRequestBytes + 2
	return g.Reader.Reset(r)
}

// WithSizeLimit limits RPC messages to api.MaxRequestBytes, before and after decompression.
func WithSizeLimit() connect.HandlerOption {
	return connect.WithHandlerOptions(
		connect.WithReadMaxBytes(api.MaxRequestBytes),
		connect.WithCompression("gzip",
			func() connect.Decompressor { return &boundedGzip{} },
			func() connect.Compressor { return gzip.NewWriter(io.Discard) }),
	)
}
