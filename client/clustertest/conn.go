package clustertest

import (
	"net"
	"os"
	"sync"
	"time"
)

// conn is a connection that carries nothing while its link is cut. Reads and
// writes then wait, until the link is healed, their deadline passes, or the
// member closes the connection: of which the other side hears nothing either,
// before the link is healed.
type conn struct {
	net.Conn
	link   *link
	closed chan struct{}
	once   sync.Once

	reading sync.Mutex // one at a time, as package net has it
	held    []byte     // arrived, and not given out when its reader's time was up
	failed  error      // the same of an error

	mu      sync.Mutex    // guards what follows
	read    time.Time     // deadlines
	write   time.Time     //
	changed chan struct{} // closed when one of them changes
}

func newConn(nc net.Conn, l *link) *conn {
	return &conn{Conn: nc, link: l, closed: make(chan struct{}), changed: make(chan struct{})}
}

// Read reads what has come through the link.
func (c *conn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	if len(c.held) == 0 && c.failed == nil {
		// What comes in after the cut is caught here as well as what was on
		// its way: it is given out when the link is up.
		n, err := c.Conn.Read(p)
		if err != nil && os.IsTimeout(err) {
			return n, err
		}
		c.held, c.failed = append(c.held, p[:n]...), err
	}
	if err := c.passable(func() time.Time { return c.read }); err != nil {
		return 0, err
	}
	n := copy(p, c.held)
	c.held = c.held[n:]
	if n == 0 && len(p) > 0 {
		err := c.failed
		c.failed = nil
		return 0, err
	}
	return n, nil
}

// mostHeld bounds what is read of a connection that waits for its link.
const mostHeld = 64 << 10

// waits returns true when the link is up, false when the other side has gone by
// then. What it has sent meanwhile is held for the first reads.
func (c *conn) waits() bool {
	select {
	case <-c.link.open():
		return true
	default:
	}
	done := make(chan struct{})
	c.link.work.Go(func() {
		defer close(done)
		buf := make([]byte, 4<<10)
		for len(c.held) < mostHeld {
			n, err := c.Conn.Read(buf)
			c.held = append(c.held, buf[:n]...)
			if err != nil {
				if !os.IsTimeout(err) {
					c.failed = err
					c.reset()
				}
				return
			}
		}
	})
	select {
	case <-c.link.open():
	case <-c.link.over:
	}
	// What is there already is still read.
	_ = c.Conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond)) // fails only if it is closed
	<-done
	return c.failed == nil && c.Conn.SetReadDeadline(time.Time{}) == nil
}

// Write writes once the link is up.
func (c *conn) Write(p []byte) (int, error) {
	c.link.network.delay()
	if err := c.passable(func() time.Time { return c.write }); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// passable waits until the link is up.
func (c *conn) passable(deadline func() time.Time) error {
	for {
		up := c.link.open()
		select {
		case <-up:
			return nil
		default:
		}
		c.mu.Lock()
		at, changed := deadline(), c.changed
		c.mu.Unlock()
		var late <-chan time.Time
		if !at.IsZero() {
			timer := time.NewTimer(time.Until(at))
			defer timer.Stop()
			late = timer.C
		}
		select {
		case <-up:
			return nil
		case <-changed:
		case <-late:
			return os.ErrDeadlineExceeded
		case <-c.closed:
			return net.ErrClosed
		case <-c.link.over:
			return net.ErrClosed
		}
	}
}

// SetDeadline sets both deadlines.
func (c *conn) SetDeadline(t time.Time) error {
	c.set(func() { c.read, c.write = t, t })
	return c.Conn.SetDeadline(t)
}

// SetReadDeadline sets the deadline of reads.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.set(func() { c.read = t })
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline sets the deadline of writes.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.set(func() { c.write = t })
	return c.Conn.SetWriteDeadline(t)
}

func (c *conn) set(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
	close(c.changed)
	c.changed = make(chan struct{})
}

// Close closes the connection on the member's side at once. The other side is
// told when the link is up.
func (c *conn) Close() error {
	err := net.ErrClosed
	c.once.Do(func() {
		close(c.closed)
		select {
		case <-c.link.open():
			c.link.drop(c)
			err = c.Conn.Close()
		default:
			err = nil
			// Who reads is in the kernel still, and is to return.
			_ = c.Conn.SetReadDeadline(time.Unix(1, 0)) // fails only if it is closed
			c.link.work.Go(c.closeLater)
		}
	})
	return err
}

func (c *conn) closeLater() {
	select {
	case <-c.link.open():
	case <-c.link.over:
	}
	c.reset() // the host that comes back knows nothing of the connection
}

// reset closes a connection the hard way: the other side sees an error, not an
// end, as it would of a host that has restarted.
func (c *conn) reset() {
	c.link.drop(c)
	if tcp, ok := c.Conn.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // without it the close is merely gentler
	}
	_ = c.Conn.Close() // it is over either way
}
