// Package clustertest runs a real cluster inside a test, as package httptest
// runs a real HTTP server: real members with real files, talking over real
// connections on loopback.
//
//	c := clustertest.Start(t, 3)
//	c.Client().Recorder("node-1", client.RecorderOptions{}).AddInt("latency_us", 12)
//	c.Kill(c.Leader())
//
// It promises that everything ends with the test: members, connections and
// files. Faults stay inside the process: a partition is a property of the
// connections that a member has and is given, the machine is not touched. It
// reaches a client in another process as well. All
// methods fail the test when what they are meant to bring about does not come
// about in time; they are to be called from the goroutine of the test.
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
	"github.com/distributed-median-tracker/dmt/internal/memnet"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// patience is how long a method waits for what it wants. It is much more than
// anything takes on an idle machine, because tests run on busy ones.
const patience = 60 * time.Second

// realTimeScale is the default raftfsm.Options.TimeoutScale in real time. A
// larger value tolerates longer pauses, a smaller one fails over sooner.
const realTimeScale = 2

// Options tune a cluster. The zero value is right for most tests.
type Options struct {
	// Raft is what every member is started with. Dir, ID, Address, Join,
	// BootstrapExpect, Peers, Dial and Logger are filled in. Tiers are
	// window.ForeverTiers where nil, so that tests may write at any time;
	// MinFreeDisk is off where 0, so that they run on small disks.
	Raft raftfsm.Options

	// Client is what Client is made with.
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
	client  *client.Client
}

// member is one place in the cluster. Its files and its port outlive the
// servers that run there one after another.
type member struct {
	id   string
	dir  string
	link *link
	join []string
	want int            // bootstrap-expect
	srv  *server.Server // nil while it is down
	log  *lastLines
}

// Start starts n members, and returns when they are one cluster that has a
// leader. At most one Options is used.
func Start(t testing.TB, n int, options ...Options) *Cluster {
	t.Helper()
	c := &Cluster{t: t, network: loopback{}, dir: t.TempDir()}
	if len(options) > 0 {
		c.options = options[0]
	}
	if c.options.Raft.Tiers == nil {
		c.options.Raft.Tiers = window.ForeverTiers()
	}
	if c.options.Raft.MinFreeDisk == 0 {
		c.options.Raft.MinFreeDisk = -1
	}
	if c.options.Synctest {
		synctest.Wait() // panics outside a bubble
		c.network = inMemory{&memnet.Shared}
	}
	t.Cleanup(c.close)
	for range n {
		c.place()
	}
	for _, m := range c.members {
		if n > 1 {
			m.join, m.want = c.Addrs(), n
		}
	}
	c.bootstrap()
	return c
}

// bootstrap starts all members and waits until they are ready.
//
// Member 0 creates the cluster and elects itself after one election timeout.
// To avoid waiting for the long timeout it starts with the short one, then
// transfers leadership and restarts with the long one.
func (c *Cluster) bootstrap() {
	c.t.Helper()
	for i := 1; i < len(c.members); i++ {
		c.Restart(i)
	}
	if len(c.members) > 0 {
		c.start(0, c.options.Raft.TimeoutScale)
	}
	c.WaitReady()
	for _, m := range c.members {
		c.waitVoter(m.id)
	}
	if c.timeoutScale() != c.options.Raft.TimeoutScale {
		// A leader reports a member that misses its first health check as
		// unreachable until the next one, so let that check pass first.
		c.transferFrom(0)
		c.waitReachable()
		c.Stop(0)
		c.Restart(0)
		c.WaitReady()
		c.waitReachable()
	}
}

// timeoutScale returns the TimeoutScale of a member that starts now. A lone
// member cannot lose leadership, so it needs no long timeout.
func (c *Cluster) timeoutScale() float64 {
	if c.options.Raft.TimeoutScale == 0 && !c.options.Synctest && len(c.members) > 1 {
		return realTimeScale
	}
	return c.options.Raft.TimeoutScale
}

// place makes room for another member.
func (c *Cluster) place() *member {
	c.t.Helper()
	l, err := newLink(c.network)
	if err != nil {
		c.t.Fatalf("clustertest: listen: %v", err)
	}
	id := fmt.Sprintf("m%d", len(c.members)+1)
	m := &member{id: id, dir: filepath.Join(c.dir, id), link: l, log: &lastLines{}}
	c.members = append(c.members, m)
	return m
}

// Len returns the number of members, those that are down included.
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

// Server returns the server of member i, nil while it is down.
func (c *Cluster) Server(i int) *server.Server { return c.members[i].srv }

// Client returns a client of the whole cluster, the same one each time. It is
// closed with the test, and what it could not send by then is logged.
func (c *Cluster) Client() *client.Client {
	c.t.Helper()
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

// Add starts another member, which joins the others, and returns its number
// when it has. A member that was started alone keeps the election timeout of
// production until it is restarted.
func (c *Cluster) Add() int {
	c.t.Helper()
	join := c.Addrs()
	m := c.place()
	m.join = join
	i := len(c.members) - 1
	c.Restart(i)
	c.waitReady(i)
	c.waitVoter(m.id)
	return i
}

// Stop shuts member i down as a supervisor would: leadership is handed over,
// requests are finished, files closed.
func (c *Cluster) Stop(i int) {
	c.t.Helper()
	srv := c.running(i)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		c.t.Errorf("clustertest: stop %s: %v", c.members[i].id, err)
	}
	c.members[i].srv = nil
}

// Kill ends member i as kill -9 would: connections are cut, nothing is
// flushed, finished or handed over.
func (c *Cluster) Kill(i int) {
	c.t.Helper()
	c.running(i).Kill()
	c.members[i].srv = nil
}

func (c *Cluster) running(i int) *server.Server {
	c.t.Helper()
	srv := c.members[i].srv
	if srv == nil {
		c.t.Fatalf("clustertest: %s is down already", c.members[i].id)
	}
	return srv
}

// Restart starts member i again on its files. It does not wait for it to
// become ready: without the others it may never be.
func (c *Cluster) Restart(i int) {
	c.t.Helper()
	c.start(i, c.timeoutScale())
}

func (c *Cluster) start(i int, timeoutScale float64) {
	c.t.Helper()
	m := c.members[i]
	if m.srv != nil {
		c.t.Fatalf("clustertest: %s is running", m.id)
	}
	raft := c.options.Raft
	raft.TimeoutScale = timeoutScale
	raft.Dir, raft.ID, raft.Join, raft.BootstrapExpect = m.dir, m.id, m.join, m.want
	ctx, cancel := context.WithTimeout(context.Background(), patience)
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

// Partition cuts member i off from the others and from clients, in both
// directions, until Heal. It goes on running, and nobody is told: what is sent
// to it or by it is swallowed without a reset or a refusal, so that only
// time-outs find out. A client that dials it is connected, since the kernel
// answers for it, and never hears a word. What was sent meanwhile arrives after
// Heal where the connection still stands, as TCP would repeat it: so a request
// may be carried out long after its sender has given it up.
func (c *Cluster) Partition(i int) { c.members[i].link.cut() }

// Heal ends every partition.
func (c *Cluster) Heal() {
	for _, m := range c.members {
		m.link.heal()
	}
}

// close ends everything, all members at once: one that waits for others on
// its way out would wait for the dead.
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
		time.Sleep(patience)
	}
	if c.t.Failed() {
		for _, m := range c.members {
			c.t.Logf("last lines of the log of %s (%s):\n%s", m.id, m.link.address(), m.log)
		}
	}
}
