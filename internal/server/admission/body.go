package admission

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

const (
	// chunkBytes is the unit in which bodies are buffered. The first chunk of a body is
	// not charged, so that large requests cannot lock out small ones.
	chunkBytes = LargeWriteBytes

	// maxDrainBytes bounds the bytes read from a rejected body. Most clients read the
	// response only after sending the whole request. Those that send more are
	// disconnected.
	maxDrainBytes = 8 * api.MaxRequestBytes
)

type chunk [chunkBytes]byte

// chunks are reused, so that a rejected request leaves no garbage.
var chunks = sync.Pool{New: func() any { return new(chunk) }}

var (
	errBuffersFull = errors.New("no buffer is free")
	errTooLong     = errors.New("the body is longer than expected")
)

// buffer holds a request body in memory, and frees it once it has been read.
type buffer struct {
	chunks       []*chunk
	size, offset int64

	// If total is not nil, chunks are charged to it, up to totalLimit.
	total               *atomic.Int64
	totalLimit, charged int64
}

// fill appends r to the buffer. It fails with errTooLong if the size exceeds limit.
// Memory is charged as the bytes arrive, so a client holds only as much as it has sent.
func (b *buffer) fill(r io.Reader, limit int64) error {
	for {
		if b.size == int64(len(b.chunks))*chunkBytes {
			if b.total != nil && b.size > 0 {
				b.charged += chunkBytes
				if b.total.Add(chunkBytes) > b.totalLimit {
					return errBuffersFull
				}
			}
			b.chunks = append(b.chunks, chunks.Get().(*chunk))
		}
		n, err := r.Read(b.chunks[len(b.chunks)-1][b.size%chunkBytes:])
		switch b.size += int64(n); {
		case b.size > limit:
			return errTooLong
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
	}
}

// stallTimeout is the longest silence of a client whose body holds charged chunks. A longer
// one lets dead connections block the buffers; a shorter one cuts off lossy links.
const stallTimeout = 10 * time.Second

// stallGuard reads a body that fills a buffer, and enforces stallTimeout.
type stallGuard struct {
	body     io.Reader
	buffer   *buffer
	response http.ResponseWriter
}

func (g stallGuard) Read(p []byte) (int, error) {
	if g.buffer.charged == 0 {
		return g.body.Read(p)
	}
	// Moving the deadline ahead for each read would lift the one of the whole request.
	aborted := make(chan error, 1)
	timer := time.AfterFunc(stallTimeout, func() { aborted <- http.NewResponseController(g.response).SetReadDeadline(time.Now()) })
	n, err := g.body.Read(p)
	if !timer.Stop() {
		return n, errors.Join(os.ErrDeadlineExceeded, <-aborted)
	}
	return n, err
}

// copyAt copies the bytes from offset into p, and returns their number.
func (b *buffer) copyAt(p []byte, offset int64) (n int) {
	p = p[:max(0, min(int64(len(p)), b.size-offset))]
	for n < len(p) {
		at := offset + int64(n)
		n += copy(p[n:], b.chunks[at/chunkBytes][at%chunkBytes:])
	}
	return n
}

func (b *buffer) ReadAt(p []byte, offset int64) (int, error) {
	if n := b.copyAt(p, offset); n < len(p) {
		return n, io.EOF
	}
	return len(p), nil
}

func (b *buffer) Read(p []byte) (int, error) {
	if b.offset >= b.size {
		b.free()
		return 0, io.EOF
	}
	n := b.copyAt(p, b.offset)
	b.offset += int64(n)
	return n, nil
}

// free empties the buffer. It is idempotent.
func (b *buffer) free() {
	for _, c := range b.chunks {
		chunks.Put(c)
	}
	if b.charged > 0 {
		b.total.Add(-b.charged)
	}
	b.chunks, b.size, b.offset, b.charged = nil, 0, 0, 0
}

// bodyError converts an error of receiving or decompressing a body.
func bodyError(err error) *connect.Error {
	switch {
	case errors.Is(err, errTooLong):
		return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", fmt.Sprint(api.MaxRequestBytes)),
			"request of more than %d bytes; send it in parts, or send smaller batches", api.MaxRequestBytes)
	case errors.Is(err, os.ErrDeadlineExceeded):
		return api.Error(connect.CodeDeadlineExceeded, api.ErrorDetail{Reason: api.ReasonTimeout}, "the request did not arrive in time; send it in smaller parts")
	}
	return api.Error(connect.CodeInvalidArgument, api.ErrorDetail{Field: "body"}, "body: %v", err) // malformed or truncated
}

// failedBody replays a read error.
type failedBody struct{ err error }

func (f failedBody) Read([]byte) (int, error) { return 0, f.err }
func (f failedBody) Close() error             { return nil }

// drainBody discards the rest of a rejected body.
func drainBody(r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body) // the request is rejected either way
}
