package server

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// PlainText is what a member with certificates does with connections that are not
// encrypted. A running cluster is moved to TLS by three rounds of restarts: with
// PlainDialed, then with PlainAccepted, then with PlainRefused.
type PlainText string

// What there is for Options.PlainText.
const (
	PlainRefused  PlainText = "refuse" // the default
	PlainAccepted PlainText = "accept" // others may come without TLS; this member does not
	PlainDialed   PlainText = "dial"   // it goes to others without, too
)

// secureListener tells TLS from plain text by the first byte that a client sends.
type secureListener struct {
	net.Listener
	config *tls.Config
	ready  chan net.Conn
	failed chan error      // for the caller of Accept, who knows which errors pass
	open   context.Context // until Close
	end    context.CancelFunc
}

func newSecureListener(l net.Listener, config *tls.Config) *secureListener {
	s := &secureListener{Listener: l, config: config, ready: make(chan net.Conn), failed: make(chan error)}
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
	err := c.SetReadDeadline(time.Now().Add(times.readHeader))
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

// expiresWithin is how long before its end a certificate is an alarm.
const expiresWithin = 14 * 24 * time.Hour

// certificateAlarms are those about TLS.
func (s *Server) certificateAlarms() (alarms []raftfsm.Alarm) {
	raise := func(format string, args ...any) {
		alarms = append(alarms, raftfsm.Alarm{Name: "certificate", Text: fmt.Sprintf("%s at %s ", s.node.ID(), s.advertise) + fmt.Sprintf(format, args...)})
	}
	if s.certificates == nil {
		return nil
	}
	end, err := s.certificates.Expiry()
	if err != nil {
		raise("goes on with its old certificate, as the new one cannot be used: %v", err)
	}
	if left := time.Until(end); left < expiresWithin {
		raise("has a certificate that ends at %s: put a new one in its place", end.UTC().Format(time.RFC3339))
	}
	if s.plainText != PlainRefused {
		raise("takes connections without TLS: start it with --plain-text refuse once all members and clients have certificates")
	}
	return alarms
}
