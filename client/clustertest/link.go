package clustertest

import (
	"context"
	"net"
	"sync"
	"time"
)

// dialTimeout is how long a dial into a partition lasts at most, as the
// member's own dialer would have it.
const dialTimeout = 2 * time.Second

// link is the wire of one member. It holds the port for the whole test, also
// while the member is down, so that nobody else is given it, and every
// connection to and from the member passes through it.
//
// While it is cut, nothing that either side sends arrives, and nobody is told:
// no reset, no end, no refusal. Bytes already sent wait in the buffers, as those
// that TCP would repeat, and arrive when the link is healed: also the requests
// that their senders have long given up.
type link struct {
	network  network
	listener net.Listener
	work     sync.WaitGroup // who accepts, and who hands connections over

	mu    sync.Mutex    // guards what follows
	up    chan struct{} // closed while nothing is cut
	cuts  bool          // not up
	over  chan struct{} // closed when the test ends
	door  *door         // of the running member, nil while there is none
	conns map[*conn]struct{}
}

// newLink takes a free port of n.
func newLink(n network) (*link, error) {
	listener, err := n.Listen("127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &link{network: n, listener: listener, up: make(chan struct{}), over: make(chan struct{}), conns: make(map[*conn]struct{})}
	close(l.up)
	l.work.Go(l.run)
	return l, nil
}

func (l *link) address() string { return l.listener.Addr().String() }

// run accepts connections for the member.
func (l *link) run() {
	for {
		nc, err := l.listener.Accept()
		if err != nil {
			return // closed: the only way that a listener on loopback fails
		}
		c := l.track(nc)
		l.work.Go(func() { l.handOver(c) })
	}
}

// handOver gives a connection to the member once the link is up, or resets it
// if there is no member. Who knocks at a partition gets no answer of either
// kind: the kernel has accepted, but the member does not see it, and never will
// where the other side gives up before the link is healed.
func (l *link) handOver(c *conn) {
	if !c.waits() {
		return // nobody is at the other end
	}
	l.mu.Lock()
	door := l.door
	l.mu.Unlock()
	if door == nil {
		l.network.delay()
		c.reset()
		return
	}
	select {
	case door.incoming <- c:
	case <-door.closed:
		_ = c.Close() // the member went while somebody knocked
	}
}

// open is closed while nothing is cut.
func (l *link) open() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up
}

// track counts a connection among those of the member.
func (l *link) track(nc net.Conn) *conn {
	c := newConn(nc, l)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[c] = struct{}{}
	return c
}

func (l *link) drop(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// dial is how the member reaches others: not at all while the link is cut.
func (l *link) dial(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	select {
	case <-l.open():
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
	}
	nc, err := l.network.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return l.track(nc), nil
}

func (l *link) isDown() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cuts
}

// cut lets nothing through any more.
func (l *link) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.cuts {
		l.cuts, l.up = true, make(chan struct{})
	}
}

func (l *link) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cuts {
		l.cuts = false
		close(l.up)
	}
}

// listen makes the listener of a member that starts.
func (l *link) listen() net.Listener {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.door = &door{link: l, incoming: make(chan *conn), closed: make(chan struct{})}
	return l.door
}

// close ends the link when its test does: the member is gone already.
func (l *link) close() {
	close(l.over)
	_ = l.listener.Close() // fails only if it was closed before
	l.mu.Lock()
	conns := make([]*conn, 0, len(l.conns))
	for c := range l.conns {
		conns = append(conns, c)
	}
	l.mu.Unlock()
	for _, c := range conns {
		c.reset()
	}
	l.work.Wait()
}

// door is the listener that one life of a member has.
type door struct {
	link     *link
	incoming chan *conn
	closed   chan struct{}
	once     sync.Once
}

func (d *door) Accept() (net.Conn, error) {
	select {
	case c := <-d.incoming:
		return c, nil
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

func (d *door) Close() error {
	d.once.Do(func() {
		d.link.mu.Lock()
		if d.link.door == d {
			d.link.door = nil
		}
		d.link.mu.Unlock()
		close(d.closed)
	})
	return nil
}

func (d *door) Addr() net.Addr { return d.link.listener.Addr() }
