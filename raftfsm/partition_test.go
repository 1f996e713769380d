package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/window"
)

// separated reports whether two addresses are on different sides of a partition.
func (c *testCluster) separated(a, b string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cut[a] != c.cut[b]
}

func (m *testMember) dial(ctx context.Context, addr string) (net.Conn, error) {
	if m.c.separated(m.addr, addr) {
		return nil, errors.New("partitioned")
	}
	conn, err := m.c.network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &linkConn{Conn: conn, m: m, to: addr}, nil
}

// linkConn delays writes, and fails them across a partition without closing.
type linkConn struct {
	net.Conn
	m  *testMember
	to string
}

func (c *linkConn) Write(p []byte) (int, error) {
	if c.m.c.separated(c.m.addr, c.to) {
		return 0, errors.New("partitioned")
	}
	time.Sleep(c.m.c.links.latency() + c.m.c.links.delay(c.to, len(p)))
	return c.Conn.Write(p)
}

// links describes the speed of a cluster's in-memory network.
type links struct {
	mu        sync.Mutex     // guards the fields below
	rate      map[string]int // bytes a second by destination; unlimited if absent
	roundTrip time.Duration
	jitter    time.Duration
}

func (l *links) setRate(addr string, rate int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.rate = map[string]int{addr: rate}
}

func (l *links) setRoundTrip(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.roundTrip = d
}

func (l *links) setJitter(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.jitter = d
}

// latency is the cost of every write. It is never zero, so that fake time advances
// under continuous load and faults hit messages in flight.
func (l *links) latency() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Millisecond + rand.N(l.jitter+1)
}

// delay is the time that distance and bandwidth add to a request of size bytes.
func (l *links) delay(addr string, size int) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rate[addr] == 0 {
		return l.roundTrip
	}
	return l.roundTrip + time.Duration(size)*time.Second/time.Duration(l.rate[addr])
}

// partition separates the given members from the rest, until heal.
func (c *testCluster) partition(far ...*testMember) {
	c.mu.Lock()
	for _, m := range far {
		c.cut[m.addr] = true
	}
	c.mu.Unlock()
	c.connectInmem()
}

func (c *testCluster) heal() {
	c.mu.Lock()
	clear(c.cut)
	c.mu.Unlock()
	c.connectInmem()
}

func (m *testMember) inmemTransport(Identity) (raft.Transport, error) {
	_, trans := raft.NewInmemTransportWithTimeout(raft.ServerAddress(m.addr), 500*time.Millisecond)
	m.mu.Lock()
	m.mem = trans
	m.mu.Unlock()
	m.c.connectInmem()
	return trans, nil
}

func (c *testCluster) connectInmem() {
	mem := func(m *testMember) *raft.InmemTransport {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.mem
	}
	for _, a := range c.members {
		for _, b := range c.members {
			from, to := mem(a), mem(b)
			switch {
			case a == b || from == nil || to == nil:
			case c.separated(a.addr, b.addr):
				from.Disconnect(raft.ServerAddress(b.addr))
			default:
				from.Connect(raft.ServerAddress(b.addr), to)
			}
		}
	}
}

// memPeers implements Peers by calling the other members directly.
type memPeers struct{ m *testMember }

func (p memPeers) find(ctx context.Context, addr string) (*Node, error) {
	if p.m.c.separated(p.m.addr, addr) {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	p.m.c.mu.Lock()
	to := p.m.c.byAddr[addr]
	p.m.c.mu.Unlock()
	if to == nil {
		return nil, fmt.Errorf("no server at %s", addr)
	}
	if n := to.running(); n != nil {
		return n, nil
	}
	return nil, fmt.Errorf("%s does not run", addr)
}

func (p memPeers) Hello(ctx context.Context, addr string, me Hello) (Hello, error) {
	n, err := p.find(ctx, addr)
	if err != nil {
		return Hello{}, err
	}
	return n.HandleHello(me), nil
}

func (p memPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	n, err := p.find(ctx, addr)
	if err != nil {
		return Heartbeat{}, err
	}
	return n.HandleHeartbeat(), nil
}

func (p memPeers) Version(ctx context.Context, addr, _ string) (string, error) {
	h, err := p.Heartbeat(ctx, addr)
	return h.Version, err
}

func (p memPeers) ReadIndex(ctx context.Context, addr string) (ReadIndex, error) {
	n, err := p.find(ctx, addr)
	if err != nil {
		return ReadIndex{}, err
	}
	return n.ReadIndex(ctx)
}

func (p memPeers) Join(ctx context.Context, addr string, j Join) (JoinReply, error) {
	n, err := p.find(ctx, addr)
	if err != nil {
		return JoinReply{}, err
	}
	return n.HandleJoin(ctx, j)
}

func (p memPeers) Verification(ctx context.Context, addr string, id VerificationID) (MemberVerification, error) {
	n, err := p.find(ctx, addr)
	if err != nil {
		return MemberVerification{}, err
	}
	return n.HandleVerification(id), nil
}

func (p memPeers) Backup(ctx context.Context, addr string, w io.Writer) error {
	n, err := p.find(ctx, addr)
	if err != nil {
		return err
	}
	data, err := readBackup(ctx, n)
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}

func readBackup(ctx context.Context, n *Node) ([]byte, error) {
	file, _, _, err := n.Backup(ctx, window.Stale)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(file)
}

// droppingTransport fails the AppendEntries requests for which drop returns true.
type droppingTransport struct {
	*raft.InmemTransport
	drop func(raft.ServerAddress, *raft.AppendEntriesRequest) bool
}

func (d droppingTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if d.drop(to, req) {
		return errors.New("dropped by the test")
	}
	return d.InmemTransport.AppendEntries(id, to, req, resp)
}

// dropAppends returns options that give each member of startInmemCluster a droppingTransport.
func dropAppends(drop func(raft.ServerAddress, *raft.AppendEntriesRequest) bool) func(*Options) {
	return func(o *Options) {
		open := o.Transport
		o.Transport = func(id Identity) (raft.Transport, error) {
			trans, err := open(id)
			if err != nil {
				return nil, err
			}
			return droppingTransport{trans.(*raft.InmemTransport), drop}, nil
		}
	}
}
