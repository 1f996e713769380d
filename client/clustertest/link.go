package clustertest

import (
	"context"
	"net"
	"sync"
	"time"
)

// dialTimeout bounds a dial during a partition. It matches the timeout of a member's own dialer.
const dialTimeout = 2 * time.Second

// link is the simulated network link of one member. All connections to and from the member pass
// through it. It holds the member's port for the whole test, so that the port is not reassigned
// while the member is down.
//
// During a partition no data arrives in either direction, and neither side sees a reset or EOF.
// Data already sent stays in the buffers and arrives when the link is healed, as with TCP
// retransmission. That includes requests whose senders have given up.
type link struct {
	network  network
	listener net.Listener
	wg       sync.WaitGroup // counts the accept loop and the per-connection goroutines

	mu          sync.Mutex    // guards the fields below
	up          chan struct{} // a closed channel unless the link is partitioned
	partitioned bool
	done        chan struct{}   // closed when the test ends
	active      *serverListener // listener of the running server; nil while the member is down
	conns       map[*conn]struct{}
}

// newLink returns a link that listens on a free port of n.
func newLink(n network) (*link, error) {
	listener, err := n.Listen("127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &link{network: n, listener: listener, up: make(chan struct{}), done: make(chan struct{}), conns: make(map[*conn]struct{})}
	close(l.up)
	l.wg.Go(l.acceptLoop)
	return l, nil
}

func (l *link) address() string { return l.listener.Addr().String() }

// acceptLoop accepts connections for the member.
func (l *link) acceptLoop() {
	for {
		nc, err := l.listener.Accept()
		if err != nil {
			return // a loopback listener fails only when it is closed
		}
		c := l.track(nc)
		l.wg.Go(func() { l.passToMember(c) })
	}
}

// passToMember passes an accepted connection to the member once the link is up, or resets it if the
// member is down. During a partition the peer gets no response: the kernel has accepted the
// connection, but the member does not see it. If the peer gives up before the link is healed, the
// member never sees it.
func (l *link) passToMember(c *conn) {
	if !c.awaitAcceptable() {
		return // the peer has disconnected
	}
	l.mu.Lock()
	listener := l.active
	l.mu.Unlock()
	if listener == nil {
		l.network.simulateLatency()
		c.reset()
		return
	}
	select {
	case listener.incoming <- c:
	case <-listener.closed:
		_ = c.Close() // the member stopped before it accepted the connection
	}
}

// upSignal returns a channel that is closed once the link is up.
func (l *link) upSignal() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up
}

// track wraps nc and registers it as a connection of the member.
func (l *link) track(nc net.Conn) *conn {
	c := newConn(nc, l)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[c] = struct{}{}
	return c
}

func (l *link) untrack(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// dial opens an outgoing connection for the member. It blocks while the link is partitioned.
func (l *link) dial(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	select {
	case <-l.upSignal():
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
	}
	nc, err := l.network.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return l.track(nc), nil
}

func (l *link) isPartitioned() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.partitioned
}

// partition stalls all traffic on the link until heal is called.
func (l *link) partition() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.partitioned {
		l.partitioned, l.up = true, make(chan struct{})
	}
}

func (l *link) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.partitioned {
		l.partitioned = false
		close(l.up)
	}
}

// listen returns a new listener for a starting server.
func (l *link) listen() net.Listener {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.active = &serverListener{link: l, incoming: make(chan *conn), closed: make(chan struct{})}
	return l.active
}

// close shuts the link down at the end of the test, after the member has stopped.
func (l *link) close() {
	close(l.done)
	_ = l.listener.Close() // fails only if the listener is already closed
	l.mu.Lock()
	conns := make([]*conn, 0, len(l.conns))
	for c := range l.conns {
		conns = append(conns, c)
	}
	l.mu.Unlock()
	for _, c := range conns {
		c.reset()
	}
	l.wg.Wait()
}

// serverListener is the net.Listener of one run of a member's server. Closing it leaves the link's
// port open.
type serverListener struct {
	link     *link
	incoming chan *conn
	closed   chan struct{}
	once     sync.Once
}

func (d *serverListener) Accept() (net.Conn, error) {
	select {
	case c := <-d.incoming:
		return c, nil
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

func (d *serverListener) Close() error {
	d.once.Do(func() {
		d.link.mu.Lock()
		if d.link.active == d {
			d.link.active = nil
		}
		d.link.mu.Unlock()
		close(d.closed)
	})
	return nil
}

func (d *serverListener) Addr() net.Addr { return d.link.listener.Addr() }
