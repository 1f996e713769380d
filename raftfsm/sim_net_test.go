package raftfsm

import (
	"context"
	"errors"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"
)

// simNet carries all messages between the members of a simulation: Raft RPCs (simTransport) and
// Peers RPCs (simPeers). The seed determines the outcome of the n-th message on each link.
type simNet struct {
	seed   uint64
	rpc    time.Duration // timeout of an RPC
	slow   simSlowness
	calls  goroutineGroup // messages in flight
	closed chan struct{}
	trace  *simTrace
	// onResponse, if not nil, observes every Raft request that a member has handled
	onResponse func(receiver *Node, request, response any)

	mu         sync.Mutex // guards the fields below
	ends       map[string]*simTransport
	nodes      map[string]func() *Node
	links      map[[2]string]*simLink
	handshakes map[[2]string]bool // pairs of incarnations that have passed the handshake
	conditions simConditions
	filter     func(simMessage) bool // see setFilter
	pauses     *rand.Rand
	sent       uint64
	lost       uint64
	doubled    uint64
}

// simConditions describes the quality of all links.
type simConditions struct {
	loss, double, slow float64       // probabilities of a lost, duplicated or slow message
	delay              time.Duration // maximum extra delay of a slow message
	pause              float64       // probability that a goroutine is descheduled; see pauseIfCalledBy
}

var (
	simCalm  = simConditions{loss: 0.005, double: 0.02, slow: 0.1, delay: 20 * time.Millisecond, pause: 0.005}
	simBusy  = simConditions{loss: 0.005, double: 0.02, slow: 0.1, delay: 20 * time.Millisecond, pause: 0.3}
	simStorm = simConditions{loss: 0.15, double: 0.1, slow: 0.8, delay: 125 * time.Millisecond}
)

const (
	simLatency        = 200 * time.Microsecond // minimum latency of a message; a normal one takes up to twice as long
	simDuplicateDelay = 3 * time.Second        // maximum delay of a duplicate message
	simRPC            = 500 * time.Millisecond
	simMaxPause       = 150 * time.Millisecond
	simHeavyLoss      = 0.07
)

// simLink is one direction between two members.
type simLink struct {
	rnd  *rand.Rand
	cut  bool
	hold chan struct{} // if not nil, messages wait until it is closed
}

// simDelivery is the outcome of sending one message.
type simDelivery struct {
	lost  bool
	delay time.Duration
	again time.Duration // delay of a duplicate; 0 if there is none
}

func newSimNet(seed uint64) *simNet {
	return &simNet{
		seed: seed, rpc: simRPC, slow: newSimSlowness(seed), closed: make(chan struct{}), conditions: simCalm, trace: newSimTrace(),
		pauses: rand.New(rand.NewPCG(seed, 2)),
		ends:   make(map[string]*simTransport), nodes: make(map[string]func() *Node),
		links: make(map[[2]string]*simLink), handshakes: make(map[[2]string]bool),
	}
}

// close drops all messages in flight.
func (n *simNet) close() {
	close(n.closed)
	n.calls.close()
}

// link returns the link from one address to another. The caller holds mu.
func (n *simNet) link(from, to string) *simLink {
	key := [2]string{from, to}
	l := n.links[key]
	if l == nil {
		h := fnv.New64a()
		h.Write([]byte(from + ">" + to))
		l = &simLink{rnd: rand.New(rand.NewPCG(n.seed, h.Sum64()))}
		n.links[key] = l
	}
	return l
}

// next draws the outcome of the link's next message. It always uses the same number of random
// draws, so that a change of conditions does not affect later messages.
func (l *simLink) next(w simConditions) simDelivery {
	lost, slow, double := l.rnd.Float64(), l.rnd.Float64(), l.rnd.Float64()
	long, short, again := l.rnd.Float64(), l.rnd.Float64(), l.rnd.Float64()
	f := simDelivery{lost: lost < w.loss, delay: simLatency + time.Duration(short*float64(simLatency))}
	if slow < w.slow {
		f.delay += time.Duration(long * float64(w.delay))
	}
	if double < w.double {
		f.again = time.Millisecond + time.Duration(again*again*float64(simDuplicateDelay))
	}
	return f
}

func (n *simNet) nextDelivery(from, to string) simDelivery {
	n.mu.Lock()
	defer n.mu.Unlock()
	f := n.link(from, to).next(n.conditions)
	f.delay += n.slow.roundTrip / 2
	n.trace.record(from, to)
	n.sent++
	if f.lost {
		n.lost++
	}
	if f.again > 0 {
		n.doubled++
	}
	return f
}

// pauseIfCalledBy sometimes deschedules a goroutine that is inside the named function. Code takes no
// fake time, so without pauses no message could arrive between two of its statements. The function
// must hold no mutex, because waiting for one stops fake time.
func (n *simNet) pauseIfCalledBy(function string) {
	n.mu.Lock()
	pause, d := n.pauses.Float64() < n.conditions.pause, time.Duration(n.pauses.Int64N(int64(simMaxPause)))
	n.mu.Unlock()
	if !pause {
		return
	}
	pcs := make([]uintptr, 16)
	frames := runtime.CallersFrames(pcs[:runtime.Callers(2, pcs)])
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		if strings.HasSuffix(frame.Function, function) {
			n.sleep(d)
			return
		}
	}
}

// register makes a member reachable at addr. The function returns nil while the member is down.
func (n *simNet) register(addr string, running func() *Node) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nodes[addr] = running
}

// nodeAt returns the member that runs at addr, or nil.
func (n *simNet) nodeAt(addr string) *Node {
	n.mu.Lock()
	running := n.nodes[addr]
	n.mu.Unlock()
	if running == nil {
		return nil
	}
	if node := running(); node != nil && node.Address() == addr {
		return node
	}
	return nil
}

