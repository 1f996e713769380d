package server_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

func gzipOf(b []byte) []byte {
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	_, _ = z.Write(b) // writing to a bytes.Buffer cannot fail
	_ = z.Close()
	return out.Bytes()
}

// byteCounter counts the bytes that are sent on the connections that it dials.
type byteCounter struct{ atomic.Int64 }

func (c *byteCounter) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return countedConn{conn, c}, nil
}

type countedConn struct {
	net.Conn
	counter *byteCounter
}

func (c countedConn) Write(b []byte) (int, error) {
	c.counter.Add(int64(len(b)))
	return c.Conn.Write(b)
}

// compressedWrite is a request with the number of values that it stores.
type compressedWrite struct {
	path, contentType, encoding string
	body                        []byte
	values                      uint64
}

func compressedWrites(t *testing.T) map[string]compressedWrite {
	must := func(b []byte, err error) []byte {
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	const n = 1000
	random := rand.New(rand.NewPCG(1, 2))
	node := func() string { return fmt.Sprintf("%x%x", random.Uint64(), random.Uint64()) }

	export := func() *metrics.MetricsData {
		all := new(metrics.MetricsData)
		for range n {
			const delta = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
			proto.Merge(all, exportOf(node(), "lat", delta, time.Now().Add(-time.Second), time.Now(), 1))
		}
		return all
	}
	grpc := gzipOf(must(proto.Marshal(export())))
	grpc = append(binary.BigEndian.AppendUint32([]byte{1}, uint32(len(grpc))), grpc...)

	var series [][]byte
	batch := batchOf(1, 1)
	for range n {
		series = append(series, writetest.Sample(writetest.Labels("__name__", "a_gauge_of_the_shop", "instance", node()), time.Now(), 1))
		batch.Entries = append(batch.Entries, entry(t, "a_latency_of_the_shop", node(), 1))
	}

	values := func(id string) *dmtv1.AddValuesRequest {
		req := &dmtv1.AddValuesRequest{Metric: "lat", Node: "n", RequestId: id}
		for range 20 * n {
			req.Floats = append(req.Floats, float64(random.IntN(10_000))/100)
		}
		return req
	}

	const protobuf, v2 = "application/x-protobuf", "application/x-protobuf;proto=io.prometheus.write.v2.Request"
	const exportPath, addPath = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export", dmtv1connect.TrackerAddValuesProcedure
	batches := gzipOf(must(proto.Marshal(ingestRequest(batch))))
	return map[string]compressedWrite{
		"remote write 1":  {"/api/v1/write", protobuf, "snappy", writetest.Compressed(series...), 0},
		"remote write 2":  {"/api/v1/write", v2, "snappy", snappy.Encode(nil, writetest.RequestV2(series...)), 0},
		"OTLP":            {"/v1/metrics", protobuf, "gzip", gzipOf(must(proto.Marshal(export()))), n},
		"OTLP as JSON":    {"/v1/metrics", "application/json", "gzip", gzipOf(must(protojson.Marshal(export()))), n},
		"OTLP over gRPC":  {exportPath, "application/grpc", "gzip", grpc, n},
		"batches":         {dmtv1connect.TrackerIngestProcedure, "application/proto", "gzip", batches, n},
		"values":          {addPath, "application/proto", "gzip", gzipOf(must(proto.Marshal(values("a")))), 20 * n},
		"compressed JSON": {addPath, "application/json", "gzip", gzipOf(must(api.MarshalJSON(values("b")))), 20 * n},
		"plain JSON":      {addPath, "application/json", "", must(api.MarshalJSON(values("c"))), 20 * n},
	}
}

func (w compressedWrite) post(t *testing.T, address string) (status int, response string) {
	transport := &http.Transport{DialContext: memnet.Shared.DialContext, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()

	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+w.path, bytes.NewReader(w.body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", w.contentType)
	if w.contentType == "application/grpc" {
		req.Header.Set("Grpc-Encoding", w.encoding)
	} else if w.encoding != "" {
		req.Header.Set("Content-Encoding", w.encoding)
	}

	res, err := transport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(body)
}

func TestForward_SendsNoMoreThanItReceived(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		var byFollower, byGateway byteCounter
		follower, err := startServer(t, server.Options{
			Listen: "127.0.0.1:0", Dial: byFollower.dial,
			Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: c.Addrs()},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer follower.Shutdown(context.Background())
		for deadline := time.Now().Add(hangTimeout); !follower.Node().FormatEnabled(storage.ClusterFormat8); time.Sleep(time.Second) {
			if time.Now().After(deadline) {
				t.Fatal("the follower has not joined")
			}
		}
		g := startGateway(t, func(o *server.GatewayOptions) {
			o.Dial = byGateway.dial
			o.Clusters[0].Addresses = []string{follower.Addr()}
		}, c)

		for name, w := range compressedWrites(t) {
			byFollower.Store(0)
			byGateway.Store(0)
			before := storedValueCount(t, c.Server(0))
			if status, response := w.post(t, g.Addr()); status >= 300 {
				t.Fatalf("%s: status %d %q, want success", name, status, response)
			}

			if got := storedValueCount(t, c.Server(0)) - before; got != w.values {
				t.Errorf("%s: %d values are stored, want %d", name, got, w.values)
			}
			for hop, sent := range map[string]int64{"gateway": byGateway.Load(), "follower": byFollower.Load()} {
				if sent == 0 || sent > int64(len(w.body))*11/10 {
					t.Errorf("%s: the %s sent %d bytes for %d, want at most 1.1 times as many", name, hop, sent, len(w.body))
				}
			}
		}
	})
}

func TestForward_LeaderLimitsDecompression(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		peer := dmtv1connect.NewPeerClient(httpClient(t), "http://"+c.Addr(0))
		huge := make([]byte, api.MaxRequestBytes+1)
		for _, tc := range []struct {
			encoding string
			body     []byte
			want     string
		}{
			{"gzip", gzipOf(huge), "resource_exhausted too_large"},
			{"gzip", append(gzipOf(huge), gzipOf(nil)...), "resource_exhausted too_large"},
			{"snappy", snappy.Encode(nil, huge), "resource_exhausted too_large"},
			{"gzip", []byte("not compressed"), "invalid_argument  body"},
			{"snappy", []byte("not compressed"), "invalid_argument  body"},
			{"zstd", nil, "unimplemented member_too_old"},
		} {
			_, err := peer.Export(t.Context(), &dmtv1.PeerExportRequest{Encoding: tc.encoding, Body: tc.body})
			if got := rejectionOf(err).String(); !strings.HasPrefix(got, tc.want) {
				t.Errorf("Export of %d bytes of %s = %s (%v), want %s", len(tc.body), tc.encoding, got, err, tc.want)
			}
		}
	})
}

