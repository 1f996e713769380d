package transport

import (
	"time"

	"github.com/hashicorp/raft"
)

// Raft allows each of its requests the same time, whatever the size. Here requests are
// kept small, and get more time the more bytes they have.
const (
	// requestBytes is the most that the entries of one AppendEntries take, unless the
	// first alone takes more. A larger value saves round trips, a smaller one loses less
	// when a link breaks.
	requestBytes = 2 << 20

	// slowestLink is the rate, in bytes a second, at which every request arrives in time.
	slowestLink = 256 << 10

	// sendBuffer is how much the system may still have to send when it is given more.
	sendBuffer = 4 << 20
)

// LimitRequest leaves out the entries for which a request has no room. Raft goes on behind the
// last one that was sent.
func LimitRequest(req *raft.AppendEntriesRequest) {
	size := 0
	for i, e := range req.Entries {
		if size += len(e.Data); size > requestBytes && i > 0 {
			req.Entries = req.Entries[:i]
			return
		}
	}
}

// SetDeadline begins a request of Raft.
func (c *streamConn) SetDeadline(t time.Time) error {
	c.allowed, c.sent = max(0, time.Until(t)), 0
	return c.Conn.SetDeadline(t)
}

// Write sends a part of a request, or of an answer, which has no deadline.
func (c *streamConn) Write(p []byte) (int, error) {
	if c.allowed == 0 {
		return c.Conn.Write(p)
	}
	c.sent += int64(len(p))
	within := func(bytes int64) time.Time {
		return time.Now().Add(c.allowed + time.Duration(bytes/slowestLink)*time.Second)
	}
	if err := c.SetWriteDeadline(within(sendBuffer + int64(len(p)))); err != nil {
		return 0, err
	}
	n, err := c.Conn.Write(p)
	if err == nil {
		err = c.SetReadDeadline(within(c.sent)) // of the answer
	}
	return n, err
}
