package clustertest

import (
	"net"
	"os"
	"sync"
	"time"
)

// stallingConn is a connection that stalls during a simulated network partition. Reads and writes
// then block until the partition ends, their deadline passes, or the member closes the connection.
// The peer sees such a close only after the partition ends.
type stallingConn struct {
	net.Conn
	link      *simulatedLink
	closed    chan struct{}
	closeOnce sync.Once

	readMu     sync.Mutex // serialises reads, as package net does
	unreadData []byte     // data received but not yet returned by Read
	readErr    error      // read error not yet returned by Read

	mu              sync.Mutex // guards the fields below
	readDeadline    time.Time
	writeDeadline   time.Time
	deadlineChanged chan struct{} // closed and replaced when a deadline changes
}

func newStallingConn(nc net.Conn, l *simulatedLink) *stallingConn {
	return &stallingConn{Conn: nc, link: l, closed: make(chan struct{}), deadlineChanged: make(chan struct{})}
}

// Read returns received data once the link is up.
func (c *stallingConn) Read(p []byte) (int, error) {
	c.readMu.Lock()
	defer c.readMu.Unlock()
	if len(c.unreadData) == 0 && c.readErr == nil {
		// Read into a buffer before checking the link. A partition that begins during the read then
		// also delays the data in transit.
		n, err := c.Conn.Read(p)
		if err != nil && os.IsTimeout(err) {
			return n, err
		}
		c.unreadData, c.readErr = append(c.unreadData, p[:n]...), err
	}
	if err := c.awaitLinkUp(func() time.Time { return c.readDeadline }); err != nil {
		return 0, err
	}
	n := copy(p, c.unreadData)
	c.unreadData = c.unreadData[n:]
	if n == 0 && len(p) > 0 {
		err := c.readErr
		c.readErr = nil
		return 0, err
	}
	return n, nil
}

// maxBufferedBytes bounds the data read ahead from a new connection during a partition.
const maxBufferedBytes = 64 << 10

// awaitLinkAndPeer waits until the link is up, and reports whether the peer is still connected. Data
// received meanwhile is buffered for Read.
func (c *stallingConn) awaitLinkAndPeer() bool {
	select {
	case <-c.link.linkUpChan():
		return true
	default:
	}
	done := make(chan struct{})
	c.link.wg.Go(func() {
		defer close(done)
		buf := make([]byte, 4<<10)
		for len(c.unreadData) < maxBufferedBytes {
			n, err := c.Conn.Read(buf)
			c.unreadData = append(c.unreadData, buf[:n]...)
			if err != nil {
				if !os.IsTimeout(err) {
					c.readErr = err
					c.reset()
				}
				return
			}
		}
	})
	select {
	case <-c.link.linkUpChan():
	case <-c.link.done:
	}
	// Stop the reading goroutine, but let it read the data that has already arrived.
	_ = c.Conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond)) // fails only if the connection is closed
	<-done
	return c.readErr == nil && c.Conn.SetReadDeadline(time.Time{}) == nil
}

// Write writes once the link is up.
func (c *stallingConn) Write(p []byte) (int, error) {
	c.link.network.simulateLatency()
	if err := c.awaitLinkUp(func() time.Time { return c.writeDeadline }); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// awaitLinkUp waits until the link is up. It fails if the deadline passes or the connection is
// closed first.
func (c *stallingConn) awaitLinkUp(deadline func() time.Time) error {
	for {
		up := c.link.linkUpChan()
		select {
		case <-up:
			return nil
		default:
		}
		c.mu.Lock()
		at, changed := deadline(), c.deadlineChanged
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
		case <-c.link.done:
			return net.ErrClosed
		}
	}
}

// SetDeadline sets both deadlines.
func (c *stallingConn) SetDeadline(t time.Time) error {
	c.updateDeadlines(func() { c.readDeadline, c.writeDeadline = t, t })
	return c.Conn.SetDeadline(t)
}

// SetReadDeadline sets the deadline of reads.
func (c *stallingConn) SetReadDeadline(t time.Time) error {
	c.updateDeadlines(func() { c.readDeadline = t })
	return c.Conn.SetReadDeadline(t)
}

// SetWriteDeadline sets the deadline of writes.
func (c *stallingConn) SetWriteDeadline(t time.Time) error {
	c.updateDeadlines(func() { c.writeDeadline = t })
	return c.Conn.SetWriteDeadline(t)
}

func (c *stallingConn) updateDeadlines(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
	close(c.deadlineChanged)
	c.deadlineChanged = make(chan struct{})
}

// Close closes the member's side of the connection at once. The peer sees the close only when the
// link is up.
func (c *stallingConn) Close() error {
	err := net.ErrClosed
	c.closeOnce.Do(func() {
		close(c.closed)
		select {
		case <-c.link.linkUpChan():
			c.link.untrackConn(c)
			err = c.Conn.Close()
		default:
			err = nil
			// Interrupt a Read that is blocked on the underlying connection.
			_ = c.Conn.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed
			c.link.wg.Go(c.resetWhenPartitionEnds)
		}
	})
	return err
}

func (c *stallingConn) resetWhenPartitionEnds() {
	select {
	case <-c.link.linkUpChan():
	case <-c.link.done:
	}
	c.reset() // the connection was closed during the partition, so a real host would now send a TCP reset
}

// reset closes the connection with a TCP reset. The peer sees an error rather than EOF, as if the
// host had restarted.
func (c *stallingConn) reset() {
	c.link.untrackConn(c)
	if tcp, ok := c.Conn.(interface{ SetLinger(int) error }); ok {
		_ = tcp.SetLinger(0) // if SetLinger fails, the peer just sees a normal close
	}
	_ = c.Conn.Close() // the connection is discarded, so the error does not matter
}
