// Package memnet is an in-memory network for tests. It resembles TCP on
// loopback: addresses are *net.TCPAddr, writes are buffered, deadlines work,
// and dialing a port without a listener is refused.
//
// A goroutine that waits in Accept, Read or Write is durably blocked in the
// sense of testing/synctest, so fake time advances. Use a listener or a
// connection only in the bubble that created it.
package memnet

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"syscall"
)

// Ports are assigned in rotation from the dynamic range of RFC 6335.
const (
	firstDynamicPort = 49152
	numDynamicPorts  = 1<<16 - firstDynamicPort
)

var loopback = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// Network is an isolated address space. The zero value is an empty network.
// It is safe for concurrent use and needs no closing.
type Network struct {
	mu            sync.Mutex // guards the fields below and the state of all listeners
	listeners     map[netip.AddrPort]*listener
	numPortsTried int
	numDials      int
}

// Shared is the network that package clustertest uses. Tests can start further servers on it.
// Parallel tests avoid conflicts by listening on port 0.
var Shared Network

// Listen listens on host:port, where host is an IP address or "localhost".
// Port 0 selects a free port. The address can be reused once the listener is
// closed; until then Listen fails with syscall.EADDRINUSE.
func (n *Network) Listen(address string) (net.Listener, error) {
	addr, err := parseAddress(address)
	if err != nil {
		return nil, opError("listen", nil, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if addr.Port() == 0 {
		addr = n.assignPort(addr.Addr())
	}
	l := &listener{network: n, addr: addr, stateChanged: sync.NewCond(&n.mu)}
	if n.listeners[addr] != nil {
		return nil, opError("listen", l.Addr(), syscall.EADDRINUSE)
	}
	if n.listeners == nil {
		n.listeners = make(map[netip.AddrPort]*listener)
	}
	n.listeners[addr] = l
	return l, nil
}

// Dial connects from 127.0.0.1 to host:port without waiting for Accept. It
// returns a *Conn, or syscall.ECONNREFUSED if the address has no listener.
func (n *Network) Dial(ctx context.Context, address string) (net.Conn, error) {
	addr, err := parseAddress(address)
	if err != nil {
		return nil, opError("dial", nil, err)
	}
	remote := net.TCPAddrFromAddrPort(addr)
	if err := ctx.Err(); err != nil {
		return nil, opError("dial", remote, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[addr]
	if l == nil {
		return nil, opError("dial", remote, syscall.ECONNREFUSED)
	}
	client, server := newConnPair(net.TCPAddrFromAddrPort(dynamicPort(loopback, n.numDials)), remote)
	n.numDials++
	l.backlog = append(l.backlog, server)
	l.stateChanged.Signal()
	return client, nil
}

// DialContext connects to address. It has the signature that http.Transport expects, and ignores
// the network argument.
func (n *Network) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	return n.Dial(ctx, address)
}

// assignPort returns the next dynamic port of ip that has no listener, or a port in use if none is
// free. The caller holds n.mu.
func (n *Network) assignPort(ip netip.Addr) (addr netip.AddrPort) {
	for range numDynamicPorts {
		addr = dynamicPort(ip, n.numPortsTried)
		n.numPortsTried++
		if n.listeners[addr] == nil {
			break
		}
	}
	return addr
}

func dynamicPort(ip netip.Addr, i int) netip.AddrPort {
	return netip.AddrPortFrom(ip, uint16(firstDynamicPort+i%numDynamicPorts))
}

func parseAddress(address string) (netip.AddrPort, error) {
	if port, ok := strings.CutPrefix(address, "localhost:"); ok {
		address = net.JoinHostPort(loopback.String(), port)
	}
	return netip.ParseAddrPort(address)
}

// opError wraps err in a *net.OpError, the error type of package net.
func opError(op string, addr net.Addr, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: addr, Err: err}
}

type listener struct {
	network *Network
	addr    netip.AddrPort

	// stateChanged is signalled when a connection arrives or the listener closes. Its lock is
	// network.mu, which guards the fields below.
	stateChanged *sync.Cond
	backlog      []*Conn
	closed       bool
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *listener) Accept() (net.Conn, error) {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	for len(l.backlog) == 0 {
		if l.closed {
			return nil, opError("accept", l.Addr(), net.ErrClosed)
		}
		l.stateChanged.Wait()
	}
	c := l.backlog[0]
	l.backlog[0], l.backlog = nil, l.backlog[1:]
	return c, nil
}

// Close frees the address and resets the connections not yet accepted.
func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.closed {
		return opError("close", l.Addr(), net.ErrClosed)
	}
	for _, c := range l.backlog {
		_, _ = c.SetLinger(0), c.Close() // these calls cannot fail on an open connection
	}
	l.closed, l.backlog = true, nil
	delete(l.network.listeners, l.addr)
	l.stateChanged.Broadcast()
	return nil
}
