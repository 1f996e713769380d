package server

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// laggingCluster has three members in fake time. One follower can be kept from receiving the log, while it still
// knows its leader and can call it. That is the state in which a missing read barrier gives an old result.
type laggingCluster struct {
	t                *testing.T
	leader, follower *Server
	client           *http.Client // sends an admin token

	lag       atomic.Pointer[replicationLag] // nil while the follower receives the log
	lastIndex uint64                         // of the writes of lagAndWrite; 0 before them
}

type replicationLag struct {
	address string
	ended   chan struct{}
}

// laggingConn is a connection to a member. Its writes wait while that member lags.
type laggingConn struct {
	net.Conn
	cluster *laggingCluster
}

func (c laggingConn) Write(p []byte) (int, error) {
	if lag := c.cluster.lag.Load(); lag != nil && lag.address == c.RemoteAddr().String() {
		<-lag.ended
	}
	return c.Conn.Write(p)
}

var laggingAdminSecret = "dmt_" + strings.Repeat("A", 43)

// adminTransport adds laggingAdminSecret to each request.
type adminTransport struct{ http.RoundTripper }

func (t adminTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+laggingAdminSecret)
	return t.RoundTripper.RoundTrip(r)
}

// withLaggingCluster runs a test on a cluster whose members all have one value of the metric lat, from old-node.
func withLaggingCluster(t *testing.T, test func(*testing.T, *laggingCluster)) {
	t.Parallel()
	testenv.InFakeTime(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of closed connections expire

		network := new(memnet.Network)
		transport := &http.Transport{DialContext: network.DialContext}
		t.Cleanup(transport.CloseIdleConnections)

		c := &laggingCluster{t: t, client: &http.Client{Transport: adminTransport{transport}}}
		c.startMembers(network)
		t.Cleanup(c.endLag)

		c.createToken("admin", laggingAdminSecret)
		nodetest.Add(t, c.leader.raftNode, `lat{route="old"}`, "old-node", 10)
		c.must(c.follower.raftNode.CatchUp(t.Context(), window.Linearizable))

		test(t, c)
	})
}

func (c *laggingCluster) startMembers(network *memnet.Network) {
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := network.Dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return laggingConn{conn, c}, nil
	}

	addresses := []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}
	var members []*Server
	for i, address := range addresses {
		l, err := network.Listen(address)
		c.must(err)

		s, err := Start(c.t.Context(), Options{Listener: l, Dial: dial, Raft: raftfsm.Options{
			Dir: testenv.MemoryDir(c.t), ID: fmt.Sprint("m", i), Join: addresses, BootstrapExpect: len(addresses),
			MinFreeDisk: -1, Tiers: window.ForeverTiers(),
			TimeoutScale: 10, // the follower keeps its leader for ten seconds
		}})
		c.must(err)
		c.t.Cleanup(s.Kill)
		members = append(members, s)
	}

	for _, s := range members {
		c.must(s.WaitReady(c.t.Context()))
	}
	time.Sleep(time.Minute) // all become voters, and enable the newest cluster format

	for _, s := range members {
		if s.raftNode.IsLeader() {
			c.leader = s
		} else {
			c.follower = s
		}
	}
}

func (c *laggingCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *laggingCluster) createToken(name, secret string) {
	c.t.Helper()
	hash := tokens.Hash(secret)
	req := &dmtv1.SetTokenRequest{Token: &dmtv1.Token{Name: name, Role: "admin"}, SecretSha256: hash[:]}

	_, err := c.leader.SetToken(c.t.Context(), req)
	c.must(err)
}

// freshProducer sends a batch in lagAndWrite.
var freshProducer = storage.ProducerID(bytes.Repeat([]byte{'f'}, 16))

// lagAndWrite stops replication to the follower, and then has a write of each kind acknowledged.
func (c *laggingCluster) lagAndWrite() {
	c.t.Helper()
	ctx, node := c.t.Context(), c.leader.raftNode
	c.lag.Store(&replicationLag{c.follower.Addr(), make(chan struct{})})

	nodetest.Add(c.t, node, `lat{fresh_label="x",route="fresh-route"}`, "fresh-node", 20)
	nodetest.Add(c.t, node, "fresh_metric", "fresh-node", 30)
	c.createToken("fresh-token", "another secret")

	_, err := node.Ingest(ctx, []storage.Batch{{Producer: freshProducer, Seq: 1, SeenMs: node.ClockMs()}})
	c.must(err)

	quarantine := &dmtv1.QuarantineRequest{Metric: `lat{route="old"}`, Nodes: []string{"absent-*"}, Reason: "fresh-reason"}
	_, err = c.leader.Quarantine(ctx, quarantine)
	c.must(err)

	_, err = c.leader.SetRetention(ctx, &dmtv1.SetRetentionRequest{Retention: "standard"})
	c.must(err)

	_, err = c.leader.WriteLoads(ctx, &dmtv1.WriteLoadsRequest{Name: "lat", Records: []*dmtv1.LoadRecord{{Id: 1, Value: []byte("fff")}}})
	c.must(err)

	c.lastIndex, _ = node.Store().Applied()
}

// endLag lets the follower receive the log again.
func (c *laggingCluster) endLag() {
	if lag := c.lag.Swap(nil); lag != nil {
		close(lag.ended)
	}
}

// shortLag is less than any read waits for its barrier.
const shortLag = time.Second

// endLagSoon ends the lag after shortLag.
func (c *laggingCluster) endLagSoon() { time.AfterFunc(shortLag, c.endLag) }

func (c *laggingCluster) isLagging() bool { return c.lag.Load() != nil }

// beginAtLeader starts a read as a gateway does.
func (c *laggingCluster) beginAtLeader() *dmtv1.BeginResponse {
	c.t.Helper()
	client := dmtv1connect.NewFederationClient(c.client, "http://"+c.leader.Addr())

	res, err := client.Begin(c.t.Context(), new(dmtv1.BeginRequest))
	c.must(err)
	return res
}