// At the limit on producers, a follower gives a call a request ID. The received bytes lack that ID, so
// with them the leader could not recognise the follower's retries.
func TestForward_SendsAGeneratedRequestID(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		leader := startWithLimits(t, server.Limits{Producers: 1})
		if _, err := dial(t, leader.Addr()).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, entry(t, "m", "n", 1)))); err != nil {
			t.Fatal(err)
		}

		var loser responseLoser
		follower, err := startServer(t, server.Options{
			Listen: "127.0.0.1:0", Dial: loser.dial,
			Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1, Join: []string{leader.Addr()}},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer follower.Shutdown(context.Background())
		for deadline := time.Now().Add(hangTimeout); !follower.Node().FormatEnabled(storage.ClusterFormat8); time.Sleep(time.Second) {
			if time.Now().After(deadline) {
				t.Fatal("the follower has not joined")
			}
		}

		const n = 10_000
		body := gzipOf([]byte(`{"metric":"m","node":"n","floats":[` + strings.Repeat("1.5,", n-1) + `1.5]}`))
		w := compressedWrite{dmtv1connect.TrackerAddValuesProcedure, "application/json", "gzip", body, n}
		if status, response := w.post(t, follower.Addr()); status != http.StatusOK || !loser.hasLost.Load() {
			t.Fatalf("AddValues = %d %q, response lost = %t, want success after a retry", status, response, loser.hasLost.Load())
		}
		if got := storedValueCount(t, leader); got != 1+n {
			t.Errorf("%d values are stored, want %d", got, 1+n)
		}
	})
}

// responseLoser breaks a connection when the first response to AddValues arrives.
type responseLoser struct{ hasLost atomic.Bool }

func (l *responseLoser) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := memnet.Shared.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return &losingConn{Conn: conn, loser: l}, nil
}

type losingConn struct {
	net.Conn
	loser         *responseLoser
	hasSentValues atomic.Bool
}

func (c *losingConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(dmtv1connect.TrackerAddValuesProcedure)) {
		c.hasSentValues.Store(true)
	}
	return c.Conn.Write(b)
}

func (c *losingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.hasSentValues.Load() && c.loser.hasLost.CompareAndSwap(false, true) {
		return 0, io.ErrUnexpectedEOF
	}
	return n, err
}
