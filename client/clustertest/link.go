package clustertest

import (
	"context"
	"maps"
	"net"
	"slices"
	"sync"
	"time"
)

// dialTimeout bounds a dial during a partition. It matches the timeout of a member's own dialer.
const dialTimeout = 2 * time.Second

// simulatedLink is the simulated network link of one member. All connections to and from the member
// pass through it. It holds the member's port for the whole test, so that the port is not
// reassigned while the member is down.
//
// During a partition no data arrives in either direction, and neither side sees a reset or EOF.
// Data already sent stays in the buffers and arrives when the link is healed, as with TCP
// retransmission. That includes requests whose senders have given up.
type simulatedLink struct {
	network  network
	listener net.Listener
	wg       sync.WaitGroup // counts the accept loop and the per-connection goroutines

	mu             sync.Mutex    // guards the fields below
	linkUp         chan struct{} // closed while the link is up; replaced by an open channel during a partition
	partitioned    bool
	done           chan struct{}   // closed when the test ends
	activeListener *serverListener // listener of the running server; nil while the member is down
	conns          map[*stallingConn]struct{}
}

// newSimulatedLink returns a link that listens on a free port of n.
func newSimulatedLink(n network) (*simulatedLink, error) {
	listener, err := n.Listen("127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	l := &simulatedLink{network: n, listener: listener, linkUp: make(chan struct{}), done: make(chan struct{}), conns: make(map[*stallingConn]struct{})}
	close(l.linkUp)
	l.wg.Go(l.acceptLoop)
	return l, nil
}

func (l *simulatedLink) address() string { return l.listener.Addr().String() }

// acceptLoop accepts connections for the member.
func (l *simulatedLink) acceptLoop() {
	for {
		nc, err := l.listener.Accept()
		if err != nil {
			return // a loopback listener fails only when it is closed
		}
		c := l.trackConn(nc)
		l.wg.Go(func() { l.passConnToMember(c) })
	}
}

// passConnToMember hands an accepted connection to the member, or resets it if the member is down.
// During a partition it first waits for the link to heal. If the peer disconnects meanwhile, the
// member never sees the connection.
func (l *simulatedLink) passConnToMember(c *stallingConn) {
	if !c.awaitLinkAndPeer() {
		return // the peer has disconnected
	}
	l.mu.Lock()
	listener := l.activeListener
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

// linkUpChan returns a channel that is closed once the link is up.
func (l *simulatedLink) linkUpChan() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.linkUp
}

// trackConn wraps nc and registers it as a connection of the member.
func (l *simulatedLink) trackConn(nc net.Conn) *stallingConn {
	c := newStallingConn(nc, l)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.conns[c] = struct{}{}
	return c
}

func (l *simulatedLink) untrackConn(c *stallingConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// dial opens an outgoing connection for the member. It blocks while the link is partitioned.
func (l *simulatedLink) dial(ctx context.Context, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	select {
	case <-l.linkUpChan():
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: context.Cause(ctx)}
	}
	nc, err := l.network.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return l.trackConn(nc), nil
}

func (l *simulatedLink) isPartitioned() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.partitioned
}

// partition stalls all traffic on the link until heal is called.
func (l *simulatedLink) partition() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.partitioned {
		l.partitioned, l.linkUp = true, make(chan struct{})
	}
}

func (l *simulatedLink) heal() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.partitioned {
		l.partitioned = false
		close(l.linkUp)
	}
}

// listen returns a new listener for a starting server.
func (l *simulatedLink) listen() net.Listener {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.activeListener = &serverListener{link: l, incoming: make(chan *stallingConn), closed: make(chan struct{})}
	return l.activeListener
}

// close shuts the link down at the end of the test, after the member has stopped.
func (l *simulatedLink) close() {
	close(l.done)
	_ = l.listener.Close() // fails only if the listener is already closed
	l.mu.Lock()
	conns := slices.Collect(maps.Keys(l.conns))
	l.mu.Unlock()
	for _, c := range conns {
		c.reset()
	}
	l.wg.Wait()
}

// serverListener is the net.Listener of one run of a member's server. Closing it leaves the link's
// port open.
type serverListener struct {
	link      *simulatedLink
	incoming  chan *stallingConn
	closed    chan struct{}
	closeOnce sync.Once
}

func (l *serverListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.incoming:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *serverListener) Close() error {
	l.closeOnce.Do(func() {
		l.link.mu.Lock()
		if l.link.activeListener == l {
			l.link.activeListener = nil
		}
		l.link.mu.Unlock()
		close(l.closed)
	})
	return nil
}

func (l *serverListener) Addr() net.Addr { return l.link.listener.Addr() }
