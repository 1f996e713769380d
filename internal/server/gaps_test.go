package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/ingest/remotewrite/writetest"
)

// sendAroundGap sends 15 minutes of points with one value a second, in every form. The minutes 3 to
// 10 are a gap. Only the node "idle" is scraped then, and it has all its 600 values at the gap's end.
func sendAroundGap(t *testing.T, addr string, begin time.Time) {
	t.Helper()
	busy, idle, previous := startDualProcess(t), startDualProcess(t), begin
	for second := 1; second <= 900; second++ {
		busy.Observe(1)
		if second%30 != 0 {
			continue
		}
		for i := 0; second == 600 && i < 600; i++ {
			idle.Observe(1)
		}
		at := begin.Add(time.Duration(second) * time.Second)
		series := [][]byte{idle.scrape("idle", "a", at)}
		var exports []*metrics.MetricsData
		if second <= 180 || second >= 600 {
			series = append(series, busy.scrape("native", "a", at))
			for route := range 16 { // enough label sets for totals
				series = append(series, writetest.Classic("lat", at, busy.snapshot(), "instance", "classic", "route", fmt.Sprint(route))...)
			}
			exports = append(exports,
				exportOf("cumulative", "lat", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE, begin, at, uint64(second)),
				exportOf("delta", "lat", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA, previous, at, uint64(at.Sub(previous).Seconds())))
			previous = at
		}
		if status, response := remoteWrite(t, addr, writetest.Compressed(series...)); status != http.StatusNoContent {
			t.Fatalf("write = %d %q, want 204", status, response)
		}
		for _, export := range exports {
			body, err := proto.Marshal(export)
			if err != nil {
				t.Fatal(err)
			}
			if status, response := postExport(t, addr, "application/x-protobuf", "", body); status != http.StatusOK {
				t.Fatalf("export = %d %q, want 200", status, response)
			}
		}
	}
}

func TestGaps_AreApportionedOnEveryMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		begin := time.Now().Truncate(time.Minute).Add(-15 * time.Minute)
		sendAroundGap(t, c.Addr((c.Leader()+1)%3), begin)
		time.Sleep(30 * time.Second) // totals are built
		c.Stop(0)
		c.Restart(0)
		c.Add()
		c.WaitEqual()
		form := func(query string, second int64) string {
			return fmt.Sprintf("time=%d&query=%s", begin.Unix()+second, url.QueryEscape("round("+query+", 0.01)"))
		}
		for i := range c.Len() {
			g := grafanaClient{t, "http://" + c.Addr(i), httpClient(t)}
			for _, q := range []struct {
				query  string
				second int64
				want   string
				noted  bool
			}{
				{`sum(rate(lat_count[1m]))`, 400, "19", true},
				{`sum(rate(lat_count[1m]))`, 630, "29", true},
				{`sum(rate(lat_sum{instance="classic"}[1m]))`, 630, "16", true},
				{`sum(rate(lat_bucket{route="3",le="+Inf"}[1m]))`, 400, "1", true},
				{`max(histogram_count(irate(lat{instance!="idle"}[1m])))`, 600, "1", true},
				{`sum(rate(lat_count{instance="idle"}[1m]))`, 630, "10", false},
				{`sum(increase(lat_count{dmt_bound="lower"}[10m]))`, 720, "12000", false},
			} {
				_, response := g.call(http.MethodPost, "query", form(q.query, q.second))
				if !strings.Contains(response, `,"`+q.want+`"]`) || strings.Contains(response, "after a gap") != q.noted {
					t.Errorf("member %d: %s at %d = %s, want %s, with a note: %v", i, q.query, q.second, response, q.want, q.noted)
				}
			}
		}
		addr := c.Addr(c.Leader())
		anonymous := newAuthClient(t, addr, nil)
		admin := anonymous.withToken(anonymous.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		for _, name := range []string{"lat", "other"} {
			token := admin.createToken(t, &dmtv1.Token{Name: name, Role: "read", Metrics: []string{name}})
			g := grafanaClient{t, "http://" + addr, &http.Client{Transport: anonymous.withToken(token)}}
			if _, response := g.call(http.MethodPost, "query", form(`rate(lat_count[1m])`, 400)); strings.Contains(response, "native") != (name == "lat") {
				t.Errorf("a token for %s gets %s", name, response)
			}
		}
	})
}
