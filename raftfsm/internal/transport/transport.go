// Package transport carries Raft messages over the HTTP port of a member.
//
// A connection starts as an HTTP/1.1 upgrade request. Both sides check the cluster
// ID, the member IDs and a Handshake before any byte reaches Raft's decoder. Layer is
// both the http.Handler for these requests and the raft.StreamLayer that dials them.
package transport

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/release"
)

// A Raft connection opens with this exchange. Neither message has a body.
//
//	GET /raft HTTP/1.1
//	Host: b:7171
//	Connection: Upgrade
//	Upgrade: dmt-raft/1
//	Dmt-Cluster: <cluster id>
//	Dmt-Group: 0
//	Dmt-Member: <id@uuid of the sender>
//	Dmt-Target: <id@uuid of the receiver, as the sender's configuration has it>
//	Dmt-History: <cluster epoch, empty for the first>
//	Dmt-Committed: <index> <term> <checksum in hex: the last entry known to be committed>
//	Dmt-Tail: <the same for the entries after it, separated by commas>
//	Dmt-Receipts: 1
//	Dmt-Release: <release of the sender>
//
//	HTTP/1.1 101 Switching Protocols
//	Connection: Upgrade
//	Upgrade: dmt-raft/1
//	Dmt-History: <as above>
//	Dmt-Committed: <the entry at that index, or the last committed one if that is earlier>
//	Dmt-Tail: <as above>
//	Dmt-Receipts: 1
//	Dmt-Release: <release of the receiver>
//
// After that the connection carries raft.NetworkTransport's bytes, and receipts. The dialer
// writes none of them before it has read the 101.
const (
	upgradePath     = "/raft"
	upgradeProtocol = "dmt-raft/1"

	headerCluster = "Dmt-Cluster"
	headerGroup   = "Dmt-Group"
	headerMember  = "Dmt-Member"
	headerTarget  = "Dmt-Target"

	headerEpoch     = "Dmt-History"
	headerCommitted = "Dmt-Committed"
	headerTail      = "Dmt-Tail"

	// headerReceipts is only sent, because a member of 0.11.0 refuses a peer without it.
	headerReceipts = "Dmt-Receipts"

	dialTimeout = 2 * time.Second
)

// Member gives the transport access to the local member. The methods are called concurrently, and
// their results may change while the member joins a cluster.
type Member interface {
	// ClusterID is empty until the member knows its cluster.
	ClusterID() string
	// LocalID returns the ID of this member.
	LocalID() raft.ServerID
	// Term returns the member's current Raft term.
	Term() uint64
	// PeerAddress returns the address of a peer: the configured one, unless it has moved.
	PeerAddress(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress
	// ValidID reports whether id is well-formed.
	ValidID(id raft.ServerID) bool
	// Handshake returns the local epoch and the checksums of recent log entries, so that a peer can
	// compare the two logs. The argument upTo is the peer's commit index.
	Handshake(upTo uint64) Handshake
	// CheckHandshake returns an error if the connection to peer must be rejected.
	CheckHandshake(peer raft.ServerID, h Handshake) error
	// RejectionError builds the error that Dial returns for an HTTP error response.
	RejectionError(address string, status int, reason string) error
}

// Layer is a raft.StreamLayer over HTTP upgrade. It owns every connection that it
// dials or accepts, because http.Server does not close hijacked connections.
type Layer struct {
	address       string
	member        Member
	dial          func(ctx context.Context, addr string) (net.Conn, error)
	queueDelay    time.Duration
	acceptedConns chan net.Conn
	done          chan struct{}
	requiresTLS   atomic.Bool

	mu             sync.Mutex // guards the fields below
	conns          map[*raftConn]struct{}
	closed         bool
	slowTransferAt time.Time
}

var _ raft.StreamLayer = (*Layer)(nil)

// NewLayer returns the layer of a member that peers reach at address. A nil dial uses TCP.
// queueDelay is the delay that large requests may add to a link, and must be positive.
func NewLayer(address string, member Member, dial func(context.Context, string) (net.Conn, error), queueDelay time.Duration) *Layer {
	if dial == nil {
		var d net.Dialer
		dial = func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "tcp", addr) }
	}
	return &Layer{
		address: address, member: member, dial: dial, queueDelay: queueDelay,
		acceptedConns: make(chan net.Conn), done: make(chan struct{}),
		conns: make(map[*raftConn]struct{}),
	}
}

// raftConn is an upgraded connection. It keeps reading through the buffer used for the
// handshake, which may already hold the first Raft message.
type raftConn struct {
	net.Conn
	r         *bufio.Reader
	layer     *Layer
	peer      raft.ServerID
	closeOnce sync.Once

	// Write uses these two fields to extend the deadline of the current request.
	timeout          time.Duration // timeout of the request before Write extends it; 0 on the accepting side
	requestBytesSent int64         // bytes of the request written so far
}

func (c *raftConn) Read(p []byte) (int, error) { return c.r.Read(p) }

func (c *raftConn) isPlainText() bool {
	_, isTLS := c.Conn.(*tls.Conn)
	return !isTLS
}

func (c *raftConn) Close() error {
	c.closeOnce.Do(func() { c.layer.untrackConn(c) })
	return c.Conn.Close()
}

