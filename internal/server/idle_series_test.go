package server_test

import (
	"errors"
	"net/http"
	"slices"
	"testing"
	"time"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// wantLiveNodes checks that exactly the nodes in want were live, without a gap, between from and
// to.
func wantLiveNodes(t *testing.T, srv *server.Server, from, to time.Time, want ...string) {
	t.Helper()
	span := window.Between(from, to)
	groups, err := srv.Node().Store().LiveGroups(t.Context(), storage.Filter{Names: []string{"lat"}, Span: span}, nil, true)
	var got []string
	for _, g := range groups {
		got = append(got, g.Node)
		if g.Spans[0].Seconds() != span.Seconds() {
			t.Errorf("%s was live in %v, want all of %v", g.Node, g.Spans, span)
		}
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("live nodes = %q, %v, want %q", got, err, want)
	}
}

func TestIdleSeries_AreLiveFromTheFirstScrape(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		follower := c.Addr((c.Leader() + 1) % 3)
		zero, old := startDualProcess(t), startDualProcess(t)
		old.Observe(3)
		begin := time.Now()
		for range 6 {
			at := time.Now()
			series := slices.Concat([][]byte{zero.scrape("native-zero", "a", at), old.scrape("native-old", "a", at)},
				writetest.Classic("lat", at, zero.snapshot(), "instance", "classic-zero"),
				writetest.Classic("lat", at, old.snapshot(), "instance", "classic-old"))
			if status, response := remoteWrite(t, follower, writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
			const cumulative, delta = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE, metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
			for _, export := range []*metrics.MetricsData{
				exportOf("otlp-zero", "lat", cumulative, begin.Add(-time.Minute), at),
				exportOf("otlp-old", "lat", cumulative, begin.Add(-time.Hour), at, 7),
				exportOf("otlp-delta", "lat", delta, at.Add(-15*time.Second), at),
			} {
				body, err := proto.Marshal(export)
				if err != nil {
					t.Fatal(err)
				}
				if status, response := postExport(t, follower, "application/x-protobuf", "", body); status != http.StatusOK {
					t.Fatalf("export = %d %q, want 200", status, response)
				}
			}
			time.Sleep(15 * time.Second)
		}
		c.Stop(0)
		c.Restart(0)
		c.Add()
		c.WaitEqual()
		for i := range c.Len() {
			wantLiveNodes(t, c.Server(i), begin, begin.Add(70*time.Second),
				"classic-old", "classic-zero", "native-old", "native-zero", "otlp-delta", "otlp-old", "otlp-zero")
		}
		if _, err := c.Client().Query(t.Context(), window.Query{Metric: "lat{*}"}); !errors.Is(err, window.ErrUnknownMetric) {
			t.Errorf("Query = %v, want an unknown metric", err)
		}
	})
}

func TestIdleSeries_ObeyTokensAndLimits(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startWithLimits(t, server.Limits{Nodes: 2})
		anonymous := newAuthClient(t, srv.Addr(), nil)
		admin := anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"})
		token := anonymous.withToken(admin).createToken(t, &dmtv1.Token{Name: "web", Role: "write", Nodes: []string{"web-*"}})
		p, begin := startProcess(t), time.Now()
		send := func(node string, at time.Time, want int) {
			t.Helper()
			if status, response := remoteWrite(t, srv.Addr(), writetest.Compressed(p.scrape(node, "a", at)), "Authorization", "Bearer "+token); status != want {
				t.Errorf("write for %s = %d %q, want %d", node, status, response, want)
			}
		}
		send("db-1", begin, http.StatusBadRequest)
		for _, node := range []string{"web-1", "web-2", "web-3"} {
			send(node, begin, http.StatusNoContent)
		}
		wantLiveNodes(t, srv, begin, begin.Add(time.Second), "web-1", "web-2")
		if got := metricValue(t, srv, "dmt_stream_reports_dropped_total"); got != 1 {
			t.Errorf("dmt_stream_reports_dropped_total = %v, want 1", got)
		}
		p.Observe(1)
		send("web-3", begin.Add(15*time.Second), http.StatusNoContent)
		if n := storedValueCount(t, srv); n != 1 {
			t.Errorf("%d values ingested, want 1", n)
		}
	})
}
