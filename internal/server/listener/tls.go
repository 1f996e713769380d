package listener

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"time"
)

// sniffListener tells TLS from plain text by the first byte that a client sends.
type sniffListener struct {
	net.Listener
	config   *tls.Config
	timeout  time.Duration         // for the first byte, and for the handshake
	rejected func(net.Addr, error) // may be nil
	ready    chan net.Conn
	failed   chan error      // accept errors; the caller of Accept decides which are temporary
	ctx      context.Context // canceled by Close
	cancel   context.CancelFunc
}

func newSniffListener(l net.Listener, config *tls.Config, timeout time.Duration, rejected func(net.Addr, error)) *sniffListener {
	s := &sniffListener{Listener: l, config: config, timeout: timeout, rejected: rejected, ready: make(chan net.Conn), failed: make(chan error)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	go s.run() // until Close
	return s
}

func (s *sniffListener) run() {
	for {
		c, err := s.Listener.Accept()
		if err == nil {
			go s.sniff(c)
			continue
		}
		select {
		case s.failed <- err:
		case <-s.ctx.Done():
			return
		}
	}
}

// Close also closes connections that have not sent their first byte.
func (s *sniffListener) Close() error {
	s.cancel()
	return s.Listener.Close()
}

// sniff reads the first byte of c and passes c on to Accept.
func (s *sniffListener) sniff(c net.Conn) {
	keep := context.AfterFunc(s.ctx, func() { _ = c.Close() }) // never served
	first := make([]byte, 1)
	err := c.SetReadDeadline(time.Now().Add(s.timeout))
	if err == nil {
		_, err = c.Read(first)
	}
	if err == nil {
		err = c.SetReadDeadline(time.Time{})
	}
	if !keep() || err != nil {
		_ = c.Close() // never served
		return
	}
	const handshake = 0x16 // RFC 8446, 5.1
	var next net.Conn = &peekedConn{Conn: c, first: first}
	if first[0] == handshake {
		if next, err = s.handshake(next); err != nil {
			_ = c.Close() // never served
			return
		}
	}
	select {
	case s.ready <- next:
	case <-s.ctx.Done():
		_ = c.Close() // never served
	}
}

// handshake runs the TLS handshake here, because net/http would only log its error.
func (s *sniffListener) handshake(c net.Conn) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(s.ctx, s.timeout)
	defer cancel()
	secure := tls.Server(c, s.config)
	err := secure.HandshakeContext(ctx)
	if err != nil && ctx.Err() == nil && !isDisconnect(err) && s.rejected != nil {
		s.rejected(c.RemoteAddr(), err)
	}
	return secure, err
}

// isDisconnect tells a lost connection from a TLS alert, which is a *net.OpError too.
func isDisconnect(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "read" || op.Op == "write") || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// Accept returns a *tls.Conn or a plain-text connection.
func (s *sniffListener) Accept() (net.Conn, error) {
	select {
	case c := <-s.ready:
		return c, nil
	case err := <-s.failed:
		return nil, err
	case <-s.ctx.Done():
		return nil, net.ErrClosed
	}
}

// peekedConn replays the byte that sniff has read.
type peekedConn struct {
	net.Conn
	first []byte
}

func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.first) > 0 && len(p) > 0 {
		n := copy(p, c.first)
		c.first = c.first[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// unwrapConn returns the tracked connection beneath nc.
func unwrapConn(nc net.Conn) (*conn, bool) {
	if t, ok := nc.(*tls.Conn); ok {
		nc = t.NetConn()
	}
	if b, ok := nc.(*peekedConn); ok {
		nc = b.Conn
	}
	c, ok := nc.(*conn)
	return c, ok
}