// simMessage is a Raft request between the members with the given IDs.
type simMessage struct {
	from, to string
	request  any
}

func (m simMessage) involves(member *simMember) bool { return m.from == member.id || m.to == member.id }

// setFilter drops the Raft requests for which pass returns false, until heal. The function may block
// to delay a request.
func (n *simNet) setFilter(pass func(simMessage) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.filter = pass
}

func (n *simNet) passesFilter(m simMessage) bool {
	n.mu.Lock()
	pass := n.filter
	n.mu.Unlock()
	return pass == nil || pass(m)
}

// carry delivers a message over a link. It returns false if the message is lost, by chance or
// because the link is partitioned when it is sent or due.
func (n *simNet) carry(from, to string, f simDelivery) bool {
	if f.lost || n.isCut(from, to) || !n.sleep(f.delay) {
		return false
	}
	for {
		n.mu.Lock()
		l := n.link(from, to)
		hold, cut := l.hold, l.cut
		n.mu.Unlock()
		if hold == nil {
			return !cut
		}
		select {
		case <-hold:
		case <-n.closed:
			return false
		}
	}
}

func (n *simNet) isCut(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.link(from, to).cut
}

// sleep waits for d. It returns false if the simulation ends first.
func (n *simNet) sleep(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-n.closed:
		return false
	}
}

// cut partitions exactly the links for which sel returns true.
func (n *simNet) cut(all []string, sel func(from, to string) bool) {
	n.each(all, func(from, to string, l *simLink) { l.cut = sel(from, to) })
}

// hold delays all messages to and from a member until heal, as if its process were paused.
func (n *simNet) hold(all []string, addr string) {
	n.holdLinks(all, func(from, to string) bool { return from == addr || to == addr })
}

// holdLinks delays the messages on the selected links until heal or release is called.
func (n *simNet) holdLinks(all []string, sel func(from, to string) bool) (release func()) {
	gate := make(chan struct{})
	n.each(all, func(from, to string, l *simLink) {
		if l.hold == nil && sel(from, to) {
			l.hold = gate
		}
	})
	return func() {
		n.each(all, func(_, _ string, l *simLink) {
			if l.hold == gate {
				l.hold = nil
			}
		})
		close(gate)
	}
}

// heal ends all partitions and delays, and restores normal conditions.
func (n *simNet) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	released := make(map[chan struct{}]bool)
	for _, l := range n.links {
		l.cut = false
		if l.hold != nil && !released[l.hold] {
			released[l.hold] = true
			close(l.hold)
		}
		l.hold = nil
	}
	n.filter, n.conditions = nil, simCalm
}

func (n *simNet) setConditions(w simConditions) {
	n.mu.Lock()
	n.conditions = w
	n.mu.Unlock()
}

func (n *simNet) each(all []string, f func(from, to string, l *simLink)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, from := range all {
		for _, to := range all {
			if from != to {
				f(from, to, n.link(from, to))
			}
		}
	}
}

// simPeers implements Peers over a simNet.
type simPeers struct {
	net  *simNet
	from string
}

var errSimLost = errors.New("lost on the way")

// simRoundTrip delivers a request to a member and returns its response.
func simRoundTrip[T any](ctx context.Context, p simPeers, to string, call func(*Node) (T, error)) (T, error) {
	type result struct {
		answer T
		err    error
	}
	done := make(chan result, 1)
	there, back := p.net.nextDelivery(p.from, to), p.net.nextDelivery(to, p.from)
	started := p.net.calls.start(func() {
		if !p.net.carry(p.from, to, there) {
			return
		}
		r := result{err: errSimLost}
		if n := p.net.nodeAt(to); n != nil {
			r.answer, r.err = call(n)
		}
		if p.net.carry(to, p.from, back) {
			done <- r
		}
	})
	if !started {
		return result{}.answer, errSimLost
	}
	select {
	case r := <-done:
		return r.answer, r.err
	case <-ctx.Done():
		return result{}.answer, ctx.Err()
	}
}

func (p simPeers) Hello(ctx context.Context, addr string, me Hello) (Hello, error) {
	me.JoinList = slices.Clone(me.JoinList)
	return simRoundTrip(ctx, p, addr, func(n *Node) (Hello, error) { return n.HandleHello(me), nil })
}

func (p simPeers) Heartbeat(ctx context.Context, addr string) (Heartbeat, error) {
	return simRoundTrip(ctx, p, addr, func(n *Node) (Heartbeat, error) { return n.HandleHeartbeat(), nil })
}

func (p simPeers) Version(ctx context.Context, addr, _ string) (string, error) {
	h, err := p.Heartbeat(ctx, addr)
	return h.Version, err
}

func (p simPeers) ReadIndex(ctx context.Context, addr string) (ReadIndex, error) {
	return simRoundTrip(ctx, p, addr, func(n *Node) (ReadIndex, error) { return n.ReadIndex(ctx) })
}

func (p simPeers) Join(ctx context.Context, addr string, j Join) (JoinReply, error) {
	return simRoundTrip(ctx, p, addr, func(n *Node) (JoinReply, error) { return n.HandleJoin(ctx, j) })
}

func (p simPeers) Verification(ctx context.Context, addr string, id VerificationID) (MemberVerification, error) {
	return simRoundTrip(ctx, p, addr, func(n *Node) (MemberVerification, error) { return n.HandleVerification(id), nil })
}

func (p simPeers) Backup(ctx context.Context, addr string, w io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // as if the connection were reset
	defer cancel()
	data, err := simRoundTrip(ctx, p, addr, func(n *Node) ([]byte, error) { return readBackup(ctx, n) })
	if err == nil {
		_, err = w.Write(data)
	}
	return err
}
