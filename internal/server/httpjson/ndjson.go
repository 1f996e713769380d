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

// messagePrefixBytes is the size of Connect's message prefix: one byte of flags and a big-endian
// uint32 length.
const messagePrefixBytes = 5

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
		r.ContentLength += messagePrefixBytes
	}
	r.Header.Set("Content-Type", "application/connect+json")
	next.ServeHTTP(&ndjsonWriter{ResponseWriter: w}, r)
}

// ndjsonWriter converts a Connect stream to newline-delimited JSON.
type ndjsonWriter struct {
	http.ResponseWriter
	messagePrefix  []byte // flags and length of the current message
	remainingBytes int    // bytes of the current Connect message that are still to be copied to the client
	endMessage     []byte // content of the end-of-stream message
	bodyStarted    bool   // part of the response body has been written
}

// WriteHeader sends every status except 200. Status 200 is sent with the first line of the body,
// because until then the RPC may still fail with another status.
func (w *ndjsonWriter) WriteHeader(status int) {
	if status != http.StatusOK {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *ndjsonWriter) Write(b []byte) (int, error) {
	size := len(b)
	for len(b) > 0 {
		if n := min(len(b), messagePrefixBytes-len(w.messagePrefix)); n > 0 {
			w.messagePrefix, b = append(w.messagePrefix, b[:n]...), b[n:]
			if len(w.messagePrefix) == messagePrefixBytes {
				w.remainingBytes = int(binary.BigEndian.Uint32(w.messagePrefix[1:]))
			}
			continue
		}
		n := min(len(b), w.remainingBytes)
		if err := w.writeChunk(b[:n]); err != nil {
			return size - len(b), err
		}
		b = b[n:]
	}
	return size, nil
}

// writeChunk writes part of a message, and a newline once the message is complete.
func (w *ndjsonWriter) writeChunk(b []byte) error {
	w.remainingBytes -= len(b)
	whole := w.remainingBytes == 0
	if w.messagePrefix[0]&endStreamFlag != 0 {
		w.endMessage = append(w.endMessage, b...)
		if whole {
			return w.writeStreamError()
		}
		return nil
	}
	if !w.bodyStarted {
		w.bodyStarted = true
		w.Header().Set("Content-Type", "application/x-ndjson")
	}
	if _, err := w.ResponseWriter.Write(b); err != nil || !whole {
		return err
	}
	w.messagePrefix = w.messagePrefix[:0]
	_, err := io.WriteString(w.ResponseWriter, "\n")
	return err
}

// writeStreamError reports the stream's error, if any. It writes an error response if nothing was
// sent yet, and otherwise a last line with the key "error".
func (w *ndjsonWriter) writeStreamError() error {
	var end struct {
		Error *jsonError `json:"error"`
	}
	if err := json.Unmarshal(w.endMessage, &end); err != nil || end.Error == nil {
		return err
	}
	if !w.bodyStarted {
		var code connect.Code
		_ = code.UnmarshalText([]byte(end.Error.Code)) // an unknown code becomes status 500
		writeError(w.ResponseWriter, api.HTTPStatus(code), end.Error)
		return nil
	}
	end.Error.copyDetailToTopLevel()
	return json.NewEncoder(w.ResponseWriter).Encode(end)
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *ndjsonWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush implements http.Flusher. Connect calls it after each message.
func (w *ndjsonWriter) Flush() {
	if w.bodyStarted {
		_ = http.NewResponseController(w.ResponseWriter).Flush() // if the client has disconnected, the next write fails
	}
}
