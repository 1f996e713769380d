package server_test

import (
	"bytes"
	"maps"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

// counterValues returns the series of a counter by their label values.
func counterValues(t *testing.T, s *server.Server, name string) map[string]float64 {
	t.Helper()
	families, err := server.MetricsGatherer(s).Gather()
	if err != nil {
		t.Fatal(err)
	}
	values := map[string]float64{}
	for _, f := range families {
		if f.GetName() != name {
			continue
		}
		for _, m := range f.GetMetric() {
			var key []string
			for _, l := range m.GetLabel() {
				key = append(key, l.GetValue())
			}
			values[strings.Join(key, " ")] = m.GetCounter().GetValue()
		}
	}
	return values
}

func TestRejections_AreCountedOnTheReceivingMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		leader, follower := c.Server(c.Leader()), c.Server((c.Leader()+1)%3)
		post := func(path, contentType, encoding string, body []byte) {
			t.Helper()
			req, err := http.NewRequest(http.MethodPost, "http://"+follower.Addr()+path, bytes.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", contentType)
			req.Header.Set("Content-Encoding", encoding)
			res, err := httpClient(t).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
		}
		const protobuf = "application/x-protobuf"
		time.Sleep(10 * time.Minute) // a new leader would make points from the future wait
		tomorrow := time.Now().Add(24 * time.Hour)
		export, err := proto.Marshal(exportOf("a", "m", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, time.Now(), tomorrow, 1))
		if err != nil {
			t.Fatal(err)
		}
		post("/v1/metrics", protobuf, "", bytes.Repeat(export, 3))
		post("/v1/metrics", protobuf, "", []byte{0xff})
		post("/v1/metrics", protobuf, "", make([]byte, api.MaxRequestBytes+1))
		post("/v1/traces", protobuf, "", nil)
		post("/api/v1/write", protobuf, "snappy", writetest.Compressed(writetest.Histogram(writetest.Labels("__name__", "\xff"), time.Now(), &dto.Histogram{})))
		post("/dmt.v1.Tracker/Ingest", "application/grpc", "", []byte{0, 0, 0, 0, 1, 0xff})
		post("/dmt.v1.Tracker/Query", "application/json", "", []byte(`{"metric":"none"}`))
		future := entry(t, "m", "a", 1)
		future.Start = tomorrow.Unix() / 10 * 10
		if _, err := dial(t, follower.Addr()).tracker().Ingest(t.Context(), ingestRequest(batchOf(1, 1, future, entry(t, "m", "a", 1), future))); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for name, want := range map[string]map[string]float64{
			"dmt_refused_points_total": {"otlp bad_point": 3, "remote_write bad_name": 1, "api too_new": 2},
			"dmt_refusals_total": {
				"write otlp bad_point": 1, "write otlp invalid_argument": 1, "write otlp too_large": 1, "write remote_write bad_name": 1,
				"write api invalid_argument": 1, "write api too_new": 1, "other api unknown_metric": 1, "other unknown unknown_method": 1,
			},
		} {
			if got := counterValues(t, follower, name); !maps.Equal(got, want) {
				t.Errorf("%s on the follower = %v, want %v", name, got, want)
			}
			if got := counterValues(t, leader, name); len(got) > 0 {
				t.Errorf("%s on the leader = %v, want none", name, got)
			}
		}
		if got := counterValues(t, leader, "dmt_ingest_batches_total"); got["refused"] != 1 || got["duplicate"] != 0 {
			t.Errorf("batches = %v, want the stream of bad points as rejected, not as a duplicate", got)
		}
	})
}
