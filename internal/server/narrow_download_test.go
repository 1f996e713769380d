package server_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// slowReadConn receives a little less than the narrowest link carries.
type slowReadConn struct{ net.Conn }

func (c slowReadConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 4000)])
	time.Sleep(progress.MinClientRate.TimeFor(int64(n)) * 5 / 4)
	return n, err
}

func dialSlowReader(ctx context.Context, address string) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return slowReadConn{conn}, conn.(*memnet.Conn).SetReadBuffer(16 << 10)
}

// slowReaderOf returns a client on a narrow link, without compression.
func slowReaderOf(t *testing.T, address string) dmtv1connect.TrackerClient {
	transport := &http.Transport{
		DialContext:        func(ctx context.Context, _, address string) (net.Conn, error) { return dialSlowReader(ctx, address) },
		DisableCompression: true,
	}
	t.Cleanup(transport.CloseIdleConnections)
	return dmtv1connect.NewTrackerClient(&http.Client{Transport: transport}, "http://"+address, connect.WithAcceptCompression("gzip", nil, nil))
}

const bulkyNodes = 3000

// startBulkyMember starts a member whose lists and exports of a metric take minutes on a narrow link.
func startBulkyMember(t *testing.T, metric string) *server.Server {
	var values []int64
	for i := range int64(200) {
		values = append(values, i*i*i)
	}
	first := entry(t, metric, "", values...)
	first.Start = time.Now().Truncate(time.Minute).Unix()

	var entries []*dmtv1.Entry
	for i := range bulkyNodes {
		e := proto.CloneOf(first)
		e.Node = fmt.Sprint(strings.Repeat("n", 200), i)
		entries = append(entries, e)
	}
	srv := startReady(t, server.Options{})
	if _, err := dial(t, srv.Addr()).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, entries...))); err != nil {
		t.Fatal(err)
	}
	return srv
}

// wantWholeStream reads a stream to its end, and returns the longest time between two messages.
func wantWholeStream[Q, M any](
	t *testing.T, call func(context.Context, *Q) (*connect.ServerStreamForClient[M], error), req *Q,
) (longestPause time.Duration) {
	t.Helper()
	began := time.Now()
	stream, err := call(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()

	for last := time.Now(); stream.Receive(); last = time.Now() {
		longestPause = max(longestPause, time.Since(last))
	}
	if err := stream.Err(); err != nil || time.Since(began) < time.Minute {
		t.Errorf("%T: %v after %v, want success after minutes", req, err, time.Since(began))
	}
	return longestPause
}

func TestNarrowDownload_FinishesFromAMember(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := slowReaderOf(t, startBulkyMember(t, "m").Addr())
		byNode := &dmtv1.QueryRequest{Metric: "m", By: "node"}
		wantWholeStream(t, c.Sketches, &dmtv1.SketchesRequest{Metric: "m"})
		wantWholeStream(t, c.Backup, &dmtv1.BackupRequest{})
		wantWholeStream(t, c.NodesStream, &dmtv1.NodesRequest{Metric: "m"})
		wantWholeStream(t, c.QueryStream, byNode)
		if res, err := c.Query(t.Context(), byNode); len(res.GetResults()) != bulkyNodes {
			t.Errorf("Query = %d results, %v, want %d", len(res.GetResults()), err, bulkyNodes)
		}

		watch, err := c.Watch(t.Context(), &dmtv1.WatchRequest{Query: byNode})
		if err != nil {
			t.Fatal(err)
		}
		defer watch.Close()
		if !watch.Receive() || len(watch.Msg().GetAnswer().GetResults()) != bulkyNodes {
			t.Errorf("Watch = %v, want %d results", watch.Err(), bulkyNodes)
		}
	})
}

// The gateway leaves the second cluster's stream unread until it has relayed the first.
func TestNarrowDownload_FinishesThroughAGateway(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		g := startGateway(t, func(o *server.GatewayOptions) {
			withCluster("c0", startBulkyMember(t, `m{site="a"}`).Addr())(o)
			withCluster("c1", startBulkyMember(t, `m{site="b"}`).Addr())(o)
			o.Dial = dialSlowReader
		})

		c := dmtv1connect.NewTrackerClient(httpClient(t), "http://"+g.Addr())
		export := &dmtv1.SketchesRequest{Metric: "m{*}"}
		pause := max(wantWholeStream(t, c.Sketches, export), wantWholeStream(t, c.QueryStream, &dmtv1.QueryRequest{Metric: "m{*}", By: "node"}))
		if pause > 10*time.Second {
			t.Errorf("the gateway was silent for %v, want keep-alives", pause)
		}
	})
}

func TestNarrowDownload_GatewayTimesTheBytesOfAReport(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		member := proxyTo(t, startReady(t, server.Options{}).Addr())
		for _, pause := range []time.Duration{time.Second, 10 * time.Second} {
			address := serveInBubble(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != dmtv1connect.TrackerSendersProcedure {
					member(w, r)
					return
				}
				w.Header().Set("Content-Type", "application/proto")
				w.Header().Set(release.Header, release.Current)
				for i := 0; i < 10 && r.Context().Err() == nil; i++ {
					w.Write([]byte{0xf8, 0x7f, 0}) // an unknown field
					w.(http.Flusher).Flush()
					time.Sleep(pause)
				}
			})

			g := startGateway(t, withCluster("c0", address))
			_, err := dial(t, g.Addr()).tracker().Senders(t.Context(), new(dmtv1.SendersRequest))
			if pause > server.DefaultClusterTimeout {
				wantReason(t, err, "cluster_unavailable", "did not respond within 4s")
			} else if err != nil {
				t.Errorf("Senders with pauses of %v = %v", pause, err)
			}
		}
	})
}

func TestNarrowDownload_DoesNotFailAShutdown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		srv := startBulkyMember(t, "m")
		stream, err := slowReaderOf(t, srv.Addr()).Sketches(t.Context(), &dmtv1.SketchesRequest{Metric: "m"})
		if err != nil || !stream.Receive() {
			t.Fatalf("Sketches = %v, want a message", err)
		}
		defer stream.Close()
		if err := srv.Shutdown(t.Context()); err != nil {
			t.Errorf("Shutdown = %v", err)
		}
	})
}
