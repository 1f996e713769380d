package server_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestPrometheus_KeepsTheSendersEdges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, begin := startCluster(t, 3), time.Now().Add(-2*time.Hour).Truncate(time.Minute)
		// send writes five scrapes from the given minute on. The second one brings the values.
		send := func(name, job, node string, minute int, edges []float64, values ...float64) {
			t.Helper()
			p := scrapedProcess{t, prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Buckets: edges})}
			var series [][]byte
			for n := range 5 {
				at := begin.Add(time.Duration(minute+n) * time.Minute)
				series = append(series, writetest.Classic(name, at, p.snapshot(), "instance", node, "job", job)...)
				for ; len(values) > 0; values = values[1:] {
					p.Observe(values[0])
				}
			}
			if status, response := remoteWrite(t, c.Addr(0), writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
		send("lat", "a", "n1", 0, []float64{0.1, 1, 2, 3, 4, 5, 6, 7}, 1.5, 5.5)
		send("lat", "b", "n2", 0, []float64{2, 8}, 1)
		send("lat", "b", "n3", 0, []float64{2, 9})
		send("lat", "b", "n4", 60, []float64{3}, 1)
		send("unused", "a", "n1", 0, []float64{-1, 0, 1e6})
		send("long", "a", "n1", 0, prometheus.LinearBuckets(1, 1, 200), 7)
		addAt(t, c, `lat{job="sketch"}`, "n5", begin.Unix()+60, 100, 200, 300, 900)
		time.Sleep(12 * time.Second)
		old := c.Leader()
		c.Kill(old)
		c.Leader()
		c.Restart(old)
		time.Sleep(5 * time.Second)

		g := grafanaClient{t, "http://" + c.Addr(old), httpClient(t)}
		f := func(minute int64, expression, want string) {
			t.Helper()
			_, text := g.call(http.MethodGet, "query", fmt.Sprintf("time=%d&query=%s", begin.Unix()+60*minute, url.QueryEscape(expression)))
			var response struct {
				Data struct {
					Result []struct {
						Metric map[string]string
						Value  [2]any
					}
				}
			}
			err := json.Unmarshal([]byte(text), &response)
			var got []string
			for _, s := range response.Data.Result {
				got = append(got, fmt.Sprint(s.Metric["job"], s.Metric["instance"], ":", s.Metric["le"], "=", s.Value[1]))
			}
			slices.Sort(got)
			if err != nil || strings.Join(got, " ") != want {
				t.Errorf("%s = %v (%.300s), want %s", expression, got, text, want)
			}
		}
		f(4, `sum by (le) (increase(lat_bucket{job="a"}[4m]))`, ":+Inf=2 :0.1=0 :1=0 :2=1 :3=1 :4=1 :5=1 :6=2 :7=2")
		f(4, `sum by (le) (increase(lat_bucket{job="b"}[1m]))`, ":+Inf=0 :2=0 :8=0 :9=0")
		f(4, `sum by (le) (increase(lat_bucket{instance="n3",le!="2.0"}[4m]))`, ":+Inf=0 :9=0")
		f(4, `sum by (le, instance) (increase(lat_bucket{job="b"}[4m]))`, "n2:+Inf=1 n2:2=1 n2:8=1 n3:+Inf=0 n3:2=0 n3:9=0")
		f(4, `count by (job) (sum by (le, job) (increase(lat_bucket[4m]))) < 10`, "a:=9 b:=4")
		f(4, `count by (job) (sum by (le, job) (increase(lat_bucket[4m]))) > bool 10`, "a:=0 b:=0 sketch:=1")
		f(64, `sum by (le) (increase(lat_bucket[4m]))`, ":+Inf=1 :3=1")
		f(4, `sum by (le) (increase(unused_bucket[4m]))`, ":+Inf=0 :-1=0 :0=0 :1000000=0")
		f(4, `count(sum by (le) (increase(long_bucket[4m])))`, ":=201")
		_, got := g.call(http.MethodGet, "label/le/values", "start=0&match[]=unused_bucket")
		if !strings.Contains(got, `"-1","0","1000000"`) {
			t.Errorf("values of le = %s, want the sender's edges", got)
		}
	})
}
