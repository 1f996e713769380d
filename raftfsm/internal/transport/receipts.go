package transport

import (
	"bytes"
	"errors"
	"sync"
	"time"
)

// A completed write shows only that the bytes are in a buffer. So the receiver of a request sends a
// receipt for each full chunk that it has read:
//
//	request   | chunk | chunk | rest |
//	response          c1      c1     | Raft's response |
const (
	chunkBytes  = 2 << 10
	receiptByte = 0xc1 // begins no MessagePack value, and thus no response
	appendByte  = 0    // begins an AppendEntries request

	// The send window stays between these numbers of chunks. A larger minimum delays heartbeats on the narrowest
	// link, and a smaller maximum slows down a fast link with a long round trip.
	minWindowChunks = 2
	maxWindowChunks = 16 << 20 / chunkBytes

	// slowTransferAge is the age from which a request in transit is a slow transfer. With a smaller value, the
	// ordinary traffic of a fast link would hide that a write is stuck.
	slowTransferAge = 500 * time.Millisecond
)

// SlowTransferAt returns when a slow transfer to or from this member last made progress, or the zero time.
func (l *Layer) SlowTransferAt() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slowTransferAt
}

// recordProgress records a receipt for a request that began at the given time.
func (l *Layer) recordProgress(began time.Time) {
	if time.Since(began) < slowTransferAge {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowTransferAt = time.Now()
}

// receiverConn is an accepted connection that sends receipts.
type receiverConn struct {
	*raftConn
	began         time.Time // of the current request
	receivedBytes int64     // of the current request
}

func (c *receiverConn) Read(p []byte) (int, error) {
	n, err := c.raftConn.Read(p)
	if c.receivedBytes == 0 {
		c.began = time.Now()
	}
	chunks := (int(c.receivedBytes%chunkBytes) + n) / chunkBytes
	c.receivedBytes += int64(n)

	if chunks > 0 && err == nil {
		c.layer.recordProgress(c.began)
		_, err = c.Conn.Write(bytes.Repeat([]byte{receiptByte}, chunks))
	}
	return n, err
}

// Write sends a response, which ends the request.
func (c *receiverConn) Write(p []byte) (int, error) {
	c.receivedBytes = 0
	return c.Conn.Write(p)
}

// sendWindow limits the chunks in flight. TCP alone fills the queue of a narrow link, where heartbeats would then
// wait until the leader is deposed.
type sendWindow struct {
	sizeChunks int
	roundTrip  time.Duration // the shortest so far
	inFlight   []sentChunk
}

type sentChunk struct {
	at       time.Time
	position int // number of chunks in flight, with this one
}

// confirmChunk removes the oldest chunk, and adapts the size so that chunks wait in the network for queueDelay.
func (w *sendWindow) confirmChunk(queueDelay time.Duration) {
	chunk := w.inFlight[0]
	w.inFlight = w.inFlight[1:]
	took := time.Since(chunk.at)
	w.roundTrip = min(w.roundTrip, took)

	// The size at most doubles in a round trip, because a rate limiter lets a short burst pass at full speed.
	target := w.roundTrip + queueDelay
	fitting := int(float64(chunk.position) * float64(target) / float64(max(took, target/2)))

	// A small excess is tolerated, since a busy process delays receipts too.
	if fitting > w.sizeChunks || took > 2*target {
		w.sizeChunks = min(max(fitting, minWindowChunks), maxWindowChunks)
	}
}

// senderConn is a dialed connection that gets receipts. They extend the deadline of a request, and pace it.
type senderConn struct {
	*raftConn

	mu      sync.Mutex // guards the fields below, and requestBytesSent while chunks are in flight
	changed sync.Cond
	window  sendWindow // readReceipts runs while it has chunks in flight
	began   time.Time  // of the current request
	term    uint64     // in which the current request began, or 0 unless it is an append
	err     error      // of readReceipts
}

func newSenderConn(conn *raftConn, roundTrip time.Duration) *senderConn {
	c := &senderConn{raftConn: conn, window: sendWindow{sizeChunks: minWindowChunks, roundTrip: roundTrip}}
	c.changed.L = &c.mu
	return c
}

func (c *senderConn) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		var n int
		if n, err = c.reserveWindow(p[written:]); err == nil {
			n, err = c.Conn.Write(p[written : written+n])
			written += n
		}
	}
	return written, err
}

// reserveWindow waits for room in the window, and returns how many bytes of p may be sent.
func (c *senderConn) reserveWindow(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	w := &c.window
	for c.err == nil && len(w.inFlight) >= w.sizeChunks {
		c.changed.Wait()
	}
	if c.err != nil {
		return 0, c.err
	}

	now := time.Now()
	if c.requestBytesSent == 0 {
		c.began = now
		c.term = 0
		if p[0] == appendByte {
			c.term = c.layer.member.Term()
		}
	}
	n := min(len(p), (w.sizeChunks-len(w.inFlight))*chunkBytes)
	chunks := (int(c.requestBytesSent%chunkBytes) + n) / chunkBytes
	c.requestBytesSent += int64(n)

	wasIdle := len(w.inFlight) == 0
	for range chunks {
		w.inFlight = append(w.inFlight, sentChunk{now, len(w.inFlight) + 1})
	}
	if !wasIdle {
		return n, nil
	}

	err := c.extendDeadline()
	if chunks > 0 {
		go c.readReceipts() // the write may block for longer than the timeout
	}
	return n, err
}

// extendDeadline restarts the wait for the next receipt, or else for the response. The caller holds mu.
func (c *senderConn) extendDeadline() error {
	if len(c.window.inFlight) > 0 {
		return c.Conn.SetDeadline(c.deadlineFor(min(c.requestBytesSent, sendBufferBytes)))
	}
	return c.Conn.SetDeadline(c.deadlineFor(c.requestBytesSent))
}

var (
	errEarlyResponse = errors.New("raftfsm: the peer responded before it had read the request")
	errTermEnded     = errors.New("raftfsm: AppendEntries request abandoned: its term has ended")
)

// readReceipts runs until no chunk is in flight, or the connection fails.
func (c *senderConn) readReceipts() {
	var buf [512]byte
	for isDone := false; !isDone; {
		c.mu.Lock()
		expected := min(len(c.window.inFlight), len(buf))
		c.mu.Unlock()

		n, err := c.r.Read(buf[:expected])
		if bytes.Count(buf[:n], []byte{receiptByte}) < n {
			err = errEarlyResponse
		}

		c.mu.Lock()
		if c.term != 0 && c.term != c.layer.member.Term() {
			// The entries would be rejected, and compete with those of the next leader. A snapshot stays useful.
			err = errTermEnded
		}
		if err == nil {
			for range n {
				c.window.confirmChunk(c.layer.queueDelay)
			}
			c.layer.recordProgress(c.began)
			err = c.extendDeadline()
		}
		c.err = err
		isDone = err != nil || len(c.window.inFlight) == 0
		c.changed.Broadcast()
		c.mu.Unlock()
	}
}

// Read reads the response, which follows the last receipt.
func (c *senderConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	for c.err == nil && len(c.window.inFlight) > 0 {
		c.changed.Wait()
	}
	err := c.err
	c.mu.Unlock()

	if err != nil {
		return 0, err
	}
	return c.r.Read(p)
}