// trackConn registers a connection, or closes it if the layer is closed or it lacks the required TLS.
func (l *Layer) trackConn(conn net.Conn, r *bufio.Reader, peer raft.ServerID) (*raftConn, error) {
	c := &raftConn{Conn: conn, r: r, layer: l, peer: peer}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.requiresTLS.Load() && c.isPlainText() {
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
	l.conns[c] = struct{}{}
	return c, nil
}

func (l *Layer) untrackConn(c *raftConn) {
	l.mu.Lock()
	delete(l.conns, c)
	l.mu.Unlock()
}

// Disconnect closes all connections to and from peer.
func (l *Layer) Disconnect(peer raft.ServerID) {
	l.disconnectIf(func(c *raftConn) bool { return c.peer == peer })
}

// RequireTLS sets whether connections must use TLS. When that begins, it closes the others, in both directions.
func (l *Layer) RequireTLS(isRequired bool) {
	if wasRequired := l.requiresTLS.Swap(isRequired); isRequired && !wasRequired {
		l.disconnectIf((*raftConn).isPlainText)
	}
}

func (l *Layer) disconnectIf(matches func(*raftConn) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		if matches(c) {
			_ = c.Conn.Close() // Raft then gets an error and calls raftConn.Close, which removes c from conns
		}
	}
}

// Accept returns the next connection opened by a peer.
func (l *Layer) Accept() (net.Conn, error) {
	select {
	case c := <-l.acceptedConns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close closes all connections and unblocks Accept. It is idempotent.
func (l *Layer) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	l.closed = true
	close(l.done)
	conns := l.conns
	l.conns = make(map[*raftConn]struct{})
	l.mu.Unlock()
	for c := range conns {
		_ = c.Conn.Close() // the connection is unusable even if Close fails
	}
	return nil
}

// Addr returns the advertised address of this member.
func (l *Layer) Addr() net.Addr { return layerAddr(l.address) }

type layerAddr string

func (layerAddr) Network() string  { return "tcp" }
func (a layerAddr) String() string { return string(a) }

// Dial connects to an Endpoint and performs the handshake. Each of the two
// steps is limited to timeout, and to at most two seconds.
func (l *Layer) Dial(endpoint raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	target, address := splitEndpoint(endpoint)
	if timeout <= 0 || timeout > dialTimeout {
		timeout = dialTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := l.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	// Track the connection first, so that Close can interrupt the handshake.
	c, err := l.trackConn(conn, bufio.NewReader(conn), target)
	if err != nil {
		return nil, err
	}

	began := time.Now()
	if err := l.sendUpgradeRequest(c, address, timeout); err != nil {
		return nil, errors.Join(err, ignoreErrClosed(c.Close()))
	}
	return newSenderConn(c, time.Since(began)), nil
}

func ignoreErrClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// sendUpgradeRequest performs the handshake.
func (l *Layer) sendUpgradeRequest(c *raftConn, address string, timeout time.Duration) error {
	cluster := l.member.ClusterID()
	if cluster == "" {
		return errors.New("raftfsm: dial: the cluster id is not known yet")
	}
	if err := c.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "GET %s HTTP/1.1\r\nHost: %s\r\nConnection: Upgrade\r\nUpgrade: %s\r\n", upgradePath, address, upgradeProtocol)
	for _, h := range append([][2]string{
		{headerCluster, cluster}, {headerGroup, "0"}, {headerMember, string(l.member.LocalID())}, {headerTarget, string(c.peer)},
		{headerReceipts, "1"}, {release.Header, release.Current},
	}, l.member.Handshake(math.MaxUint64).headers()...) {
		fmt.Fprintf(&b, "%s: %s\r\n", h[0], h[1])
	}
	b.WriteString("\r\n")
	if _, err := io.WriteString(c.Conn, b.String()); err != nil {
		return fmt.Errorf("raftfsm: dial %s: %w", address, err)
	}
	resp, err := http.ReadResponse(c.r, &http.Request{Method: http.MethodGet})
	if err != nil {
		return fmt.Errorf("raftfsm: dial %s: %w", address, err)
	}
	// The body is empty after a 101 response. After any other response, the caller closes the
	// connection.
	defer func() { _ = resp.Body.Close() }()
	theirs, err := parseHandshake(resp.Header)
	// A peer that rejects the request early sends no log position.
	if err == nil && resp.Header.Get(headerCommitted) != "" {
		err = l.member.CheckHandshake(c.peer, theirs)
	}
	if err != nil {
		return fmt.Errorf("raftfsm: dial %s: %w", address, err)
	}
	if resp.StatusCode != http.StatusSwitchingProtocols || resp.Header.Get("Upgrade") != upgradeProtocol {
		reason, err := io.ReadAll(io.LimitReader(resp.Body, 512))
		if err != nil {
			reason = []byte("(" + err.Error() + ")")
		}
		return l.member.RejectionError(address, resp.StatusCode, strings.TrimSpace(string(reason)))
	}
	if err := checkRelease(c.peer, resp.Header); err != nil {
		return err
	}
	return c.SetDeadline(time.Time{})
}
