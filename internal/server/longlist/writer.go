package longlist

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"strings"

	"github.com/klauspost/compress/gzip"

	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/window"
)

// prefixBytes is the length of the flags and the size that precede each message of gRPC, and of a Connect stream. The
// body of a unary Connect call is only its message.
const prefixBytes = 5

// compressedFlag is the flag of a prefix whose message is compressed.
const compressedFlag = 1

type writerKey struct{}

// Wrap is the middleware that lets the handlers of read routes use Field.Attach.
func Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if route.FromContext(r.Context()).Permission == route.Read {
			replacing := &replacingWriter{ResponseWriter: w, request: r}
			w, r = replacing, r.WithContext(context.WithValue(r.Context(), writerKey{}, replacing))
		}
		next.ServeHTTP(w, r)
	})
}

// replacingWriter passes a response through, except for placeholders.
type replacingWriter struct {
	http.ResponseWriter
	request *http.Request

	encode       func(io.Writer) error // writes the message that replaces the next one; nil if there is none
	prefix       []byte                // of that message, if it needs one
	skippedBytes int                   // the rest of a placeholder
}

// Connect sets the content type before it calls a handler.
func (w *replacingWriter) isJSON() bool {
	return strings.Contains(w.Header().Get("Content-Type"), "json")
}

func (w *replacingWriter) hasPrefixes() bool {
	contentType := w.Header().Get("Content-Type")
	return strings.HasPrefix(contentType, "application/grpc") || strings.HasPrefix(contentType, "application/connect")
}

// compressesMessages reports whether Connect has agreed with the client on gzip for messages with a prefix.
func (w *replacingWriter) compressesMessages() bool {
	return w.Header().Get("Grpc-Encoding") == "gzip" || w.Header().Get("Connect-Content-Encoding") == "gzip"
}

// replaceNext replaces the next message by the output of encode, which must be the same each time.
func (w *replacingWriter) replaceNext(encode func(io.Writer) error) error {
	if w.hasPrefixes() {
		var flags byte
		if w.compressesMessages() {
			flags = compressedFlag
			encode = withGzip(encode)
		}

		counter := byteCounter{ctx: w.request.Context()}
		if err := encode(&counter); err != nil {
			return err
		}
		w.prefix = binary.BigEndian.AppendUint32([]byte{flags}, uint32(counter.count))
	}

	w.encode = encode
	return nil
}

// withGzip compresses the output of encode. Each call has a new compressor, so that equal input gives equal output.
func withGzip(encode func(io.Writer) error) func(io.Writer) error {
	return func(to io.Writer) error {
		z, _ := gzip.NewWriterLevel(to, gzip.BestSpeed) // fails only for an invalid level
		if err := encode(z); err != nil {
			return err
		}
		return z.Close()
	}
}

// byteCounter measures a message for its prefix.
type byteCounter struct {
	ctx   context.Context
	count int64
}

func (c *byteCounter) Write(b []byte) (int, error) {
	c.count += int64(len(b))
	if c.count > math.MaxUint32 {
		return 0, &window.InputError{
			Field: "query", Reason: window.ReasonTooMany, Limit: fmt.Sprint(uint32(math.MaxUint32)),
			Message: "its response would exceed the 4 GiB of a message: ask for a longer step, a shorter window or fewer series",
		}
	}
	return len(b), c.ctx.Err()
}

// WriteHeader lets the error of a unary Connect call pass, which an interceptor may still return.
func (w *replacingWriter) WriteHeader(status int) {
	if status != http.StatusOK {
		w.encode = nil
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *replacingWriter) Write(b []byte) (int, error) {
	if encode := w.encode; encode != nil {
		w.encode = nil
		if err := w.replace(b, encode); err != nil {
			return 0, err
		}
	}

	skipped := min(len(b), w.skippedBytes)
	w.skippedBytes -= skipped
	if skipped > 0 && skipped == len(b) {
		return skipped, nil
	}
	n, err := w.ResponseWriter.Write(b[skipped:])
	return skipped + n, err
}

// replace writes the real message, given the start of Connect's output.
func (w *replacingWriter) replace(start []byte, encode func(io.Writer) error) error {
	if !w.hasPrefixes() {
		w.skippedBytes = math.MaxInt
		w.Header().Del("Content-Length")
		route.Compress(http.HandlerFunc(func(to http.ResponseWriter, _ *http.Request) {
			if encode(to) != nil { // nearly always, the client has disconnected
				panic(http.ErrAbortHandler) // the parts so far would pass for a whole message
			}
		}))(w.ResponseWriter, w.request)
		return nil
	}

	switch {
	case len(start) < prefixBytes:
		return errors.New("the prefix of a message was written in parts")
	case start[0] != 0:
		return nil // a placeholder is too short to be compressed, so these flags end the call, with an error
	}
	w.skippedBytes = prefixBytes + int(binary.BigEndian.Uint32(start[1:]))
	if _, err := w.ResponseWriter.Write(w.prefix); err != nil {
		return err
	}
	return encode(w.ResponseWriter)
}

// Flush implements http.Flusher. If the client has disconnected, the next write fails.
func (w *replacingWriter) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *replacingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
