package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// tlsDetectingListener distinguishes TLS from plain text by the first byte that a client sends.
type tlsDetectingListener struct {
	net.Listener
	config           *tls.Config
	handshakeTimeout time.Duration         // timeout for a connection's first byte, and separately for its TLS handshake
	onHandshakeError func(net.Addr, error) // optional callback for a failed TLS handshake
	readyConns       chan net.Conn
	acceptErrs       chan error      // errors of the underlying Accept; the HTTP server decides which are temporary
	ctx              context.Context // cancelled by Close
	cancel           context.CancelFunc
}

func newTLSDetectingListener(l net.Listener, config *tls.Config, timeout time.Duration, onHandshakeError func(net.Addr, error)) *tlsDetectingListener {
	s := &tlsDetectingListener{Listener: l, config: config, handshakeTimeout: timeout, onHandshakeError: onHandshakeError, readyConns: make(chan net.Conn), acceptErrs: make(chan error)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.acceptLoop() // runs until Close
	return s
}

func (l *tlsDetectingListener) acceptLoop() {
	for {
		c, err := l.Listener.Accept()
		if err == nil {
			go l.detectProtocol(c)
			continue
		}
		select {
		case l.acceptErrs <- err:
		case <-l.ctx.Done():
			return
		}
	}
}

// Close closes the listener, and the connections that have not sent their first byte.
func (l *tlsDetectingListener) Close() error {
	l.cancel()
	return l.Listener.Close()
}

// detectProtocol reads the first byte of c, completes the handshake if c uses TLS, and passes c on
// to Accept.
func (l *tlsDetectingListener) detectProtocol(c net.Conn) {
	// the connection is discarded, so a close error does not matter
	stopCloseOnCancel := context.AfterFunc(l.ctx, func() { _ = c.Close() })
	first := make([]byte, 1)
	err := c.SetReadDeadline(time.Now().Add(l.handshakeTimeout))
	if err == nil {
		_, err = c.Read(first)
	}
	if err == nil {
		err = c.SetReadDeadline(time.Time{})
	}
	if !stopCloseOnCancel() || err != nil {
		_ = c.Close() // the connection is discarded, so a close error does not matter
		return
	}
	const handshakeRecordType = 0x16 // the TLS record type of a handshake; see RFC 8446, section 5.1
	var next net.Conn = &peekedConn{Conn: c, peekedBytes: first}
	if first[0] == handshakeRecordType {
		if next, err = l.handshake(next); err != nil {
			_ = c.Close() // the connection is discarded, so a close error does not matter
			return
		}
	}
	select {
	case l.readyConns <- next:
	case <-l.ctx.Done():
		_ = c.Close() // the connection is discarded, so a close error does not matter
	}
}

// handshake runs the server side of the TLS handshake. It is not left to net/http, which would only
// log a failure.
func (l *tlsDetectingListener) handshake(c net.Conn) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(l.ctx, l.handshakeTimeout)
	defer cancel()
	secure := tls.Server(c, l.config)
	err := secure.HandshakeContext(ctx)
	if err != nil && ctx.Err() == nil && !isDisconnect(err) && l.onHandshakeError != nil {
		l.onHandshakeError(c.RemoteAddr(), err)
	}
	return secure, err
}

// isDisconnect reports whether err is a lost connection. It checks the operation, because a TLS
// alert is a *net.OpError too.
func isDisconnect(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "read" || op.Op == "write") || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// Accept returns a *tls.Conn or a plain-text connection.
func (l *tlsDetectingListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.readyConns:
		return c, nil
	case err := <-l.acceptErrs:
		return nil, err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// peekedConn replays the first byte, which detectProtocol has consumed.
type peekedConn struct {
	net.Conn
	peekedBytes []byte
}

func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.peekedBytes) > 0 && len(p) > 0 {
		n := copy(p, c.peekedBytes)
		c.peekedBytes = c.peekedBytes[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// unwrapConn returns the tracked connection beneath nc.
func unwrapConn(nc net.Conn) (*trackedConn, bool) {
	if t, ok := nc.(*tls.Conn); ok {
		nc = t.NetConn()
	}
	if b, ok := nc.(*peekedConn); ok {
		nc = b.Conn
	}
	c, ok := nc.(*trackedConn)
	return c, ok
}
