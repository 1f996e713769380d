package slo_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// inBubble runs a test of real members with fake time, which begins on 4 March 2026.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Helper()
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of closed connections expire
		time.Sleep(time.Until(time.Date(2026, 3, 4, 12, 34, 56, 0, time.UTC)))
		test(t)
	})
}

// startCluster starts one member on the in-memory network.
func startCluster(t *testing.T, o raftfsm.Options) *clustertest.Cluster {
	t.Helper()
	return clustertest.Start(t, 1, clustertest.Options{Raft: o, Synctest: true})
}

// startGateway returns the address of a new gateway. Its clusters are called c0, c1 and so on.
func startGateway(t *testing.T, clusters ...*clustertest.Cluster) string {
	t.Helper()
	listener, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	o := server.GatewayOptions{WriteTo: "c0"}
	o.Listener = listener
	o.Dial = memnet.Shared.Dial
	for i, c := range clusters {
		o.Clusters = append(o.Clusters, server.GatewayCluster{Name: fmt.Sprint("c", i), Addresses: c.Addrs()})
	}

	g, err := server.StartGateway(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return g.Addr()
}

func newHTTPClient() *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: memnet.Shared.DialContext}}
}

func connectTo(t *testing.T, address string) *client.Client {
	t.Helper()
	c, err := client.New([]string{address}, client.Options{HTTPClient: newHTTPClient()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close(t.Context()) }) // it has no values to send
	return c
}

// addAt ingests values of a metric and node at the Unix time at.
func addAt(t *testing.T, c *clustertest.Cluster, metric, node string, at int64, values ...int64) {
	t.Helper()
	req := &dmtv1.AddValuesRequest{Metric: metric, Node: node, Values: values, At: strconv.FormatInt(at, 10)}
	if _, err := c.Server(0).AddValues(t.Context(), req); err != nil {
		t.Fatalf("%s: %v", metric, err)
	}
}

// sketchOf returns the encoded sketch of one value.
func sketchOf(t *testing.T, precision int, value int64) []byte {
	t.Helper()
	s := sketch.New(precision)
	s.AddInt(value)

	b, err := s.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }
