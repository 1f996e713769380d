package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// helloDroppingConn fails Hello requests while isActive is set. Its member then learns of no restore.
type helloDroppingConn struct {
	net.Conn
	isActive *atomic.Bool
}

func (c helloDroppingConn) Write(p []byte) (int, error) {
	if c.isActive.Load() && bytes.Contains(p, []byte(dmtv1connect.PeerHelloProcedure)) {
		return 0, errors.New("dropped")
	}
	return c.Conn.Write(p)
}

// splitCluster has three members, of which the first leads, and a backup with one value.
type splitCluster struct {
	t         *testing.T
	addrs     []string
	options   [3]server.Options
	servers   [3]*server.Server
	isUnaware [3]atomic.Bool
	backup    string
}

func startSplitCluster(t *testing.T, secret *certs.Identity) *splitCluster {
	c := &splitCluster{t: t, backup: filepath.Join(t.TempDir(), "backup.db")}
	for i := range c.options {
		l, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c.options[i].Listener = l
		c.addrs = append(c.addrs, l.Addr().String())
	}
	for i := range c.options {
		o := &c.options[i]
		o.MemberSecret = secret
		o.Raft = raftfsm.Options{Dir: t.TempDir(), ID: fmt.Sprint("m", i), Join: c.addrs, BootstrapExpect: 3, MinFreeDisk: -1}
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := memnet.Shared.Dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			return helloDroppingConn{conn, &c.isUnaware[i]}, nil
		}
		c.start(i)
	}
	time.Sleep(10 * time.Second)

	c.wantAccepted(0)
	file, _, _, err := c.servers[0].Node().Backup(t.Context(), window.Linearizable)
	if err != nil {
		t.Fatal(err)
	}
	var data bytes.Buffer
	_, err = data.ReadFrom(file)
	if err := errors.Join(err, file.Close(), os.WriteFile(c.backup, data.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *splitCluster) start(i int) {
	srv, err := startServer(c.t, c.options[i])
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(srv.Kill)
	c.servers[i] = srv
	c.options[i].Listener, c.options[i].Listen = nil, c.addrs[i]
}

// restoreLast restores the last member while the others keep running.
func (c *splitCluster) restoreLast() {
	c.servers[2].Kill()
	if _, err := raftfsm.Restore(c.t.Context(), c.backup, c.options[2].Raft.Dir, raftfsm.RestoreOptions{Force: true}); err != nil {
		c.t.Fatal(err)
	}
	c.start(2)
	time.Sleep(5 * time.Second)
}

const oneValue = `{"metric":"m","node":"n","values":[1]}`

func (c *splitCluster) wantAccepted(i int) {
	c.t.Helper()
	member := dial(c.t, c.addrs[i])
	if status, body := member.post("AddValues", oneValue); status != http.StatusOK {
		c.t.Errorf("member %d: AddValues = %d %s, want 200", i, status, body)
	}
	if status, body := member.get("/readyz"); status != http.StatusOK {
		c.t.Errorf("member %d: /readyz = %d %s, want 200", i, status, body)
	}
}

// wantRejected checks that every protocol gets a retryable error at once, which names no leader.
func (c *splitCluster) wantRejected(i int) {
	t := c.t
	t.Helper()
	member := dial(t, c.addrs[i])
	checkRPC := func(name string, err error) {
		t.Helper()
		if d, _ := api.FromError(err); connect.CodeOf(err) != connect.CodeUnavailable || d.GetReason() != api.ReasonSplitCluster || d.GetLeader() != "" {
			t.Errorf("member %d: %s = %v with %v, want unavailable, split_cluster and no leader", i, name, err, d)
		}
	}
	checkHTTP := func(name string, status int, body string) {
		t.Helper()
		if status != http.StatusServiceUnavailable || !strings.Contains(body, "accepts no values") {
			t.Errorf("member %d: %s = %d %q, want 503", i, name, status, body)
		}
	}

	_, err := member.tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, entry(t, "m", "n", 1))))
	checkRPC("Ingest", err)
	for _, key := range []string{"", "key"} {
		_, err = member.tracker().AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "n", Values: []int64{1}, RequestId: key})
		checkRPC("AddValues with the key "+key, err)
	}

	now := time.Now()
	export, err := proto.Marshal(exportOf("n", "m", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, now.Add(-time.Second), now, 1))
	if err != nil {
		t.Fatal(err)
	}
	status, body := postExport(t, c.addrs[i], "application/x-protobuf", "", export)
	checkHTTP("OTLP", status, body)

	// The leader would keep part of a scrape in memory, and acknowledge it without a commit.
	series := writetest.Classic("classic", now, startDualProcess(t).snapshot(), "instance", "a")
	status, body = remoteWrite(t, c.addrs[i], writetest.Compressed(series[0]))
	checkHTTP("remote write", status, body)
}

