package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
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

// scrapeUntilFirstErrors returns the scrapes of a target from second 0 to 1800, by their second. The
// last one has the target's first 40 errors. Only the target "steady" is scraped in the 20 minutes
// before. Meanwhile "failing" gets stale markers, and "restarted" restarts.
func scrapeUntilFirstErrors(t *testing.T, instance string, begin time.Time) map[int][][]byte {
	scrapes := make(map[int][][]byte)
	good, failed := startDualProcess(t), startDualProcess(t)
	goodLabels, failedLabels := []string{"instance", instance, "code", "200"}, []string{"instance", instance, "code", "500"}
	for second := 0; second <= 1800; second += 30 {
		if instance == "restarted" && second == 900 {
			good = startDualProcess(t)
		}
		good.Observe(float64(1 + second/900))
		for i := 0; second == 1800 && i < 40; i++ {
			failed.Observe(7)
		}

		at := begin.Add(time.Duration(second) * time.Second)
		switch {
		case instance == "steady" || second <= 600 || second == 1800:
			scrapes[second] = writetest.Classic("lat", at, good.snapshot(), goodLabels...)
			if second == 1800 || instance == "restarted" {
				scrapes[second] = append(scrapes[second], writetest.Classic("lat", at, failed.snapshot(), failedLabels...)...)
			}
		case instance == "failing":
			scrapes[second] = writetest.StaleClassic("lat", at, good.snapshot(), goodLabels...)
		}
	}
	return scrapes
}

func TestGaps_AreDroppedOnlyIfTheTargetWasScraped(t *testing.T) {
	t.Parallel()
	for _, changesLeader := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := startCluster(t, 3)
			begin := time.Now().Truncate(time.Minute).Add(-time.Hour)
			send := func(series [][]byte) {
				if status, response := remoteWrite(t, c.Addr(c.Leader()), writetest.Compressed(series...)); status != http.StatusNoContent {
					t.Fatalf("write = %d %q, want 204", status, response)
				}
				time.Sleep(15 * time.Second) // the leader waits for the rest of a first scrape
			}

			lastMinute := map[string]string{"steady": "40", "silent": "0", "failing": "0", "restarted": "0"}
			var earlier, last [][]byte
			for instance := range lastMinute {
				scrapes := scrapeUntilFirstErrors(t, instance, begin)
				for second := range 1800 {
					earlier = append(earlier, scrapes[second]...)
				}
				last = append(last, scrapes[1800]...)
			}
			send(earlier)
			leader := c.Leader()
			if changesLeader {
				c.Stop(leader)
				c.Restart(leader)
			}
			send(last)

			g := grafanaClient{t, "http://" + c.Addr(c.Leader()), httpClient(t)}
			for instance, want := range lastMinute {
				for length, want := range map[string]string{"1m": want, "25m": "40"} {
					query := fmt.Sprintf(`sum(increase(lat_count{instance=%q,code="500",dmt_bound="lower"}[%s]))`, instance, length)
					_, response := g.call(http.MethodPost, "query", fmt.Sprintf("time=%d&query=%s", begin.Unix()+1800, url.QueryEscape(query)))
					if !strings.Contains(response, `,"`+want+`"]`) {
						t.Errorf("with a new leader: %t: %s = %s, want %s", changesLeader, query, response, want)
					}
				}
			}
		})
	}
}

