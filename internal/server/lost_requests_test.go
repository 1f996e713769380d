package server_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/klauspost/compress/snappy"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

// send returns the status and the body of a response.
func (a authClient) send(t *testing.T, method, path, contentType, encoding string, body []byte) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, a.baseURL+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", contentType)
	req.Header.Set("Content-Encoding", encoding)

	res, err := a.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()

	response, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(response)
}

func (a authClient) sendProtobuf(t *testing.T, path, encoding string, body []byte) string {
	t.Helper()
	_, response := a.send(t, http.MethodPost, path, "application/x-protobuf", encoding, body)
	return response
}

func (a authClient) call(t *testing.T, method, request string) string {
	t.Helper()
	_, response := a.send(t, http.MethodPost, "/dmt.v1.Tracker/"+method, "application/json", "", []byte(request))
	return response
}

// wantLostRequests checks that queries of a name warn of lost requests with a reason, or of none if it is empty.
func wantLostRequests(t *testing.T, a authClient, name, reason string) {
	t.Helper()
	_, promQL := a.send(t, http.MethodGet, "/api/v1/query?query=rate("+name+"_count[5m])", "", "", nil)

	for _, response := range []string{a.call(t, "Query", `{"metric":"`+name+`"}`), promQL} {
		if reason == "" && strings.Contains(response, "rejected") {
			t.Errorf("query of %s = %s, want no warning", name, response)
		}
		if want := name + " may lack values: recent requests were rejected whole (" + reason + ")"; reason != "" && !strings.Contains(response, want) {
			t.Errorf("query of %s = %s, want %q", name, response, want)
		}
	}
}

func TestLostRequests_QueriesWarnAndSendersNamesTheRemedy(t *testing.T) {
	t.Parallel()
	huge := make([]byte, api.MaxRequestBytes+1)
	gzipped := []byte(gzippedZeros(t, len(huge)))
	export, err := proto.Marshal(exportOf("web", "lat", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, time.Now(), time.Now(), 1))
	if err != nil {
		t.Fatal(err)
	}
	series := writetest.Request(writetest.Sample(writetest.Labels("__name__", "lat_sum"), time.Now(), 1))

	post := func(path, encoding string, body []byte) func(*testing.T, authClient) string {
		return func(t *testing.T, a authClient) string { return a.sendProtobuf(t, path, encoding, body) }
	}
	overGRPC := func(t *testing.T, a authClient) string {
		const procedure = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export"
		message := new(emptypb.Empty)
		message.ProtoReflect().SetUnknown(huge)

		exporter := connect.NewClient[emptypb.Empty, emptypb.Empty](h2cClient(t), a.baseURL+procedure, connect.WithGRPC(), connect.WithSendGzip())
		if _, err := exporter.CallUnary(t.Context(), connect.NewRequest(message)); err != nil {
			return err.Error()
		}
		return ""
	}

	for name, test := range map[string]struct {
		send           func(*testing.T, authClient) string
		reason, remedy string
	}{
		"large export":     {post("/v1/metrics", "", huge), "too_large", "send_batch_max_size"},
		"gzipped export":   {post("/v1/metrics", "gzip", gzipped), "too_large", "send_batch_max_size"},
		"gRPC export":      {overGRPC, "too_large", "send_batch_max_size"},
		"truncated export": {post("/v1/metrics", "", export[:len(export)-1]), "invalid_argument", "protocol"},
		"large write":      {post("/api/v1/write", "snappy", huge), "too_large", "max_samples_per_send"},
		"compressed write": {post("/api/v1/write", "snappy", snappy.Encode(nil, huge)), "too_large", "max_samples_per_send"},
		"truncated write":  {post("/api/v1/write", "snappy", snappy.Encode(nil, series[:len(series)-1])), "invalid_argument", "protocol"},
	} {
		t.Run(name, func(t *testing.T) {
			for _, isThroughGateway := range []bool{false, true} {
				inBubble(t, func(t *testing.T) {
					c := startCluster(t, 1)
					addAt(t, c, "lat", "web", time.Now().Unix(), 1)
					a := newAuthClient(t, c.Addr(0), nil)
					if isThroughGateway {
						a = newAuthClient(t, startGateway(t, nil, c).Addr(), nil)
					}

					response := test.send(t, a)
					time.Sleep(time.Second)

					wantLostRequests(t, a, "lat", test.reason)
					for _, text := range []string{response, a.call(t, "Senders", `{"name":"lat"}`), a.call(t, "Query", `{"metric":"first"}`)} {
						if !strings.Contains(text, test.remedy) {
							t.Errorf("through a gateway %v: got %q, want the remedy %q", isThroughGateway, text, test.remedy)
						}
					}
				})
			}
		})
	}
}

