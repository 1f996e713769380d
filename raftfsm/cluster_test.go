package raftfsm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
)

func TestMain(m *testing.M) {
	testenv.SkipSyncs()
	testenv.ReduceGC()
	if seedRuntime != nil {
		debug.SetGCPercent(-1) // the collector reorders goroutines by real time
		testenv.IgnoreMemory()
	}
	goleak.VerifyTestMain(m)
}

// openSparse creates journals at their full size, so that hundreds of logs need not write their blocks.
func openSparse(name string, flag int, perm os.FileMode) (*os.File, error) {
	file, err := os.OpenFile(name, flag, perm)
	if err != nil || !slices.Contains(journalFiles[:], filepath.Base(name)) || testenv.RunsBenchmarks() {
		return file, err
	}
	if info, err := file.Stat(); err != nil || info.Size() > 0 {
		return file, err
	}
	return file, file.Truncate(journalSize)
}

// testCluster is a set of members with real files in one process. Peers calls go directly to the
// other Node; wiring selects the transport for Raft messages.
type testCluster struct {
	t       testing.TB
	root    string // parent of the data directories; removed after all members have stopped
	wiring  wiring
	network memnet.Network
	links   links
	tune    func(*Options)
	members []*testMember // appended to under mu; goroutines other than the test's hold mu to read it

	mu     sync.Mutex // guards the fields below
	byAddr map[string]*testMember
	cut    map[string]bool // addresses on the far side of a partition
}

type testMember struct {
	c        *testCluster
	id       string
	dir      string
	addr     string
	upgrade  http.Handler // replaces UpgradeHandler, for a test with its own transport
	listener net.Listener // opened before the member starts, to reserve its port

	mu   sync.Mutex // guards the fields below
	node *Node
	http *http.Server
	mem  *raft.InmemTransport
}

// wiring selects how the members of a testCluster exchange Raft messages.
type wiring int

const (
	memoryNetwork wiring = iota // the real transport on a memnet.Network
	raftInmem                   // raft.InmemTransport, which is cheaper and easy to wrap
	loopbackTCP                 // the real transport on sockets, in real time
)

// bubble runs a test in fake time, in parallel with other tests. However busy the
// machine is, no timeout fires while a member still has work to do.
func bubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	testenv.InFakeTime(t, func(t *testing.T) {
		// Raft does not wait for a leadership transfer when it shuts down.
		t.Cleanup(func() { time.Sleep(time.Minute) })
		test(t)
	})
}

// inBubble runs a test on startInmemCluster in a bubble.
func inBubble(t *testing.T, n int, tune func(*Options), test func(*testing.T, *testCluster)) {
	bubble(t, func(t *testing.T) { test(t, startInmemCluster(t, n, tune)) })
}

// newCluster prepares n members named "a", "b" and so on, without starting them. It must be called
// in a bubble.
func newCluster(t testing.TB, n int, tune func(*Options)) *testCluster {
	return makeCluster(t, n, memoryNetwork, tune)
}

// newInmemCluster is newCluster on raft.InmemTransport.
func newInmemCluster(t testing.TB, n int, tune func(*Options)) *testCluster {
	return makeCluster(t, n, raftInmem, tune)
}

// startTCPCluster starts a cluster on real sockets. In tests its election timeout
// outlasts the pauses of a busy machine; benchmarks measure the default.
func startTCPCluster(t testing.TB, n int, tune func(*Options)) *testCluster {
	t.Helper()
	c := makeCluster(t, n, loopbackTCP, func(o *Options) {
		o.Dial = nil
		if !isBenchmark(t) {
			o.TimeoutScale = 2
		}
		if tune != nil {
			tune(o)
		}
	})
	c.startAll()
	return c
}

func isBenchmark(t testing.TB) bool {
	_, ok := t.(*testing.B)
	return ok
}

func tempDir(t testing.TB) string { return testenv.MemoryDir(t) }

// startCluster is newCluster with all members started and ready.
func startCluster(t testing.TB, n int, tune func(*Options)) *testCluster {
	t.Helper()
	c := newCluster(t, n, tune)
	c.startAll()
	return c
}

// startInmemCluster is newInmemCluster with all members started and ready.
func startInmemCluster(t testing.TB, n int, tune func(*Options)) *testCluster {
	t.Helper()
	c := newInmemCluster(t, n, tune)
	c.startAll()
	return c
}

func makeCluster(t testing.TB, n int, w wiring, tune func(*Options)) *testCluster {
	if w != loopbackTCP {
		synctest.Wait() // panics outside a bubble
	}
	c := &testCluster{t: t, root: tempDir(t), wiring: w, tune: tune, byAddr: make(map[string]*testMember), cut: make(map[string]bool)}
	for i := range n {
		c.add(string(rune('a' + i)))
	}
	t.Cleanup(func() {
		for _, m := range c.members {
			m.stop()
			if m.listener != nil {
				m.listener.Close()
			}
		}
	})
	return c
}

// newDir returns an empty data directory.
func (c *testCluster) newDir() string {
	dir, err := os.MkdirTemp(c.root, "")
	if err != nil {
		c.t.Fatal(err)
	}
	return dir
}

func (c *testCluster) add(id string) *testMember {
	m := &testMember{c: c, id: id, dir: c.newDir()}
	if c.wiring == raftInmem {
		m.addr = id + ":1"
	} else {
		m.listen(c.freeAddr())
		m.addr = m.listener.Addr().String()
	}
	c.mu.Lock()
	c.members = append(c.members, m)
	c.byAddr[m.addr] = m
	c.mu.Unlock()
	return m
}