// sendAroundFailedScrape sends ten values a second from two targets, which are not scraped from second 600 to 1200.
// The target "crashed" is down in that time, and "unreachable" keeps running.
func sendAroundFailedScrape(t *testing.T, addr string, begin time.Time) {
	t.Helper()
	processes := map[string]scrapedProcess{"crashed": startDualProcess(t), "unreachable": startDualProcess(t)}
	for second := 0; second <= 1500; second += 30 {
		if second == 1200 {
			processes["crashed"] = startDualProcess(t)
		}

		at := begin.Add(time.Duration(second) * time.Second)
		var series [][]byte
		for instance, p := range processes {
			for range 300 {
				p.Observe(1)
			}
			switch {
			case second == 600:
				series = append(series, writetest.StaleClassic("lat", at, p.snapshot(), "instance", instance)...)
			case second < 600 || second >= 1200:
				series = append(series, writetest.Classic("lat", at, p.snapshot(), "instance", instance)...)
			}
		}

		if len(series) > 0 {
			if status, response := remoteWrite(t, addr, writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
	}
}

func TestGaps_AnOutageShowsNoTraffic(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		begin := time.Now().Truncate(time.Minute).Add(-time.Hour)
		sendAroundFailedScrape(t, c.Addr(0), begin)
		time.Sleep(30 * time.Second) // the leader waits for the rest of a first scrape

		for _, addr := range []string{c.Addr(0), startGateway(t, nil, c).Addr()} {
			g := grafanaClient{t, "http://" + addr, httpClient(t)}
			f := func(query string, second int64, want string) {
				t.Helper()
				form := fmt.Sprintf("time=%d&query=%s", begin.Unix()+second, url.QueryEscape(query))
				if _, response := g.call(http.MethodPost, "query", form); !strings.Contains(response, `,"`+want+`"]`) {
					t.Errorf("%s at %d = %s, want %s", query, second, response, want)
				}
			}
			f(`absent(rate(lat_count{instance="crashed"}[2m]))`, 900, "1")
			f(`round(sum(rate(lat_count[2m])))`, 900, "10")
			f(`increase(lat_count{instance="crashed"}[2m])`, 1250, "600")
			f(`increase(lat_count{instance="crashed",dmt_bound="upper"}[2m])`, 900, "300")
			f(`increase(lat_count{instance="crashed",dmt_bound="lower"}[2m])`, 1250, "300")
		}
	})
}

func TestGaps_TellACrashLoopFromSlowStreams(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		begin := time.Now().Truncate(time.Minute).Add(-4 * time.Hour)
		send := func(node string, process int, second int) {
			start, at := begin.Add(time.Duration(process)), begin.Add(time.Duration(second)*time.Second)
			export := exportOf(node, "lat", metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE, start, at, uint64(second))
			export.ResourceMetrics[0].ScopeMetrics[0].Scope = &common.InstrumentationScope{Name: fmt.Sprint(process)}
			body, err := proto.Marshal(export)
			if err != nil {
				t.Fatal(err)
			}
			if status, response := postExport(t, c.Addr(0), "application/x-protobuf", "", body); status != http.StatusOK {
				t.Fatalf("export = %d %q, want 200", status, response)
			}
		}

		// Both nodes have points at the same times. Those of "slow" come from two streams that keep trading places.
		const runs = 20
		for run := range runs {
			for i := range 2 {
				send("crashing", 0, 5+600*run+90*i)
				send("slow", (run+i)%2, 5+600*run+90*i)
			}
		}

		g := grafanaClient{t, "http://" + c.Addr(0), httpClient(t)}
		checkGapsOfRuns(g, begin, runs)
	})
}

func TestGaps_ANewLeaderTellsACrashLoopFromSlowStreams(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		begin := time.Now().Truncate(time.Minute).Add(-4 * time.Hour)
		process := startDualProcess(t)

		// Both nodes have points at the same times. Those of "slow" come from two replicas that keep trading places.
		const runs = 20
		for run := range runs {
			scrapes := 2
			if run == 0 {
				scrapes = 4
			}
			for i := range scrapes {
				process.Observe(1)
				at := begin.Add(time.Duration(5+600*run+90*i) * time.Second)
				body := writetest.Compressed(process.scrape("crashing", "", at), process.scrape("slow", fmt.Sprint((run+i)%2), at))
				if status, response := remoteWrite(t, c.Addr(c.Leader()), body); status != http.StatusNoContent {
					t.Fatalf("write = %d %q, want 204", status, response)
				}
			}
			c.Stop(0)
			c.Restart(0)
		}

		checkGapsOfRuns(grafanaClient{t, "http://" + c.Addr(c.Leader()), httpClient(t)}, begin, runs)
	})
}

// checkGapsOfRuns checks that each later run of the node "crashing" follows a gap, and that none of "slow" does.
func checkGapsOfRuns(g grafanaClient, begin time.Time, runs int64) {
	g.t.Helper()
	for run := int64(4); run < runs; run++ {
		for node, want := range map[string]bool{"crashing": true, "slow": false} {
			query := url.QueryEscape(fmt.Sprintf(`increase(lat_count{instance=%q}[2m])`, node))
			_, response := g.call(http.MethodPost, "query", fmt.Sprintf("time=%d&query=%s", begin.Unix()+600*run+60, query))
			if !strings.Contains(response, node) || strings.Contains(response, "after a gap") != want {
				g.t.Errorf("run %d of %s: %s, want a gap: %v", run, node, response, want)
			}
		}
	}
}
