package httpjson

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"
	"net/http"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
)

// Connect frames each message of a stream with a binary prefix, which shell tools
// cannot parse. A client that sends plain JSON therefore gets one JSON object per
// line.

// prefixBytes is the size of Connect's message prefix: one byte of flags and a big-endian uint32
// length.
const prefixBytes = 5

// endStreamFlag marks the last message of a Connect stream, which carries the stream's error, if
// any.
const endStreamFlag = 2

// serveNDJSON serves a streaming RPC whose request is plain JSON.
func serveNDJSON(next http.Handler, w http.ResponseWriter, r *http.Request) {
	if r.ContentLength < 0 {
		rejectRequest(w, r, http.StatusLengthRequired, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonEmpty, "Content-Length", ""),
			"Content-Length: the header is missing; send the length of the request"))
		return
	}
	r = r.Clone(r.Context())
	if r.ContentLength <= api.MaxRequestBytes { // admission control rejects larger bodies
		prefix := binary.BigEndian.AppendUint32([]byte{0}, uint32(r.ContentLength))
		r.Body = struct {
			io.Reader
			io.Closer
		}{io.MultiReader(bytes.NewReader(prefix), r.Body), r.Body}
		r.ContentLength += prefixBytes
	}
	r.Header.Set("Content-Type", "application/connect+json")
	next.ServeHTTP(&ndjsonWriter{ResponseWriter: w}, r)
}

// ndjsonWriter converts a Connect stream to newline-delimited JSON.
type ndjsonWriter struct {
	http.ResponseWriter
	messagePrefix  []byte // prefix of the current message
	remainingBytes int    // bytes of the current message that have not been written yet
	endMessage     []byte // content of the end-of-stream message
	bodyStarted    bool   // part of the response body has been written
}

// WriteHeader defers status 200, because the stream may still begin with an error.
func (l *ndjsonWriter) WriteHeader(status int) {
	if status != http.StatusOK {
		l.ResponseWriter.WriteHeader(status)
	}
}

func (l *ndjsonWriter) Write(b []byte) (int, error) {
	size := len(b)
	for len(b) > 0 {
		if n := min(len(b), prefixBytes-len(l.messagePrefix)); n > 0 {
			l.messagePrefix, b = append(l.messagePrefix, b[:n]...), b[n:]
			if len(l.messagePrefix) == prefixBytes {
				l.remainingBytes = int(binary.BigEndian.Uint32(l.messagePrefix[1:]))
			}
			continue
		}
		n := min(len(b), l.remainingBytes)
		if err := l.writeChunk(b[:n]); err != nil {
			return size - len(b), err
		}
		b = b[n:]
	}
	return size, nil
}

// writeChunk writes part of a message, and a newline once the message is complete.
func (l *ndjsonWriter) writeChunk(b []byte) error {
	l.remainingBytes -= len(b)
	whole := l.remainingBytes == 0
	if l.messagePrefix[0]&endStreamFlag != 0 {
		if l.endMessage = append(l.endMessage, b...); whole {
			return l.writeStreamError()
		}
		return nil
	}
	if !l.bodyStarted {
		l.bodyStarted = true
		l.Header().Set("Content-Type", "application/x-ndjson")
	}
	if _, err := l.ResponseWriter.Write(b); err != nil || !whole {
		return err
	}
	l.messagePrefix = l.messagePrefix[:0]
	_, err := io.WriteString(l.ResponseWriter, "\n")
	return err
}

// writeStreamError reports the stream's error, if any. It writes an error response if nothing was
// sent yet, and otherwise a last line with the key "error".
func (l *ndjsonWriter) writeStreamError() error {
	var end struct {
		Error *jsonError `json:"error"`
	}
	if err := json.Unmarshal(l.endMessage, &end); err != nil || end.Error == nil {
		return err
	}
	if !l.bodyStarted {
		var code connect.Code
		_ = code.UnmarshalText([]byte(end.Error.Code)) // an unknown code becomes status 500
		writeError(l.ResponseWriter, api.HTTPStatus(code), end.Error)
		return nil
	}
	end.Error.copyDetailToTopLevel()
	return json.NewEncoder(l.ResponseWriter).Encode(end)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (l *ndjsonWriter) Unwrap() http.ResponseWriter { return l.ResponseWriter }

// Flush implements http.Flusher. Connect calls it after each message.
func (l *ndjsonWriter) Flush() {
	if l.bodyStarted {
		_ = http.NewResponseController(l.ResponseWriter).Flush() // if the client has disconnected, the next write fails
	}
}
