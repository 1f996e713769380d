package server_test

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// A thousand connections send nothing or stall in their header, while the limit is fifty. Writers
// still succeed, on existing connections and on new ones.
func TestConnections_BurstDoesNotStopWriters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const most = 50
		srv, err := startServer(t, server.Options{Listen: "127.0.0.1:0", MaxConnections: most, MaxConnectionsPerAddress: -1, Raft: raftfsm.Options{
			Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers(),
		}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := srv.Shutdown(context.Background()); err != nil {
				t.Error(err)
			}
		})
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		old := dial(t, srv.Addr()).tracker()
		send := func(producer byte, seq int) {
			t.Helper()
			tracker := old
			if producer == 2 {
				tracker = dial(t, srv.Addr()).tracker()
			}
			began := time.Now()
			req := ingestRequest(batchOf(producer, uint64(seq), entry(t, "m", fmt.Sprint("n", producer), int64(seq))))
			var err error
			for range 3 { // an idle connection may be evicted, and retrying a batch is safe
				if _, err = tracker.Ingest(t.Context(), req); err == nil {
					break
				}
			}
			if err != nil || time.Since(began) > 5*time.Second {
				t.Fatalf("batch %d of producer %d after %v: %v", seq, producer, time.Since(began), err)
			}
		}
		for i := range 1000 {
			c, err := networkOf(t).DialContext(t.Context(), "tcp", srv.Addr())
			if err != nil {
				t.Fatalf("connection %d: %v", i, err)
			}
			t.Cleanup(func() { _ = c.Close() })
			if i%2 == 0 {
				if _, err := c.Write([]byte("POST /dmt.v1.Tracker/Ingest HTTP/1.1\r\nHo")); err != nil {
					t.Logf("connection %d: %v", i, err) // the connection may be closed already
				}
			}
			if i%50 == 0 {
				send(1, i/50+1)
				send(2, i/50+1)
			}
		}
		if n := storedValueCount(t, srv); n != 40 {
			t.Errorf("%d values are ingested, want 40", n)
		}
		if got := metricValue(t, srv, "dmt_connections", "of", "clients"); got > most+64 {
			t.Errorf("%v connections are open, want at most %d plus the overflow connections", got, most)
		}
		if got := metricValue(t, srv, "dmt_connections_cut_total"); got < 900 {
			t.Errorf("%v connections were evicted, want most of a thousand", got)
		}
	})
}

// Connections of members are exempt from the limits, so that a burst of clients cannot evict them.
func TestConnections_MembersAreExempt(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		leader, follower := cluster.Leader(), (cluster.Leader()+1)%3
		c := dial(t, cluster.Addr(follower)).tracker()
		if _, err := c.Ingest(t.Context(), ingestRequest(batchOf(1, 1, entry(t, "m", "a", 1)))); err != nil {
			t.Fatal(err)
		}
		// The leader has member connections for Raft, heartbeats and forwarded requests.
		if got := metricValue(t, cluster.Server(leader), "dmt_connections", "of", "members"); got < 2 {
			t.Errorf("%v connections of members on the leader, want some", got)
		}
		if got := metricValue(t, cluster.Server(follower), "dmt_connections", "of", "clients"); got < 1 {
			t.Errorf("%v connections of clients on the follower, want at least this test's", got)
		}
	})
}

// Nodes that flush every five minutes keep their connections, and yield them to new nodes at the limit.
func TestConnections_IdleNodesStayUntilOthersNeedRoom(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const most = 5
		srv := startReady(t, server.Options{MaxConnections: most, MaxConnectionsPerAddress: -1})
		addNodes := func() {
			for range most {
				transport := &http.Transport{DialContext: networkOf(t).DialContext}
				t.Cleanup(transport.CloseIdleConnections)
				c, err := client.New([]string{srv.Addr()}, client.Options{HTTPClient: &http.Client{Transport: transport}})
				if err != nil {
					t.Fatal(err)
				}

				c.Recorder("n", client.RecorderOptions{}).AddInt("m", 1)
				if err := c.Close(t.Context()); err != nil || c.Stats().Retries > 0 {
					t.Fatalf("Close = %v after %d retries, want success at once", err, c.Stats().Retries)
				}
			}
		}
		addNodes()
		time.Sleep(6 * time.Minute)
		addNodes()

		if got := metricValue(t, srv, "dmt_connections_cut_total"); got < most {
			t.Errorf("%v connections were evicted, want the %d that were idle", got, most)
		}
		if n := storedValueCount(t, srv); n != 2*most {
			t.Errorf("%d values are ingested, want %d", n, 2*most)
		}
	})
}