// freeAddr returns an address for a new member.
func (c *testCluster) freeAddr() string {
	if c.wiring != loopbackTCP {
		return "127.0.0.1:0"
	}
	addrs, err := loopback.FreeAddrs(1)
	if err != nil {
		c.t.Fatal(err)
	}
	return addrs[0]
}

func (m *testMember) listen(addr string) {
	m.c.t.Helper()
	var err error
	if m.c.wiring == loopbackTCP {
		m.listener, err = net.Listen("tcp", addr)
	} else {
		m.listener, err = m.c.network.Listen(addr)
	}
	if err != nil {
		m.c.t.Fatal(err)
	}
}

func (c *testCluster) addrs() []string {
	var list []string
	for _, m := range c.members {
		list = append(list, m.addr)
	}
	return list
}

// options returns the options with which all members bootstrap one cluster.
func (m *testMember) options() Options {
	o := Options{
		Dir: m.dir, ID: m.id, Address: m.addr, Join: m.c.addrs(), BootstrapExpect: len(m.c.members),
		Peers: memPeers{m}, MinFreeDisk: -1, Logger: testLogger(m.c.t),
		Dial: m.dial,
		OnFatal: func(err error) {
			if !errors.Is(err, ErrRemoved) { // tests that remove members check for ErrRemoved themselves
				m.c.t.Errorf("member %s: fatal: %v", m.id, err)
			}
		},
		Storage:    storage.Options{FlushEvery: -1},
		logOptions: raftlog.Options{OpenFile: openSparse},
	}
	if m.c.wiring == raftInmem {
		o.Transport = m.inmemTransport
	}
	if len(m.c.members) == 1 {
		o.Join, o.BootstrapExpect = nil, 0
	}
	if m.c.tune != nil {
		m.c.tune(&o)
	}
	return o
}

func testLogger(t testing.TB) *slog.Logger {
	if os.Getenv("DMT_TEST_LOG") == "" {
		return nil
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

func (m *testMember) start(tune ...func(*Options)) *Node {
	m.c.t.Helper()
	o := m.options()
	for _, f := range tune {
		f(&o)
	}
	n, err := Open(o)
	if err != nil {
		m.c.t.Fatalf("open %s: %v", m.id, err)
	}
	m.mu.Lock()
	m.node = n
	m.mu.Unlock()
	if m.c.wiring == raftInmem {
		return n
	}
	if m.listener == nil {
		m.listen(m.addr)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /raft", cmp.Or(m.upgrade, n.UpgradeHandler()))
	server := &http.Server{Handler: mux}
	m.mu.Lock()
	m.http = server
	m.mu.Unlock()
	go server.Serve(m.listener) // returns when stop closes the server
	return n
}

func (m *testMember) running() *Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.node
}

func (m *testMember) end(f func(*Node)) {
	m.mu.Lock()
	n, server := m.node, m.http
	m.node, m.http = nil, nil
	m.mu.Unlock()
	if n == nil {
		return
	}
	f(n)
	if server != nil {
		server.Close()
		m.listener.Close() // Serve may not have started yet
	}
	m.listener = nil
}

func (m *testMember) kill() { m.end((*Node).Kill) }

func (m *testMember) stop() {
	m.end(func(n *Node) {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := n.Shutdown(ctx); err != nil {
			m.c.t.Errorf("shut down %s: %v", m.id, err)
		}
	})
}

// eventually polls missing until it returns "". On timeout it fails the test with the last
// description.
func eventually(t testing.TB, within time.Duration, missing func() string) {
	t.Helper()
	if err := pollUntil(t.Context(), within, missing); err != nil {
		t.Fatal(err)
	}
}

// pollUntil is like eventually, but returns an error, for use outside the test's goroutine.
func pollUntil(ctx context.Context, within time.Duration, missing func() string) error {
	deadline := time.After(within)
	start := time.Now()
	for {
		desc := missing()
		if desc == "" {
			return nil
		}
		select {
		case <-time.After(max(5*time.Millisecond, time.Since(start)/20)): // some conditions are costly
		case <-ctx.Done():
			return fmt.Errorf("the test ended: %s", desc)
		case <-deadline:
			return fmt.Errorf("after %v: %s", within, desc)
		}
	}
}

// startAll starts every stopped member and waits until all are ready.
func (c *testCluster) startAll() {
	c.t.Helper()
	for _, m := range c.members {
		if m.running() == nil {
			m.start()
		}
	}
	c.ready()
}

func (c *testCluster) ready() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, m := range c.members {
		if n := m.running(); n != nil {
			if err := n.WaitReady(ctx); err != nil {
				c.t.Fatalf("member %s: %v", m.id, err)
			}
		}
	}
}

// leader waits for a leader that a quorum confirms, and returns it.
func (c *testCluster) leader() *testMember {
	c.t.Helper()
	var found *testMember
	eventually(c.t, 10*time.Second, func() string {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		for _, m := range c.members {
			if n := m.running(); n != nil && n.IsLeader() {
				if _, err := n.ReadIndex(ctx); err == nil {
					found = m
					return ""
				}
			}
		}
		return "no member leads"
	})
	return found
}

func (c *testCluster) followers() []*testMember {
	c.t.Helper()
	leader := c.leader()
	return slices.DeleteFunc(slices.Clone(c.members), func(m *testMember) bool { return m == leader || m.running() == nil })
}
