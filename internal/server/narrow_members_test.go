package server_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// memberLinks gives each connection between servers a quarter of the lowest supported rate.
type memberLinks struct {
	dropsLargeWrites atomic.Bool
	hasSlowResponses bool
}

func (l *memberLinks) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	if l.hasSlowResponses {
		conn = slowResponses{conn}
	}
	return memberLinkConn{conn, l}, err
}

type memberLinkConn struct {
	net.Conn
	links *memberLinks
}

func (c memberLinkConn) Write(p []byte) (int, error) {
	if len(p) > 4000 && c.links.dropsLargeWrites.Load() {
		return len(p), nil
	}
	for packet := range slices.Chunk(p, 1400) {
		time.Sleep((progress.MinMemberRate / 4).TimeFor(int64(len(packet))))
		if _, err := c.Conn.Write(packet); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

func (l *memberLinks) startCluster(t *testing.T) (leader, follower *server.Server) {
	var listeners []net.Listener
	var addresses []string
	for range 3 {
		listener, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, listener)
		addresses = append(addresses, listener.Addr().String())
	}

	var members []*server.Server
	t.Cleanup(func() { time.Sleep(time.Second) }) // for the packets in flight
	for _, listener := range listeners {
		raft := raftfsm.Options{Dir: t.TempDir(), Join: addresses, BootstrapExpect: 3, MinFreeDisk: -1, TimeoutScale: 1}
		raft.Tiers = window.ForeverTiers()
		s, err := server.Start(t.Context(), server.Options{Listener: listener, Dial: l.dial, Raft: raft})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Shutdown(context.Background()) })
		members = append(members, s)
	}

	time.Sleep(15 * time.Second)
	i := slices.IndexFunc(members, func(s *server.Server) bool { return s.Node().IsLeader() })
	if i < 0 {
		t.Fatal("no leader")
	}
	return members[i], members[(i+1)%3]
}

// singleAttempt waits for as long as the server reports progress.
type singleAttempt struct{ attempt.HTTPClient }

func (c singleAttempt) Do(r *http.Request) (*http.Response, error) {
	return attempt.Do(c.HTTPClient, r, attempt.Options{Kind: attempt.Upload, Limit: 5 * time.Second})
}

// ingestOnce makes one attempt to write a batch of about sizeBytes.
func ingestOnce(t *testing.T, address string, producer byte, sizeBytes int) error {
	batch := batchOf(producer, 1)
	for range sizeBytes/200 + 1 {
		batch.Entries = append(batch.Entries, entry(t, "m", strings.Repeat(rand.Text(), 7), 1))
	}
	client := singleAttempt{&http.Client{Transport: dial(t, address).httpClient.Transport}}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	_, err := dmtv1connect.NewTrackerClient(client, "http://"+address).Ingest(ctx, ingestRequest(batch))
	return err
}

func TestNarrowMembers_ProposeALargeWriteOnce(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		var links memberLinks
		leader, follower := links.startCluster(t)
		gateway := startGateway(t, withCluster("c0", follower.Addr()))

		for i, address := range []string{leader.Addr(), follower.Addr(), gateway.Addr()} {
			var small sync.WaitGroup
			small.Go(func() {
				time.Sleep(time.Second)
				if err := ingestOnce(t, follower.Addr(), byte(10+i), 1); err != nil {
					t.Errorf("small write beside write %d: %v", i, err)
				}
			})
			if err := ingestOnce(t, address, byte(1+i), 300_000); err != nil {
				t.Errorf("write %d: %v", i, err)
			}
			small.Wait()
		}
		if got := leader.Node().Stats().Batches; got != 6 || storedValueCount(t, leader) < 4500 {
			t.Errorf("the leader has committed %d batches, want 6 with all values", got)
		}
	})
}

func TestNarrowMembers_StuckLeaderReleasesWrites(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		var links memberLinks
		leader, follower := links.startCluster(t)
		links.dropsLargeWrites.Store(true)

		for i, tc := range []struct {
			address   string
			sizeBytes int
		}{{leader.Addr(), 50_000}, {leader.Addr(), 1}, {follower.Addr(), 1}} {
			began := time.Now()
			if err := ingestOnce(t, tc.address, byte(1+i), tc.sizeBytes); err == nil || time.Since(began) >= 5*time.Second {
				t.Errorf("write %d = %v after %v, want an error within the stall limit", i, err, time.Since(began))
			}
		}
	})
}

// slowResponses limits the responses that a member reads from another to a quarter of the lowest supported rate.
type slowResponses struct{ net.Conn }

func (c slowResponses) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 1400)])
	time.Sleep((progress.MinMemberRate / 4).TimeFor(int64(n)))
	return n, err
}

// One member has thousands of generated names in its table. The others must warn of its losses, and list all its rows.
func TestNarrowMembers_ShareALargeTableOfSenders(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		links := memberLinks{hasSlowResponses: true}
		leader, follower := links.startCluster(t)

		const names = api.MaxLossReports
		req := ingestRequest(batchOf(1, 1, entry(t, "lat", "a", 1)))
		for range names {
			req.Losses = append(req.Losses, &dmtv1.LossReport{Metric: "m_" + rand.Text(), Node: "a", Reason: "memory", Points: 1, Values: 1})
		}
		req.Losses[names/2].Metric = "lat"
		if _, err := dial(t, leader.Addr()).tracker().Ingest(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		time.Sleep(15 * time.Second)

		if _, answer := dial(t, follower.Addr()).post("Query", `{"metric": "lat"}`); !strings.Contains(answer, "dropped (memory)") {
			t.Errorf("query of lat = %s, want a warning", answer)
		}
		res, err := follower.Senders(t.Context(), &dmtv1.SendersRequest{})
		if err != nil || len(res.GetOutcomes()) != names {
			t.Errorf("Senders = %d rows of %v, %v, want %d", len(res.GetOutcomes()), res.GetMembers(), err, names)
		}
	})
}

func TestGateway_WriteLeavesAFrozenMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		frozen := serveInBubble(t, func(http.ResponseWriter, *http.Request) { <-t.Context().Done() })
		gateway := startGateway(t, withCluster("c0", frozen))

		began := time.Now()
		wantReason(t, ingestOnce(t, gateway.Addr(), 1, 1), api.ReasonClusterUnavailable, "no progress")
		if took := time.Since(began); took != 5*time.Second {
			t.Errorf("the write took %v, want its stall limit", took)
		}
	})
}

func TestGateway_SlowExportGetsNoReports(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		slow := serveInBubble(t, attempt.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			io.Copy(io.Discard, r.Body)
			time.Sleep(20 * time.Second)
		})).ServeHTTP)
		address := startGateway(t, withCluster("c0", slow)).Addr()

		ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{
			Got1xxResponse: func(status int, _ textproto.MIMEHeader) error { return fmt.Errorf("interim response %d", status) },
		})
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+"/v1/metrics", strings.NewReader("{}"))
		req.Header.Set("Content-Type", "application/json")
		res, err := dial(t, address).httpClient.Transport.RoundTrip(req)
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatalf("export = %v, %v, want 200", res, err)
		}
		res.Body.Close()
	})
}
