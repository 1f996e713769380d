// Package clustertest runs a dmt cluster inside a test, much as package httptest
// runs an HTTP server. The members use real files and loopback connections.
//
//	c := clustertest.Start(t, 3)
//	c.Client().Recorder("node-1", client.RecorderOptions{}).AddInt("latency_us", 12)
//	c.Kill(c.Leader())
//
// Members, connections and files are cleaned up when the test ends. Faults are
// simulated in the member's own connections, without changing the machine, so a
// partition also affects clients in other processes. Methods fail the test if
// they time out, and must be called from the test's goroutine.
//
// # Real time
//
// By default the election timeout is 2 s instead of the 300 ms of production,
// so that a pause of a busy machine does not change the leader. Start and Stop
// do not wait for this timeout, but recovery from Kill or Partition of the
// leader does. Options.Raft.TimeoutScale overrides it.
//
// # Fake time
//
// With Options.Synctest the cluster runs in a [testing/synctest] bubble, on an
// in-memory network and with the timeouts of production. Waiting then costs no
// real time, and the load of the machine cannot cause a timeout.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := clustertest.Start(t, 3, clustertest.Options{Synctest: true})
//		c.Partition(c.Leader())
//		time.Sleep(time.Minute)
//		c.Heal()
//		c.WaitEqual()
//	})
//
// Only [Cluster.Client] and [Cluster.DialContext] reach such a cluster. The clock
// of a bubble starts in the year 2000, so values with later timestamps are
// rejected unless the test sleeps before Start. The clock stands still while
// any goroutine runs or waits for a sync.Mutex: sleep in polling loops, and do
// not hold a contended mutex during a request.
package clustertest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// waitTimeout bounds every wait. It is generous because tests run on busy machines.
const waitTimeout = 60 * time.Second

// realTimeTimeoutScale is the default raftfsm.Options.TimeoutScale of a cluster that does not run
// in fake time. A larger value tolerates longer pauses, a smaller one fails over sooner.
const realTimeTimeoutScale = 2

// Options configure a test cluster. The zero value suits most tests.
type Options struct {
	// Raft holds the options of every member. Start fills in Dir, ID, Address, Join,
	// BootstrapExpect, Peers, Dial and Logger. Nil Tiers mean window.ForeverTiers, so that tests
	// can use any timestamp. A zero MinFreeDisk disables the check, so that tests run on small
	// disks.
	Raft raftfsm.Options

	// Client holds the options for Cluster.Client.
	Client client.Options

	// Synctest runs the cluster on an in-memory network. Set it if and only if
	// Start is called in a testing/synctest bubble.
	Synctest bool
}

// Cluster is a running cluster whose members are numbered from 0.
type Cluster struct {
	t       testing.TB
	options Options
	network network
	dir     string
	members []*member

	clientMu sync.Mutex
	client   *client.Client
}

// member is one member of the test cluster. Its data directory and port persist across restarts of
// its server.
type member struct {
	id              string
	dir             string
	link            *simulatedLink
	joinAddrs       []string
	bootstrapExpect int
	srv             *server.Server // nil while the member is down
	log             *logTail
}

// Start starts n members and waits until they form a cluster with a leader. Only the first Options
// argument is used.
func Start(t testing.TB, n int, options ...Options) *Cluster {
	t.Helper()
	c := &Cluster{t: t, network: loopbackNetwork{}, dir: t.TempDir()}
	if len(options) > 0 {
		c.options = options[0]
	}
	if c.options.Raft.Tiers == nil {
		c.options.Raft.Tiers = window.ForeverTiers()
	}
	c.options.Raft.MinFreeDisk = cmp.Or(c.options.Raft.MinFreeDisk, -1)
	if c.options.Synctest {
		synctest.Wait() // synctest.Wait panics outside a bubble, which reveals a wrong option
		c.network = inMemoryNetwork{&memnet.Shared}
	}
	t.Cleanup(c.close)
	for range n {
		c.newMember()
	}
	for _, m := range c.members {
		if n > 1 {
			m.joinAddrs, m.bootstrapExpect = c.Addrs(), n
		}
	}
	c.bootstrap()
	return c
}

// bootstrap starts all members and waits until they are ready.
//
// Tests use a long election timeout, which would delay the first election. So member 0 creates the
// cluster with the short production timeout. It then transfers leadership and restarts with the
// long timeout.
func (c *Cluster) bootstrap() {
	c.t.Helper()
	for i := 1; i < len(c.members); i++ {
		c.Restart(i)
	}
	if len(c.members) > 0 {
		c.startMember(0, c.options.Raft.TimeoutScale)
	}
	c.WaitReady()
	for _, m := range c.members {
		c.waitVoter(m.id)
	}
	if c.timeoutScale() != c.options.Raft.TimeoutScale {
		// Transfer leadership before stopping member 0. Then wait until the new leader reports
		// every member as reachable. A member that misses its first health check appears
		// unreachable until the next one.
		c.transferLeadershipFrom(0)
		c.waitReachable()
		c.Stop(0)
		c.Restart(0)
		c.WaitReady()
		c.waitReachable()
	}
}

// timeoutScale returns the factor for the Raft timeouts of a member that is about to start. A
// single member cannot lose leadership, so it needs no long timeouts.
func (c *Cluster) timeoutScale() float64 {
	if c.options.Raft.TimeoutScale == 0 && !c.options.Synctest && len(c.members) > 1 {
		return realTimeTimeoutScale
	}
	return c.options.Raft.TimeoutScale
}

