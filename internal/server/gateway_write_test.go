package server_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	_ "github.com/distributed-median-tracker/dmt/client/spool"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// exportOverGRPC returns the gRPC status of an OTLP export.
func exportOverGRPC(t *testing.T, address string, message []byte) string {
	transport := &http.Transport{DialContext: memnet.Shared.DialContext, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	target := "http://" + address + "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"
	res, err := (&http.Client{Transport: transport}).Post(target, "application/grpc", bytes.NewReader(frame))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, res.Body); err != nil {
		t.Fatal(err)
	}
	return res.Header.Get("Grpc-Status") + res.Trailer.Get("Grpc-Status")
}

func TestGateway_WritesGoToOneCluster(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		home, other := startCluster(t, 3), startCluster(t, 1)
		process := startDualProcess(t)
		// write adds one value in each protocol.
		write := func(address string, rpcReason string, httpStatus int, grpcStatus string) {
			t.Helper()
			req := &dmtv1.AddValuesRequest{Metric: "lat", Node: "rpc", Values: []int64{1}}
			_, err := newAuthClient(t, address, nil).tracker().AddValues(t.Context(), req)
			wantReason(t, err, rpcReason, "")
			export := func(node string) []byte {
				const delta = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
				body, _ := proto.Marshal(exportOf(node, "lat", delta, time.Now().Add(-time.Second), time.Now(), 1))
				return body
			}
			if status, response := postExport(t, address, "application/x-protobuf", "", export("http")); status != httpStatus {
				t.Errorf("OTLP over HTTP = %d %q, want %d", status, response, httpStatus)
			}
			if status := exportOverGRPC(t, address, export("grpc")); status != grpcStatus {
				t.Errorf("OTLP over gRPC has the status %q, want %s", status, grpcStatus)
			}
			process.Observe(1)
			scrape := writetest.Histogram(writetest.Labels("__name__", "scraped", "instance", "web"), time.Now(), process.snapshot())
			want := http.StatusNoContent
			if httpStatus != http.StatusOK {
				want = http.StatusServiceUnavailable // Prometheus keeps its samples
			}
			if status, response := remoteWrite(t, address, writetest.Compressed(scrape)); status != want {
				t.Errorf("remote write = %d %q, want %d", status, response, want)
			}
			time.Sleep(15 * time.Second)
		}
		g := startGateway(t, func(o *server.GatewayOptions) { // the first member rejects connections
			o.Clusters[0].Addresses = append([]string{"127.0.0.1:1"}, home.Addrs()...)
		}, home, other)
		write(g.Addr(), "", http.StatusOK, "0")
		write(g.Addr(), "", http.StatusOK, "0")
		wantCount(t, home.Addr(1), "lat{*}", 6)
		wantCount(t, home.Addr(1), "scraped{*}", 1) // the first scrape is the baseline

		write(startGateway(t, func(o *server.GatewayOptions) { o.WriteTo = "" }, other).Addr(), api.ReasonGateway, http.StatusServiceUnavailable, "14")
		mixed := func(o *server.GatewayOptions) { o.Clusters[0].Addresses = []string{home.Addr(0), other.Addr(0)} }
		write(startGateway(t, mixed, home).Addr(), api.ReasonClusterUnavailable, http.StatusServiceUnavailable, "14")
		for i := range home.Len() {
			home.Kill(i)
		}
		write(g.Addr(), api.ReasonClusterUnavailable, http.StatusServiceUnavailable, "14")
		res, err := dial(t, other.Addr(0)).tracker().Metrics(t.Context(), new(dmtv1.MetricsRequest))
		if err != nil || len(res.GetMetrics()) > 0 {
			t.Errorf("the other cluster lists %v, %v, want no metrics", res, err)
		}
	})
}

func TestGateway_ClientAddsLocallyAndReadsGlobally(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		home, other := startCluster(t, 3), startCluster(t, 1)
		addAt(t, other, "lat", "far", time.Now().Unix(), slices.Repeat([]int64{100}, 50)...)
		g := startGateway(t, nil, home, other)
		c, err := client.New([]string{g.Addr()}, clientOptions(t, nil))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())
		tracker := c.MedianTracker("lat")
		for i := range 40 {
			tracker.AddValue("near", 1)
			time.Sleep(300 * time.Millisecond)
			if i == 20 {
				home.Kill(home.Leader())
			}
		}
		if got := tracker.EstimateMedian(); got != 100 || tracker.Err() != nil {
			t.Errorf("median = %v, %v, want 100", got, tracker.Err())
		}
		wantCount(t, g.Addr(), "lat", 90)
		wantCount(t, other.Addr(0), "lat", 50)
	})
}

func TestGateway_WithoutWritesLeavesASpoolIntact(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		home, options := startCluster(t, 1), clientOptions(t, nil)
		options.Spool = t.TempDir()
		readOnly := startGateway(t, func(o *server.GatewayOptions) { o.WriteTo = "" }, home)
		for _, address := range []string{readOnly.Addr(), readOnly.Addr(), startGateway(t, nil, home).Addr()} {
			c, err := client.New([]string{address}, options)
			if err != nil {
				t.Fatal(err)
			}
			c.MedianTracker("lat").AddValue("near", 1)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			if err := c.Flush(ctx); (address == readOnly.Addr()) != strings.Contains(fmt.Sprint(err), "accepts no writes") {
				t.Errorf("Flush = %v, want a failure only without --write-to", err)
			}
			c.Close(ctx)
			cancel()
		}
		wantCount(t, home.Addr(0), "lat", 3)
		_, err := dial(t, readOnly.Addr()).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1)))
		if connect.CodeOf(err) != connect.CodeUnavailable {
			t.Errorf("Ingest = %v, want a code after which released clients keep their values", err)
		}
	})
}

