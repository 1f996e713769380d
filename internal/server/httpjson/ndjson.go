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

// prefixBytes is the size of the prefix: one byte of flags and a big-endian uint32
// length.
const prefixBytes = 5

// endFlag marks the last message, which has the error, if there is one.
const endFlag = 2

// serveNDJSON serves a streaming RPC whose request is plain JSON.
func serveNDJSON(next http.Handler, w http.ResponseWriter, r *http.Request) {
	if r.ContentLength < 0 {
		reject(w, r, http.StatusLengthRequired, api.Error(connect.CodeInvalidArgument, api.Detail(api.ReasonEmpty, "Content-Length", ""),
			"Content-Length: none; send the length of the request"))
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
	next.ServeHTTP(&lineWriter{ResponseWriter: w}, r)
}

// lineWriter writes the messages of a stream as lines.
type lineWriter struct {
	http.ResponseWriter
	prefix    []byte // prefix of the current message
	remaining int    // bytes of the current message still to come
	end       []byte // the last message
	started   bool   // part of a line has been written
}

// WriteHeader defers status 200, because the stream may still begin with an error.
func (l *lineWriter) WriteHeader(status int) {
	if status != http.StatusOK {
		l.ResponseWriter.WriteHeader(status)
	}
}

func (l *lineWriter) Write(b []byte) (int, error) {
	size := len(b)
	for len(b) > 0 {
		if n := min(len(b), prefixBytes-len(l.prefix)); n > 0 {
			l.prefix, b = append(l.prefix, b[:n]...), b[n:]
			if len(l.prefix) == prefixBytes {
				l.remaining = int(binary.BigEndian.Uint32(l.prefix[1:]))
			}
			continue
		}
		n := min(len(b), l.remaining)
		if err := l.writeChunk(b[:n]); err != nil {
			return size - len(b), err
		}
		b = b[n:]
	}
	return size, nil
}

// writeChunk writes part of a message, and a newline once the message is complete.
func (l *lineWriter) writeChunk(b []byte) error {
	l.remaining -= len(b)
	whole := l.remaining == 0
	if l.prefix[0]&endFlag != 0 {
		if l.end = append(l.end, b...); whole {
			return l.finish()
		}
		return nil
	}
	if !l.started {
		l.started = true
		l.Header().Set("Content-Type", "application/x-ndjson")
	}
	if _, err := l.ResponseWriter.Write(b); err != nil || !whole {
		return err
	}
	l.prefix = l.prefix[:0]
	_, err := io.WriteString(l.ResponseWriter, "\n")
	return err
}

// finish reports the stream's error: as an error response if nothing was sent yet,
// otherwise as a last line with the key "error".
func (l *lineWriter) finish() error {
	var end struct {
		Error *jsonError `json:"error"`
	}
	if err := json.Unmarshal(l.end, &end); err != nil || end.Error == nil {
		return err
	}
	if !l.started {
		var code connect.Code
		_ = code.UnmarshalText([]byte(end.Error.Code)) // an unknown code becomes status 500
		writeError(l.ResponseWriter, api.HTTPStatus(code), end.Error)
		return nil
	}
	end.Error.promoteDetail()
	return json.NewEncoder(l.ResponseWriter).Encode(end)
}

// Unwrap is for http.ResponseController.
func (l *lineWriter) Unwrap() http.ResponseWriter { return l.ResponseWriter }

// Flush is called after each message.
func (l *lineWriter) Flush() {
	if l.started {
		_ = http.NewResponseController(l.ResponseWriter).Flush() // if the client has disconnected, the next write fails
	}
}
