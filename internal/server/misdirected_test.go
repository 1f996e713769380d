package server_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/klauspost/compress/snappy"
)

func TestMisdirected_ErrorsNameTheCause(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		f := func(request, contentType, encoding string, body []byte, wantStatus int, want string) {
			t.Helper()
			method, path, _ := strings.Cut(request, " ")
			req, err := http.NewRequestWithContext(t.Context(), method, "http://"+c.Addr(0)+path, bytes.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", contentType)
			req.Header.Set("Content-Encoding", encoding)

			res, err := httpClient(t).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			text, err := io.ReadAll(res.Body)
			got := string(text) + res.Trailer.Get("Grpc-Message")
			if err != nil || res.StatusCode != wantStatus || !strings.Contains(got, want) {
				t.Errorf("%s as %s %s = %d %s, %v, want %d with %q", request, contentType, encoding, res.StatusCode, got, err, wantStatus, want)
			}
		}

		const protobuf, json = "application/x-protobuf", "application/json"
		f("POST /", json, "", nil, 404, "OTLP to exactly the path /v1/metrics")
		f("POST /v1/metrics/v1/metrics", protobuf, "", nil, 404, "OTEL_EXPORTER_OTLP_ENDPOINT takes no path")
		f("POST /api/v1/push", protobuf, "snappy", nil, 404, "remote write to the path /api/v1/write")
		f("POST /v1/traces", protobuf, "", nil, 404, "only the metrics")
		f("POST /opentelemetry.proto.collector.logs.v1.LogsService/Export", "application/grpc", "", nil, 200, "only the metrics")
		f("POST /api/v1/read", protobuf, "snappy", nil, 404, "remote read")
		f("PUT /metrics/job/backup", "text/plain", "", nil, 404, "no Pushgateway")
		f("GET /prometheus/api/v1/query", "", "", nil, 404, "no prefix")
		f("PUT /api/v1/query", "", "", nil, 404, "only GET and POST")

		senders, err := c.Client().Senders(t.Context(), "")
		if err != nil || len(senders.Outcomes) != 1 || senders.Outcomes[0].Requests != 3 {
			t.Errorf("Senders = %+v, %v, want a row with the three writes", senders, err)
		}

		gzipped := []byte(gzippedZeros(t, 10))
		f("POST /api/v1/write", protobuf, "gzip", gzipped, 415, `"gzip" is not snappy`)
		f("POST /api/v1/write", protobuf, "", nil, 415, "OTLP to exactly the path /v1/metrics")
		f("POST /api/v1/write", protobuf, "snappy", []byte("\xff\x06\x00\x00sNaPpY"), 400, "framed format")
		f("POST /api/v1/write", protobuf, "snappy", snappy.Encode(nil, []byte{4<<3 | 2, 0, 5<<3 | 2, 0}), 400, "2.0 request")
		f("POST /v1/metrics", protobuf, "snappy", nil, 415, "remote write to the path /api/v1/write")
		f("POST /v1/metrics", protobuf, "", gzipped, 400, "Content-Encoding: gzip")
		f("POST /v1/metrics", json, "GZIP", []byte("{}"), 400, "says gzip, but")
		f("POST /v1/metrics", protobuf, "", []byte(`{"resourceMetrics":[{"scopeMetrics":[]}]}`), 400, "the body is JSON")
		f("POST /api/v1/query", "application/x-www-form-urlencoded", "br", []byte("query=1"), 400, "Content-Encoding")
		f("GET /api/v1/query?query=1", "", "gzip", nil, 200, "success")
		f("POST /v1/metrics", json, "gzip", gzipped[:len(gzipped)-1], 400, "whole gzip streams")
		f("POST /opentelemetry.proto.collector.metrics.v1.MetricsService/Export", protobuf, "", nil, 404, "OTLP to exactly the path /v1/metrics")

		values := []byte(`{"metric":"m","node":"a","values":[1]}`)
		f("POST /dmt.v1.Tracker/AddValues?trace=1", json, "", values, 200, "count")
		f("POST /dmt.v1.Tracker/AddValues?node=b", json, "", values, 400, "node: the parameters of the URL are not read")
		f("POST /dmt.v1.Tracker/AddValues", json, "deflate", values, 501, "unknown compression")

		senders, err = c.Client().Senders(t.Context(), "")
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range senders.Outcomes {
			if r.Effect != "loss" {
				t.Errorf("the requests that were rejected as %s have the effect %s, want loss", r.Reason, r.Effect)
			}
		}
	})
}