func TestGateway_RefusesAdministration(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		c := dial(t, startGateway(t, nil, a, b).Addr())
		_, err := c.tracker().Delete(t.Context(), &dmtv1.DeleteRequest{Metric: "lat"})
		wantReason(t, err, api.ReasonGateway, "dmt delete ... --addr "+b.Addr(0))
		wantCount(t, c.address, "lat", 3)
		methods := dmtv1.File_dmt_v1_tracker_proto.Services().ByName("Tracker").Methods()
		for i := range methods.Len() {
			if m := methods.Get(i); !m.IsStreamingServer() {
				if _, response := c.post(string(m.Name()), "{}"); strings.Contains(response, `"unimplemented"`) {
					t.Errorf("%s is neither served nor refused: %s", m.Name(), response)
				}
			}
		}
	})
}

// OTLP/HTTP requires a Status message in the encoding of the request, also for errors that precede its handler.
func TestGateway_OTLPErrorsAreStatusMessages(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		f := func(address, encoding string, wantStatus int, wantCode connect.Code) {
			t.Helper()
			status, body := postExport(t, address, "application/json", encoding, []byte("{}"))
			if want := fmt.Sprintf(`{"code":%d,"message":"`, wantCode); status != wantStatus || !strings.HasPrefix(body, want) {
				t.Errorf("an export as JSON gets %d %q, want %d and %s", status, body, wantStatus, want)
			}

			status, body = postExport(t, address, "application/x-protobuf", encoding, []byte("junk"))
			if want := []byte{1 << 3, byte(wantCode)}; status != wantStatus || !strings.HasPrefix(body, string(want)) {
				t.Errorf("an export as protobuf gets %d %q, want %d and %q", status, body, wantStatus, want)
			}
		}

		f(startGateway(t, nil, c).Addr(), "gzip", http.StatusBadRequest, connect.CodeInvalidArgument)
		readOnly := startGateway(t, func(o *server.GatewayOptions) { o.WriteTo = "" }, c)
		f(readOnly.Addr(), "", http.StatusServiceUnavailable, connect.CodeUnavailable)

		newAuthClient(t, c.Addr(0), nil).createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		f(c.Addr(0), "", http.StatusUnauthorized, connect.CodeUnauthenticated)
	})
}

// A gateway that writes to us gets batches for eu. It forwards only the empty ones that ask whether eu has a number.
func TestGateway_OnlyAnEmptyBatchGoesToAFormerCluster(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		us, eu := startCluster(t, 1), startCluster(t, 3)
		status, err := dial(t, eu.Addr(eu.Leader())).tracker().Status(t.Context(), new(dmtv1.StatusRequest))
		if err != nil {
			t.Fatal(err)
		}
		ingest := func(g *server.Gateway, isInDoubt bool, b *dmtv1.Batch, losses ...*dmtv1.LossReport) error {
			ctx := t.Context()
			if isInDoubt {
				ctx = api.WithHeader(ctx, http.Header{api.InDoubtHeader: {"1"}})
			}
			b.ClusterId = status.GetClusterId()
			req := ingestRequest(b)
			req.Losses = losses
			_, err := dial(t, g.Addr()).tracker().Ingest(ctx, req)
			return err
		}
		value := entry(t, "lat", "a", 1)
		former := startGateway(t, nil, eu)
		wantReason(t, ingest(former, false, batchOf(1, 1, value)), "", "")

		g := startGateway(t, nil, us, eu)
		wantReason(t, ingest(g, true, batchOf(1, 2, value)), api.ReasonClusterID, "")
		wantReason(t, ingest(g, true, batchOf(1, 2), &dmtv1.LossReport{Reason: "age", Values: 1}), api.ReasonClusterID, "")
		wantReason(t, ingest(g, false, batchOf(1, 2)), api.ReasonClusterID, "")
		wantReason(t, ingest(startGateway(t, nil, us), true, batchOf(1, 2)), api.ReasonClusterID, "")

		// eu has the first batch, and will never take the second.
		wantReason(t, ingest(g, true, batchOf(1, 1)), api.ReasonConflict, "")
		wantReason(t, ingest(g, true, batchOf(1, 2)), "", "")
		wantReason(t, ingest(former, false, batchOf(1, 2, value)), api.ReasonConflict, "")
		wantCount(t, g.Addr(), "lat", 1)

		// Neither a cluster without a leader nor one that is down makes the client retry at once.
		eu.Kill(0)
		eu.Kill(1)
		wantReason(t, ingest(g, true, batchOf(1, 2)), api.ReasonClusterID, "")
		eu.Kill(2)
		wantReason(t, ingest(g, true, batchOf(1, 2)), api.ReasonClusterID, "")

		g = startGateway(t, func(o *server.GatewayOptions) { o.Clusters[0].Addresses = []string{"127.0.0.1:1"} }, eu)
		detail, _ := api.FromError(ingest(g, false, batchOf(1, 2)))
		if detail.GetReason() != api.ReasonClusterUnavailable || detail.GetField() != api.FieldConnection {
			t.Errorf("Ingest without a connection = %v, want the field %q", detail, api.FieldConnection)
		}
	})
}