func TestSplit_OldMembersRejectValuesUntilTheRestoreIsUndone(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startSplitCluster(t, nil)
		c.restoreLast()
		for i := range 2 {
			c.wantRejected(i)
			member := dial(t, c.addrs[i])
			for _, path := range []string{"/readyz", "/readyz?noleader"} {
				if status, body := member.get(path); status != http.StatusServiceUnavailable {
					t.Errorf("member %d: %s = %d %s, want 503", i, path, status, body)
				}
			}
			wantPage(t, member, "/cluster", http.StatusOK, "Writes fail.", "The cause is the alarm split_cluster")
			if _, body := member.get("/metrics"); !strings.Contains(body, `dmt_alarm{alarm="split_cluster"} 1`) {
				t.Errorf("member %d: /metrics lacks the alarm split_cluster", i)
			}
			for method, request := range map[string]string{"Query": `{"metric":"m"}`, "Settled": "{}", "HandInStreams": "{}"} {
				if status, body := member.post(method, request); status != http.StatusOK {
					t.Errorf("member %d: %s = %d %s, want 200", i, method, status, body)
				}
			}
		}

		// Clients choose their first address at random.
		const clientCount = 8
		for range clientCount {
			sender, err := client.New(c.addrs, client.Options{HTTPClient: httpClient(t)})
			if err != nil {
				t.Fatal(err)
			}
			sender.Recorder("n", client.RecorderOptions{}).AddInt("m", 1)
			if err := sender.Close(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		if got := storedValueCount(t, c.servers[2]); got != 1+clientCount {
			t.Errorf("the restored member has %d values, want %d", got, 1+clientCount)
		}

		if status, body := dial(t, c.addrs[1]).post("Remove", `{"id":"m2"}`); status != http.StatusOK {
			t.Fatalf("Remove = %d %s, want 200", status, body)
		}
		time.Sleep(100 * time.Millisecond)
		c.wantAccepted(0)
		c.wantAccepted(1)
		c.wantRejected(2)
		if got := storedValueCount(t, c.servers[0]); got != 3 {
			t.Errorf("the old leader has %d values, want 3", got)
		}
	})
}

func TestSplit_FollowerRejectsValuesIfItOrItsLeaderKnows(t *testing.T) {
	t.Parallel()
	for unaware := range 2 {
		inBubble(t, func(t *testing.T) {
			c := startSplitCluster(t, nil)
			c.isUnaware[unaware].Store(true)
			c.restoreLast()
			c.wantRejected(1)

			key := bytes.Repeat([]byte{1}, 16)
			salvaged := &dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{{Stream: key, Memory: []byte{0x11, 1, 1}}}}
			_, err := dial(t, c.addrs[1]).tracker().HandInStreams(t.Context(), salvaged)
			if got := rejectionOf(err); got.reason != api.ReasonSplitCluster {
				t.Errorf("member %d is unaware: HandInStreams = %v, want split_cluster", unaware, got)
			}
		})
	}
}

func TestSplit_NeedsTheCredentialsOfAMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		secret := openSecret(t, filepath.Join(t.TempDir(), "secret"), tokens.New())
		c := startSplitCluster(t, secret)
		for _, other := range []*certs.Identity{nil, openSecret(t, filepath.Join(t.TempDir(), "other"), tokens.New())} {
			c.options[2].MemberSecret = other
			c.restoreLast()
			c.wantAccepted(0)
		}

		c.options[2].MemberSecret = secret
		c.restoreLast()
		c.wantRejected(0)
	})
}
