package upstream

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
)

// Stream posts a body to /api/v1/<path>, and lets read consume a successful response of any size and type.
// The request must have no side effects. An error of read is returned as it is, unless the connection has
// failed or timed out. Other errors are as for Call.
func (c *Client) Stream(ctx context.Context, path string, header http.Header, body []byte, read func(contentType string, r io.Reader) error) error {
	var readErr error
	err := c.run(ctx, func(ctx context.Context, creds *credentials) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.baseURL+"/api/v1/"+path, bytes.NewReader(body))
		if err != nil {
			return badDataError("invalid API path " + path)
		}
		req.Header = creds.header.Clone()
		req.Header.Del("Accept")
		req.Header["Idempotency-Key"] = nil // as in newRequest
		maps.Copy(req.Header, header)

		res, err := creds.transport.RoundTrip(req)
		if err != nil {
			return describeTransportError(err, creds.redactSecrets)
		}
		defer func() { _ = res.Body.Close() }() // the body was only read

		if res.StatusCode != http.StatusOK {
			text, _ := io.ReadAll(io.LimitReader(res.Body, smallResponseBytes)) // the status alone will do
			_, err := decodeResponse(res.StatusCode, res.Header, text, creds.redactSecrets)
			return err
		}

		r := &failureRecorder{from: res.Body}
		readErr = read(res.Header.Get("Content-Type"), r)
		if r.err != nil {
			return describeTransportError(r.err, creds.redactSecrets)
		}
		return nil
	})
	return cmp.Or(err, readErr)
}

// failureRecorder tells the failure of a connection from that of a decoder.
type failureRecorder struct {
	from io.Reader
	err  error
}

func (r *failureRecorder) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}