// newMember allocates an ID, directory and port for a new member, without starting it.
func (c *Cluster) newMember() *member {
	c.t.Helper()
	l, err := newSimulatedLink(c.network)
	if err != nil {
		c.t.Fatalf("clustertest: listen: %v", err)
	}
	id := fmt.Sprintf("m%d", len(c.members)+1)
	m := &member{id: id, dir: filepath.Join(c.dir, id), link: l, log: &logTail{}}
	c.members = append(c.members, m)
	return m
}

// Len returns the number of members, including those that are down.
func (c *Cluster) Len() int { return len(c.members) }

// Addrs returns the addresses of all members.
func (c *Cluster) Addrs() []string {
	addrs := make([]string, len(c.members))
	for i, m := range c.members {
		addrs[i] = m.link.address()
	}
	return addrs
}

// Addr returns the address of member i.
func (c *Cluster) Addr(i int) string { return c.members[i].link.address() }

// Dir returns the data directory of member i.
func (c *Cluster) Dir(i int) string { return c.members[i].dir }

// Server returns the server of member i, or nil while it is down.
func (c *Cluster) Server(i int) *server.Server { return c.members[i].srv }

// Client returns a shared client with the addresses of all members. It is closed when the test
// ends, and any unsent values are logged.
func (c *Cluster) Client() *client.Client {
	c.t.Helper()
	c.clientMu.Lock()
	defer c.clientMu.Unlock()

	if c.client == nil {
		options := c.options.Client
		if c.options.Synctest && options.HTTPClient == nil {
			options.HTTPClient = &http.Client{Transport: &http.Transport{DialContext: c.DialContext}}
		}
		var err error
		if c.client, err = client.New(c.Addrs(), options); err != nil {
			c.t.Fatalf("clustertest: client: %v", err)
		}
	}
	return c.client
}

// DialContext connects to the address of a member, also on the in-memory
// network. Any goroutine may call it. Use it for further clients:
//
//	transport := &http.Transport{DialContext: c.DialContext}
//	client.New(c.Addrs(), client.Options{HTTPClient: &http.Client{Transport: transport}})
func (c *Cluster) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return c.network.DialContext(ctx, network, address)
}

// Add starts a new member, waits until it has joined, and returns its index.
//
// If the cluster was started with one member, that member keeps the short production election
// timeout until it is restarted.
func (c *Cluster) Add() int {
	c.t.Helper()
	join := c.Addrs()
	m := c.newMember()
	m.joinAddrs = join
	i := len(c.members) - 1
	c.Restart(i)
	c.waitReady(i)
	c.waitVoter(m.id)
	return i
}

// Stop shuts member i down gracefully: it transfers leadership, finishes its requests and closes
// its files.
func (c *Cluster) Stop(i int) {
	c.t.Helper()
	srv := c.runningServer(i)
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		c.t.Errorf("clustertest: stop %s: %v", c.members[i].id, err)
	}
	c.members[i].srv = nil
}

// Kill stops member i as kill -9 would: its connections are closed, and it neither flushes data nor
// transfers leadership.
func (c *Cluster) Kill(i int) {
	c.t.Helper()
	c.runningServer(i).Kill()
	c.members[i].srv = nil
}

func (c *Cluster) runningServer(i int) *server.Server {
	c.t.Helper()
	srv := c.members[i].srv
	if srv == nil {
		c.t.Fatalf("clustertest: %s is down already", c.members[i].id)
	}
	return srv
}

// Restart starts member i again with its existing data. It does not wait for readiness, which may
// depend on other members.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.startMember(i, c.timeoutScale())
}

func (c *Cluster) startMember(i int, timeoutScale float64) {
	c.t.Helper()
	m := c.members[i]
	if m.srv != nil {
		c.t.Fatalf("clustertest: %s is running", m.id)
	}
	raft := c.options.Raft
	raft.TimeoutScale = timeoutScale
	raft.Dir, raft.ID, raft.Join, raft.BootstrapExpect = m.dir, m.id, m.joinAddrs, m.bootstrapExpect
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	srv, err := server.Start(ctx, server.Options{
		Listener: m.link.listen(),
		Raft:     raft,
		Dial:     m.link.dial,
		Logger:   slog.New(slog.NewTextHandler(m.log, nil)),
	})
	if err != nil {
		c.t.Fatalf("clustertest: start %s: %v", m.id, err)
	}
	m.srv = srv
}

// Partition isolates member i from the other members and from clients, in both directions, until
// Heal. The member keeps running. Its traffic stalls without a reset, so peers notice only through
// timeouts. A client can still connect, because the kernel accepts the connection, but gets no
// response.
//
// On connections that are still open, stalled data arrives after Heal, as with TCP retransmission.
// A request may therefore be executed long after its sender gave up.
func (c *Cluster) Partition(i int) { c.members[i].link.partition() }

// Heal ends every partition.
func (c *Cluster) Heal() {
	for _, m := range c.members {
		m.link.heal()
	}
}

// close kills all members concurrently and cleans up. If they were stopped in turn, the later
// members could wait for peers that are already gone.
func (c *Cluster) close() {
	if c.client != nil {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		if err := c.client.Close(ctx); err != nil {
			c.t.Logf("clustertest: close client: %v", err)
		}
		cancel()
	}
	var wg sync.WaitGroup
	for _, m := range c.members {
		wg.Go(func() {
			if m.srv != nil {
				m.srv.Kill()
			}
			m.link.close()
		})
	}
	wg.Wait()
	if c.options.Synctest {
		// Fake time stops when the test ends. Goroutines of net/http and Raft
		// that still wait for a timer would be reported as a deadlock.
		time.Sleep(waitTimeout)
	}
	if c.t.Failed() {
		for _, m := range c.members {
			c.t.Logf("last lines of the log of %s (%s):\n%s", m.id, m.link.address(), m.log)
		}
	}
}
