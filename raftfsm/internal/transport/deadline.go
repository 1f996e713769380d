package transport

import (
	"time"

	"github.com/hashicorp/raft"
)

// Raft gives every request the same timeout, whatever its size, so a large one would
// never get through a slow link. This file limits the size of requests and extends
// their deadlines in proportion to the bytes sent. Receipts extend them further.
const (
	// maxRequestBytes limits the entry data in one AppendEntries request. A larger
	// value saves round trips; a smaller one wastes less when a connection breaks.
	maxRequestBytes = 2 << 20

	// minBytesPerSecond is the lowest rate at which a peer must store a request, and receive it if
	// it sends no receipts. With a lower one, a dead connection is noticed later.
	minBytesPerSecond = 256 << 10

	// sendBufferBytes is how much earlier data may still be in the kernel's send buffer when a
	// write starts. The write deadline allows time to send it.
	sendBufferBytes = 4 << 20
)

// LimitRequest drops entries from the end of req until they fit in maxRequestBytes,
// but always keeps the first. Raft resumes after the last entry that was sent.
func LimitRequest(req *raft.AppendEntriesRequest) {
	size := 0
	for i, e := range req.Entries {
		if size += len(e.Data); size > maxRequestBytes && i > 0 {
			req.Entries = req.Entries[:i]
			return
		}
	}
}

// SetDeadline sets the deadline of a new request; Raft calls it before each one. It also remembers
// the timeout, which Write extends for large requests.
func (c *raftConn) SetDeadline(t time.Time) error {
	c.timeout, c.requestBytesSent = max(0, time.Until(t)), 0
	return c.Conn.SetDeadline(t)
}

// deadlineFor returns the time by which the peer must have handled sizeBytes, or zero if there is no timeout.
func (c *raftConn) deadlineFor(sizeBytes int64) time.Time {
	if c.timeout == 0 {
		return time.Time{}
	}
	return time.Now().Add(c.timeout + time.Duration(sizeBytes/minBytesPerSecond)*time.Second)
}

// Write sends part of a request to a peer without receipts, and extends the deadlines by the time
// that the bytes may take. Responses are written without a deadline.
func (c *raftConn) Write(p []byte) (int, error) {
	if c.timeout == 0 {
		return c.Conn.Write(p)
	}
	c.requestBytesSent += int64(len(p))
	if err := c.SetWriteDeadline(c.deadlineFor(sendBufferBytes + int64(len(p)))); err != nil {
		return 0, err
	}
	n, err := c.Conn.Write(p)
	if err == nil {
		err = c.SetReadDeadline(c.deadlineFor(c.requestBytesSent)) // allow time for the request to arrive before the response is due
	}
	return n, err
}