func TestLostRequests_JunkWarnsOnlyIfItRecurs(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "web", time.Now().Unix(), 1)
		a := newAuthClient(t, startGateway(t, nil, c).Addr(), nil)

		for _, want := range []string{"", "", "invalid_argument"} {
			a.sendProtobuf(t, "/v1/metrics", "gzip", []byte("junk"))
			time.Sleep(30 * time.Second)
			wantLostRequests(t, a, "lat", want)
		}

		time.Sleep(15 * time.Minute)
		wantLostRequests(t, a, "lat", "")
		wantLostRequests(t, a, "unknown", "")

		readOnly := startGateway(t, func(o *server.GatewayOptions) { o.WriteTo = "" }, c)
		newAuthClient(t, readOnly.Addr(), nil).sendProtobuf(t, "/v1/metrics", "", make([]byte, api.MaxRequestBytes+1))
		a.sendProtobuf(t, "/v1/metrics", "", []byte("junk"))
		a.sendProtobuf(t, "/api/v1/write", "snappy", snappy.Encode(nil, []byte("junk")))
		for range 3 {
			a = newAuthClient(t, c.Addr(0), nil)
			a.send(t, http.MethodGet, "/v1/metrics", "", "", nil)
			a.call(t, "Ingest", "junk")
			time.Sleep(30 * time.Second)
		}
		wantLostRequests(t, a, "lat", "")
	})
}

func TestLostRequests_StayWithinTokenLimits(t *testing.T) {
	t.Parallel()
	gzipped := []byte(gzippedZeros(t, api.MaxRequestBytes+1))
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		for _, name := range []string{"shop_lat", "bank_lat"} {
			addAt(t, c, name, "web", time.Now().Unix(), 1)
		}

		admin := newAuthClient(t, c.Addr(c.Leader()), nil)
		admin = admin.withToken(admin.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		tokenOf := func(name, role string, patterns ...string) string {
			return admin.createToken(t, &dmtv1.Token{Name: name, Role: role, Metrics: patterns})
		}
		shop, bank := admin.withToken(tokenOf("shop", "read", "shop_*")), admin.withToken(tokenOf("bank", "read", "bank_*"))

		// The writes reach another member than the queries.
		toFollower := func(o *server.GatewayOptions) { o.Clusters[0].Addresses = []string{c.Addr(c.Follower())} }
		gateway := newAuthClient(t, startGateway(t, toFollower, c).Addr(), nil)
		export := func(secret string) {
			gateway.withToken(secret).sendProtobuf(t, "/v1/metrics", "gzip", gzipped)
			time.Sleep(10 * time.Second)
		}

		export("")
		export(shop.secret)
		wantLostRequests(t, admin, "shop_lat", "")

		export(tokenOf("agent", "write", "shop_*", "secret_*"))
		wantLostRequests(t, shop, "shop_lat", "too_large")
		wantLostRequests(t, admin, "bank_lat", "")
		wantLostRequests(t, bank, "shop_lat", "")

		got := shop.call(t, "Senders", `{"name":"shop_lat"}`)
		if !strings.Contains(got, "send_batch_max_size") || strings.Contains(got, "secret") || strings.Contains(got, "otlp from") {
			t.Errorf("Senders(shop_lat) = %s, want the remedy without other names or the sender's address", got)
		}
		for _, name := range []string{"", "bank_lat", "shop_lat", "secret_lat"} {
			if got := bank.call(t, "Senders", `{"name":"`+name+`"}`); strings.Contains(got, "too_large") {
				t.Errorf("Senders(%s) of another token = %s, want no rejected request", name, got)
			}
		}

		collector := tokenOf("collector", "write")
		export(collector)
		wantLostRequests(t, bank, "bank_lat", "too_large")

		damaged := []byte(`{"resourceMetrics":[{"scopeMetrics":"secret_lat"}]}`)
		_, quoting := admin.withToken(collector).send(t, http.MethodPost, "/v1/metrics", "application/json", "", damaged)
		got = bank.call(t, "Senders", `{"name":"bank_lat"}`)
		if !strings.Contains(quoting, "secret_lat") || !strings.Contains(got, "invalid_argument") || strings.Contains(got, "secret") {
			t.Errorf("Senders(bank_lat) = %s, want a row without the error %s", got, quoting)
		}
	})
}
