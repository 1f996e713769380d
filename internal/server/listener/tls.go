package listener

import (
	"context"
	"crypto/tls"
	"net"
	"time"
)

// secureListener tells TLS from plain text by the first byte that a client sends.
type secureListener struct {
	net.Listener
	config  *tls.Config
	timeout time.Duration // for the first byte
	ready   chan net.Conn
	failed  chan error      // for the caller of Accept, who knows which errors pass
	open    context.Context // until Close
	end     context.CancelFunc
}

func newSecureListener(l net.Listener, config *tls.Config, timeout time.Duration) *secureListener {
	s := &secureListener{Listener: l, config: config, timeout: timeout, ready: make(chan net.Conn), failed: make(chan error)}
	s.open, s.end = context.WithCancel(context.Background())
	go s.run() // until Close
	return s
}

func (s *secureListener) run() {
	for {
		c, err := s.Listener.Accept()
		if err == nil {
			go s.look(c)
			continue
		}
		select {
		case s.failed <- err:
		case <-s.open.Done():
			return
		}
	}
}

// Close also cuts connections that have said nothing yet.
func (s *secureListener) Close() error {
	s.end()
	return s.Listener.Close()
}

// look waits for the first byte, no longer than for a header.
func (s *secureListener) look(c net.Conn) {
	keep := context.AfterFunc(s.open, func() { _ = c.Close() }) // nobody serves it
	first := make([]byte, 1)
	err := c.SetReadDeadline(time.Now().Add(s.timeout))
	if err == nil {
		_, err = c.Read(first)
	}
	if err == nil {
		err = c.SetReadDeadline(time.Time{})
	}
	if !keep() || err != nil {
		_ = c.Close() // it has said nothing
		return
	}
	const handshake = 0x16 // RFC 8446, 5.1
	var next net.Conn = &begunConn{Conn: c, first: first}
	if first[0] == handshake {
		next = tls.Server(next, s.config)
	}
	select {
	case s.ready <- next:
	case <-s.open.Done():
		_ = c.Close() // nobody serves it
	}
}

// Accept returns a *tls.Conn, or what is not encrypted.
func (s *secureListener) Accept() (net.Conn, error) {
	select {
	case c := <-s.ready:
		return c, nil
	case err := <-s.failed:
		return nil, err
	case <-s.open.Done():
		return nil, net.ErrClosed
	}
}

// begunConn is a connection of which the first byte was read.
type begunConn struct {
	net.Conn
	first []byte
}

func (c *begunConn) Read(p []byte) (int, error) {
	if len(c.first) > 0 && len(p) > 0 {
		n := copy(p, c.first)
		c.first = c.first[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// counted returns the connection below TLS that conns counts.
func counted(nc net.Conn) (*conn, bool) {
	if t, ok := nc.(*tls.Conn); ok {
		nc = t.NetConn()
	}
	if b, ok := nc.(*begunConn); ok {
		nc = b.Conn
	}
	c, ok := nc.(*conn)
	return c, ok
}
