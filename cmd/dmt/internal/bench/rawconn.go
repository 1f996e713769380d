package bench

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

// rawIngestConn is a minimal HTTP/1.1 client that sends ingest requests one at a time over a
// persistent connection.
//
// It saves CPU time, because the load generator shares its cores with the members. With net/http,
// sending a request costs as much as serving it. This client costs a tenth of that.
//
// It understands only success and "retry later" responses. After any other response,
// producer.attemptSend resends the request with the full RPC client.
type rawIngestConn struct {
	token     string      // access token; empty if none is needed
	tlsConfig *tls.Config // nil if the connection does not use TLS

	addr           string
	conn           net.Conn
	deadline       time.Time // the deadline that is currently set on conn
	responseReader *bufio.Reader
	buf            []byte
}

const connBufferBytes = 4 << 10

// overloadedError reports a 429 response, with the delay from its Retry-After header.
type overloadedError struct{ retryAfter time.Duration }

func (e overloadedError) Error() string { return fmt.Sprintf("overloaded: retry in %v", e.retryAfter) }

// post sends an ingest request and returns the response body, which is valid until the next call.
// It closes the connection after any error other than an overloadedError.
func (c *rawIngestConn) post(ctx context.Context, addr string, body []byte) ([]byte, error) {
	if c.conn == nil || c.addr != addr {
		c.close()
		conn, err := c.dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		c.addr, c.conn, c.deadline, c.responseReader = addr, conn, time.Time{}, bufio.NewReaderSize(conn, connBufferBytes)
	}
	response, err := c.roundTrip(body)
	if err != nil && !errors.As(err, new(overloadedError)) {
		c.close()
	}
	return response, err
}

func (c *rawIngestConn) dial(ctx context.Context, addr string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: attemptTimeout}
	if c.tlsConfig == nil {
		return dialer.DialContext(ctx, "tcp", addr)
	}
	return (&tls.Dialer{NetDialer: dialer, Config: c.tlsConfig}).DialContext(ctx, "tcp", addr)
}

func (c *rawIngestConn) close() {
	if c.conn != nil {
		_ = c.conn.Close() // the connection is being discarded, so a close error does not matter
		c.conn = nil
	}
}

func (c *rawIngestConn) roundTrip(body []byte) ([]byte, error) {
	c.buf = append(c.buf[:0], "POST "+dmtv1connect.TrackerIngestProcedure+" HTTP/1.1\r\nHost: "...)
	c.buf = append(c.buf, c.addr...)
	if c.token != "" {
		c.buf = append(append(c.buf, "\r\nAuthorization: Bearer "...), c.token...)
	}
	c.buf = append(c.buf, "\r\nContent-Type: application/proto\r\nConnect-Protocol-Version: 1\r\nContent-Length: "...)
	c.buf = strconv.AppendInt(c.buf, int64(len(body)), 10)
	c.buf = append(append(c.buf, "\r\n\r\n"...), body...)
	// Renew the deadline only occasionally. Renewing it for each request measurably slows the load
	// generator.
	if now := time.Now(); c.deadline.Sub(now) < attemptTimeout/2 {
		c.deadline = now.Add(attemptTimeout)
		if err := c.conn.SetDeadline(c.deadline); err != nil {
			return nil, err
		}
	}
	if _, err := c.conn.Write(c.buf); err != nil {
		return nil, err
	}
	length, retryAfter, err := c.readResponseHeader()
	if err != nil {
		return nil, err
	}
	c.buf = append(c.buf[:0], make([]byte, length)...)
	if _, err = io.ReadFull(c.responseReader, c.buf); err == nil && retryAfter > 0 {
		err = overloadedError{retryAfter}
	}
	return c.buf, err
}

// readResponseHeader reads the status line and headers. It returns the length of the body and, for
// a 429 response, the delay before a retry.
func (c *rawIngestConn) readResponseHeader() (length int, retryAfter time.Duration, err error) {
	status, err := c.responseReader.ReadSlice('\n')
	if err != nil {
		return 0, 0, err
	}
	busy := bytes.HasPrefix(status, []byte("HTTP/1.1 429 "))
	if !busy && !bytes.HasPrefix(status, []byte("HTTP/1.1 200 ")) {
		return 0, 0, fmt.Errorf("unexpected response status: %s", bytes.TrimSpace(status))
	}
	length = -1
	seconds := 0
	for {
		line, err := c.responseReader.ReadSlice('\n')
		if err != nil {
			return 0, 0, err
		}
		line = bytes.TrimSpace(line)
		if len(line) == 0 {
			break
		}
		name, value, _ := bytes.Cut(line, []byte(":"))
		field := &length
		if busy && bytes.EqualFold(name, []byte("Retry-After")) {
			field = &seconds
		} else if !bytes.EqualFold(name, []byte("Content-Length")) {
			continue
		}
		if *field, err = strconv.Atoi(string(bytes.TrimSpace(value))); err != nil {
			return 0, 0, err
		}
	}
	if length < 0 || length > connBufferBytes<<8 || busy && seconds <= 0 {
		return 0, 0, fmt.Errorf("response has an invalid Content-Length (%d) or lacks Retry-After", length)
	}
	return length, time.Duration(seconds) * time.Second, nil
}
