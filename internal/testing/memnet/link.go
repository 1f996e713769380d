package memnet

import (
	"context"
	"net"
	"os"
	"sync"
	"time"
)

const (
	packetBytes = 1400

	// queuedPackets is how much each connection adds to the queue of a Link, like the initial window of TCP.
	queuedPackets = 10
)

// Link is a narrow path to the listeners of Shared. Its connections share one queue in each direction. As with TCP,
// a write ends when its bytes are in a large buffer, and they are still sent after a Close without a reset.
type Link struct {
	BytesPerSecond int
	RoundTrip      time.Duration
	// SendBufferBytes, if not 0, replaces the large buffer of the side that dials.
	SendBufferBytes int

	mu        sync.Mutex // guards the fields below
	up, down  direction
	downUntil time.Time
}

type direction struct {
	freeAt       time.Time
	carriedBytes int
}

type packet struct {
	data  []byte
	dueAt time.Time
}

// Interrupt holds back all packets for d, without any error on open connections.
func (l *Link) Interrupt(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.downUntil = time.Now().Add(d)
}

func (l *Link) remainingOutage() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Until(l.downUntil)
}

// CarriedBytes returns the bytes that have entered the link towards the listeners, and from them.
func (l *Link) CarriedBytes() (up, down int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up.carriedBytes, l.down.carriedBytes
}

// enqueue returns when a packet arrives.
func (l *Link) enqueue(d *direction, sizeBytes int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()

	wait := max(time.Until(d.freeAt), 0) + time.Duration(sizeBytes)*time.Second/time.Duration(l.BytesPerSecond)
	d.freeAt = time.Now().Add(wait)
	d.carriedBytes += sizeBytes
	return d.freeAt.Add(l.RoundTrip / 2)
}

// DialContext is Network.DialContext through the link. During an outage, it times out after three seconds.
func (l *Link) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	if l.remainingOutage() > 0 {
		time.Sleep(3 * time.Second)
		return nil, opError("dial", nil, os.ErrDeadlineExceeded)
	}

	time.Sleep(time.Until(l.enqueue(&l.up, 0)))
	time.Sleep(time.Until(l.enqueue(&l.down, 0)))
	conn, err := Shared.Dial(ctx, address)
	if err != nil {
		return nil, err
	}

	far := conn.(*Conn)
	client, near := newConnPair(far.addr, far.peer.addr)
	if l.SendBufferBytes > 0 {
		near.maxBufferedBytes = l.SendBufferBytes
	}
	go l.carry(&l.up, near, far)
	go l.carry(&l.down, far, near)
	return client, nil
}

// carry moves the bytes of one direction until either end is closed.
func (l *Link) carry(d *direction, from, to *Conn) {
	inTransit := make(chan packet, queuedPackets+int(l.RoundTrip.Seconds()/2*float64(l.BytesPerSecond))/packetBytes)
	defer close(inTransit)

	go func() {
		for p := range inTransit {
			time.Sleep(time.Until(p.dueAt))
			time.Sleep(l.remainingOutage())
			if _, err := to.Write(p.data); err != nil {
				_ = from.Close() // it may be closed already
			}
		}
		_ = to.Close() // it may be closed already
	}()

	for !from.isReset() {
		data := make([]byte, packetBytes)
		n, err := from.Read(data)
		if err != nil {
			return
		}
		inTransit <- packet{data[:n], l.enqueue(d, n)}
	}
}

func (c *Conn) isReset() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peer.closed && c.peer.resetOnClose
}
