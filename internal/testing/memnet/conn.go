package memnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// defaultBufferBytes is the amount of unread data at which Write blocks. It is close to Linux's
// buffer on loopback. A smaller buffer blocks writers more often, and a writer that blocks while
// holding a mutex can stop synctest's fake clock. A larger buffer makes tests of back pressure send
// more data.
const defaultBufferBytes = 4 << 20

// Conn is one end of a connection. Its methods follow those of net.TCPConn.
type Conn struct {
	addr *net.TCPAddr
	peer *Conn

	mu               *sync.Mutex // shared with peer; guards the fields below
	readable         sync.Cond   // wakes Read
	writable         sync.Cond   // wakes Write
	receiveBuffer    bytes.Buffer
	maxBufferedBytes int // most bytes that receiveBuffer may hold
	readDeadline     time.Time
	writeDeadline    time.Time
	isWriting        bool // a Write is in progress, so other writers must wait
	writeClosed      bool
	closed           bool
	resetOnClose     bool
}

func newConnPair(clientAddr, serverAddr *net.TCPAddr) (client, server *Conn) {
	mu := new(sync.Mutex)
	newConn := func(addr *net.TCPAddr) *Conn {
		return &Conn{addr: addr, mu: mu, readable: sync.Cond{L: mu}, writable: sync.Cond{L: mu}, maxBufferedBytes: defaultBufferBytes}
	}
	client, server = newConn(clientAddr), newConn(serverAddr)
	client.peer, server.peer = server, client
	return client, server
}

// LocalAddr returns the address of this end.
func (c *Conn) LocalAddr() net.Addr { return c.addr }

// RemoteAddr returns the address of the other end.
func (c *Conn) RemoteAddr() net.Addr { return c.peer.addr }

// Read waits for data. Data sent before the peer closed is still delivered.
func (c *Conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, opError("read", c.peer.addr, net.ErrClosed)
		case isExpired(c.readDeadline):
			return 0, opError("read", c.peer.addr, os.ErrDeadlineExceeded)
		case c.receiveBuffer.Len() > 0 || len(p) == 0:
			c.peer.writable.Broadcast()
			return c.receiveBuffer.Read(p)
		case c.peer.closed && c.peer.resetOnClose:
			return 0, opError("read", c.peer.addr, syscall.ECONNRESET)
		case c.peer.writeClosed:
			return 0, io.EOF
		}
		waitUntil(&c.readable, c.readDeadline)
	}
}

// Write copies p to the peer's buffer, waiting for space if necessary.
// Concurrent writes are not interleaved. Unlike with TCP, even the first write
// after the peer has closed fails.
func (c *Conn) Write(p []byte) (n int, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.isWriting {
		c.writable.Wait() // This wait needs no timeout, because the Write in progress ends at the same deadline.
	}
	c.isWriting = true
	defer func() {
		c.isWriting = false
		c.writable.Broadcast()
	}()
	for {
		switch {
		case c.closed:
			return n, opError("write", c.peer.addr, net.ErrClosed)
		case isExpired(c.writeDeadline):
			return n, opError("write", c.peer.addr, os.ErrDeadlineExceeded)
		case c.writeClosed || c.peer.closed:
			return n, opError("write", c.peer.addr, syscall.EPIPE)
		}
		if size := min(len(p)-n, c.peer.maxBufferedBytes-c.peer.receiveBuffer.Len()); size > 0 {
			c.peer.receiveBuffer.Write(p[n : n+size])
			c.peer.readable.Broadcast()
			n += size
		}
		if n == len(p) {
			return n, nil
		}
		waitUntil(&c.writable, c.writeDeadline)
	}
}

// Close closes both directions and interrupts pending reads and writes.
func (c *Conn) Close() error {
	return c.updateAndWake("close", func() { c.closed, c.writeClosed, c.receiveBuffer = true, true, bytes.Buffer{} })
}

// CloseWrite closes the sending direction: the peer reads io.EOF.
func (c *Conn) CloseWrite() error {
	return c.updateAndWake("close", func() { c.writeClosed = true })
}

// SetLinger with 0 seconds makes Close reset the connection: the peer reads
// syscall.ECONNRESET instead of io.EOF.
func (c *Conn) SetLinger(seconds int) error {
	return c.updateAndWake("set", func() { c.resetOnClose = seconds == 0 })
}

// SetReadBuffer sets the amount of unread data at which the peer's writes block.
func (c *Conn) SetReadBuffer(sizeBytes int) error {
	return c.updateAndWake("set", func() { c.maxBufferedBytes = max(sizeBytes, 1) })
}

// SetDeadline sets the read and the write deadline.
func (c *Conn) SetDeadline(t time.Time) error {
	return c.updateAndWake("set", func() { c.readDeadline, c.writeDeadline = t, t })
}

// SetReadDeadline sets the deadline of pending and future reads.
func (c *Conn) SetReadDeadline(t time.Time) error {
	return c.updateAndWake("set", func() { c.readDeadline = t })
}

// SetWriteDeadline sets the deadline of pending and future writes.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	return c.updateAndWake("set", func() { c.writeDeadline = t })
}

// updateAndWake applies change to an open connection and wakes the waiters of both ends.
func (c *Conn) updateAndWake(op string, change func()) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return opError(op, c.peer.addr, net.ErrClosed)
	}
	change()
	for _, end := range []*Conn{c, c.peer} {
		end.readable.Broadcast()
		end.writable.Broadcast()
	}
	return nil
}

func isExpired(deadline time.Time) bool {
	return !deadline.IsZero() && !time.Now().Before(deadline)
}

// waitUntil waits until cond is signalled or the deadline passes. A zero deadline means no time
// limit.
func waitUntil(cond *sync.Cond, deadline time.Time) {
	if !deadline.IsZero() {
		timer := time.AfterFunc(time.Until(deadline), func() {
			cond.L.Lock() // the lock is free only once cond.Wait has begun, so the wake-up is not lost
			defer cond.L.Unlock()
			cond.Broadcast()
		})
		defer timer.Stop()
	}
	cond.Wait()
}
