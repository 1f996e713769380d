package admission

import (
	"cmp"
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
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

const (
	// chunkBytes is the unit in which bodies are buffered. The first chunk of a body does not count
	// against the buffer budget, so that large requests cannot lock out small ones.
	chunkBytes = LargeWriteBytes

	// maxDrainBytes bounds the bytes that are read and discarded from a rejected body. Draining is
	// needed because most clients read the response only after sending the whole request. A client
	// that sends more is disconnected.
	maxDrainBytes = 8 * api.MaxRequestBytes
)

type bodyChunk [chunkBytes]byte

// chunkPool reuses body chunks, so that a rejected request leaves no garbage.
var chunkPool = sync.Pool{New: func() any { return new(bodyChunk) }}

var (
	errBuffersFull = errors.New("request body buffers are full")
	errTooLong     = errors.New("request body exceeds its size limit")
)

// bodyBuffer holds a request body in memory, and frees it once it has been read.
type bodyBuffer struct {
	chunks                []*bodyChunk
	sizeBytes, readOffset int64

	// allRequestsBufferedBytes is a counter that the buffers of all requests share. It must not
	// exceed allRequestsLimitBytes. If it is nil, there is no shared limit.
	allRequestsBufferedBytes                    *atomic.Int64
	allRequestsLimitBytes, sharedLimitUsedBytes int64
}

// fillFrom appends the content of r to the buffer. It fails with errTooLong if the size exceeds
// limit. Bytes count against the shared limit as they arrive, so a client holds only as much memory
// as it has sent.
func (b *bodyBuffer) fillFrom(r io.Reader, limit int64) error {
	for {
		if b.sizeBytes == int64(len(b.chunks))*chunkBytes {
			if b.allRequestsBufferedBytes != nil && b.sizeBytes > 0 {
				b.sharedLimitUsedBytes += chunkBytes
				if b.allRequestsBufferedBytes.Add(chunkBytes) > b.allRequestsLimitBytes {
					return errBuffersFull
				}
			}
			b.chunks = append(b.chunks, chunkPool.Get().(*bodyChunk))
		}
		n, err := r.Read(b.chunks[len(b.chunks)-1][b.sizeBytes%chunkBytes:])
		switch b.sizeBytes += int64(n); {
		case b.sizeBytes > limit:
			return errTooLong
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
	}
}

const (
	// stallTimeout is how long a client may send nothing while its body occupies the buffer budget. A
	// longer timeout lets dead connections block the buffers; a shorter one disconnects clients on
	// lossy links.
	stallTimeout = 10 * time.Second

	// spareStallTimeout replaces stallTimeout for dmt's own clients while half of the budget is free. It is the
	// longest pause that they allow by default, so a longer one would only keep dead connections.
	spareStallTimeout = 4 * stallTimeout
)

// ReadTimeout is the time in which each chunk of a body must arrive. The HTTP server applies it to the first. A longer
// timeout lets a trickle occupy the buffers; a shorter one cuts uploads that share a narrow link.
const ReadTimeout = time.Minute

// stallTimeoutReader reads a request body into a bodyBuffer, and fails if the client stalls.
type stallTimeoutReader struct {
	body           io.Reader
	buffer         *bodyBuffer
	responseWriter http.ResponseWriter
	mayPause       func() bool // whether spareStallTimeout may apply
}

func (r stallTimeoutReader) Read(p []byte) (int, error) {
	if r.buffer.sharedLimitUsedBytes == 0 {
		return r.body.Read(p)
	}

	if r.buffer.sizeBytes%chunkBytes == 0 {
		// After an error, the previous deadline stays or the connection is closed.
		_ = http.NewResponseController(r.responseWriter).SetReadDeadline(time.Now().Add(ReadTimeout))
	}

	// Detect a stalled client with a timer. Setting a deadline for each read would override the
	// deadline of the chunk.
	var silence time.Duration
	var stallErr error
	stop := progress.Every(stallTimeout, func() {
		silence += stallTimeout
		isCrowded := r.buffer.allRequestsBufferedBytes.Load() > r.buffer.allRequestsLimitBytes/2
		if !r.mayPause() || isCrowded || silence >= spareStallTimeout {
			stallErr = errors.Join(os.ErrDeadlineExceeded, http.NewResponseController(r.responseWriter).SetReadDeadline(time.Now()))
		}
	})

	n, err := r.body.Read(p)
	stop()
	return n, cmp.Or(stallErr, err)
}

// copyAt copies the bytes from offset into p, and returns their number.
func (b *bodyBuffer) copyAt(p []byte, offset int64) (n int) {
	p = p[:max(0, min(int64(len(p)), b.sizeBytes-offset))]
	for n < len(p) {
		at := offset + int64(n)
		n += copy(p[n:], b.chunks[at/chunkBytes][at%chunkBytes:])
	}
	return n
}

func (b *bodyBuffer) ReadAt(p []byte, offset int64) (int, error) {
	if n := b.copyAt(p, offset); n < len(p) {
		return n, io.EOF
	}
	return len(p), nil
}

func (b *bodyBuffer) Read(p []byte) (int, error) {
	if b.readOffset >= b.sizeBytes {
		b.free()
		return 0, io.EOF
	}
	n := b.copyAt(p, b.readOffset)
	b.readOffset += int64(n)
	return n, nil
}

// free empties the buffer. It is idempotent.
func (b *bodyBuffer) free() {
	for _, c := range b.chunks {
		chunkPool.Put(c)
	}
	if b.sharedLimitUsedBytes > 0 {
		b.allRequestsBufferedBytes.Add(-b.sharedLimitUsedBytes)
	}
	b.chunks, b.sizeBytes, b.readOffset, b.sharedLimitUsedBytes = nil, 0, 0, 0
}

// bodyErrorToConnect converts an error from receiving or decompressing a body to a Connect error.
func bodyErrorToConnect(r *http.Request, err error) *connect.Error {
	switch {
	case errors.Is(err, errTooLong):
		return api.Error(connect.CodeResourceExhausted, api.Detail(api.ReasonTooLarge, "", fmt.Sprint(api.MaxRequestBytes)),
			"request of more than %d bytes; %s", api.MaxRequestBytes, sizeAdviceOf(r))
	case errors.Is(err, os.ErrDeadlineExceeded):
		return api.Error(connect.CodeDeadlineExceeded, api.ErrorDetail{Reason: api.ReasonTimeout}, "the request did not arrive in time; send it in smaller parts")
	}
	// the body is malformed or truncated
	return api.FieldError(connect.CodeInvalidArgument, api.ErrorDetail{Field: "body"}, "%v", err)
}

// isDisconnect reports whether receiving the body of r has failed with err because the client is gone.
func isDisconnect(r *http.Request, err error) bool {
	if errors.Is(err, errTooLong) || errors.Is(err, errBuffersFull) || errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	return r.Context().Err() != nil || errors.Is(err, io.ErrUnexpectedEOF)
}

// sizeAdviceOf returns the remedy for a request that is too large.
func sizeAdviceOf(r *http.Request) string {
	return cmp.Or(route.FromContext(r.Context()).SizeAdvice, "send it in parts")
}

// failedBody is a request body whose Read always returns err.
type failedBody struct{ err error }

func (f failedBody) Read([]byte) (int, error) { return 0, f.err }
func (f failedBody) Close() error             { return nil }

// drainBody discards the rest of a rejected body.
func drainBody(r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body) // the request is already rejected, so a read error does not matter
}
