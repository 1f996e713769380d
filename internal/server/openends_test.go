package server_test

import (
	"fmt"
	"math"
	"net/http"
	"net/url"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// startClassicCluster starts a cluster that holds classic histograms in one time bucket, which ends
// at the returned time. The metric "lat" has values in both unbounded histogram buckets, and
// "closed" has no such values.
func startClassicCluster(t *testing.T) (*clustertest.Cluster, time.Time) {
	t.Helper()
	cluster := startCluster(t, 1)
	c, end := cluster.Client(), time.Now().Truncate(time.Minute)
	add := func(metric, node string, ago time.Duration, sum float64, counts ...uint64) {
		s, err := sketch.Explicit{Edges: []float64{2, 2.5, 5, 10}, Counts: counts, Sum: &sum}.Sketch(sketch.DefaultPrecision)
		if err == nil {
			err = c.Recorder(node, client.RecorderOptions{}).Metric(metric).AddSketchAt(end.Add(-ago), s)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	add("lat", "a", time.Second, 150, 10, 20, 30, 0, 0)
	add("lat", "b", time.Second, 1050, 0, 0, 0, 0, 40)
	add("lat", "gone", 90*time.Minute, 150, 0, 0, 50, 0, 0)
	add("closed", "a", time.Second, 100, 0, 10, 20, 0, 0)
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return cluster, end
}

// wantOpenEnds checks that a response contains all texts in want, and no finite placeholder for an
// unbounded end.
func wantOpenEnds(t *testing.T, name string, status int, body string, want ...string) {
	t.Helper()
	if status != http.StatusOK || strings.Contains(body, "e+30") || strings.Contains(body, "1797693") || strings.Contains(body, "NaN") {
		t.Errorf("%s: status %d, or an invented bound in %s", name, status, body)
	}
	for _, w := range want {
		if !strings.Contains(body, w) {
			t.Errorf("%s: no %s in %s", name, w, body)
		}
	}
}

func TestOpenEnds_InEveryAPI(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, end := startClassicCluster(t)
		caller := dial(t, cluster.Addr(0))
		post := func(method, request string, want ...string) {
			t.Helper()
			status, body := caller.post(method, request)
			wantOpenEnds(t, method+" "+request, status, body, want...)
		}
		const above = `"value":10,"lower":10,"upper":"inf","max_relative_error":null,"exact":false,"open_above":true`
		post("Query", `{"metric":"lat","last":"1h","quantiles":[0.01,0.99],"stats":["mean"]}`, above, `"min":"-inf","max":"inf"`,
			`"lower":"-inf","upper":2,`, `"stat":"mean","value":12,"lower":"-inf","upper":"inf"`, `"median_upper":"inf","open_above":true`,
			`"resolutions":{"parts":[{"explicit":true,"count":"100","share":1}]}`)
		post("Query", `{"metric":"lat","last":"1h","quantiles":[0.99],"vote":"node"}`, above)
		post("QueryStream", `{"metric":"lat","last":"1h","by":"node"}`, above)
		post("Explain", `{"metric":"lat","last":"1h","quantile":0.99}`, above)
		post("Outliers", `{"metric":"lat","last":"1h"}`, above, `"lower":"-inf"`, `"resolutions"`)

		g := grafanaClient{t, "http://" + cluster.Addr(0), httpClient(t)}
		promql := func(query string, want ...string) {
			t.Helper()
			status, body := g.call(http.MethodGet, "query", fmt.Sprint("time=", end.Unix(), "&query=", url.QueryEscape(query)))
			wantOpenEnds(t, query, status, body, want...)
		}
		promql(`histogram_quantile(0.4, sum by (le) (rate(lat_bucket[1m])))`, `"3.333333333333333`, "100 % came in explicit buckets")
		promql(`histogram_quantile(0.05, sum(rate(lat[1m])))`, `"1"]`)
		promql(`histogram_quantile(0.99, sum(rate(lat[1m])))`, `"10.000000000000002"]`)
		promql(`histogram_quantile(0.99, sum(rate(lat{dmt_bound="upper"}[1m])))`, `"+Inf"]`)
		promql(`histogram_quantile(0.01, sum(rate(lat{dmt_bound="lower"}[1m])))`, `"-Inf"]`)
		promql(`sum(increase(lat_sum[1m]))`, `"1200"]`)
		promql(`histogram_avg(sum(rate(lat[1m])))`, `"12"]`)
		promql(`sum(increase(lat_bucket{le="2.5",dmt_bound="upper"}[1m])) - sum(increase(lat_bucket{le="2.5",dmt_bound="lower"}[1m]))`, `"0"]`)
		promql(`sum by (le) (increase(lat_bucket[1m]))`, fmt.Sprintf(`{"le":"2.5"},"value":[%d,"30"]`, end.Unix()))
		promql(`sum(increase(lat[1m]))`, `[[0,"-Inf","2","10"],[0,"2","2.5","20"],[0,"2.5","5","30"],[0,"10","+Inf","40"]]`)

		status, body := caller.get("/metric?metric=lat&p99=on")
		wantOpenEnds(t, "page", status, body, `<td>p99</td><td class="n">above 10</td><td class="n">10</td><td class="n">inf</td>`,
			"Minimum: at most 2. Maximum: above 10.", "p99 above 10", "&#34;above 10&#34;", `,40"`, "the overall median lies at or above 2.",
			"100 % came in explicit buckets; see docs/histograms.md#narrowing-an-interval")
	})
}

// Clients that predate unbounded intervals and sketch encoding 2 reject infinite bounds and layered
// sketches, so the server converts both.
func TestOpenEnds_OlderClients(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, _ := startClassicCluster(t)
		base, q := "http://"+cluster.Addr(0), &dmtv1.QueryRequest{Metric: "lat", Last: "1h", Quantiles: []float64{0, 1}}
		binary := dmtv1connect.NewTrackerClient(httpClient(t), base)
		res, err := binary.Query(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		r := res.GetResults()[0]
		for i, v := range []float64{
			-r.GetMin().GetNumberValue(), r.GetMax().GetNumberValue(), res.GetCompleteness().GetMedianUpper().GetNumberValue(),
			-r.GetEstimates()[0].GetLower().GetNumberValue(), r.GetEstimates()[1].GetUpper().GetNumberValue(),
		} {
			if v != math.MaxFloat64 {
				t.Errorf("open end %d has the magnitude %v in protobuf, want the largest float64", i, v)
			}
		}
		text, err := dmtv1connect.NewTrackerClient(httpClient(t), base, api.JSON()).Query(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		fromBinary, _ := api.AnswerFromProto(res)
		if fromText, err := api.AnswerFromProto(text); err != nil || !reflect.DeepEqual(fromText, fromBinary) {
			t.Errorf("response in JSON = %+v, %v; want %+v", fromText, err, fromBinary)
		}

		stream, err := binary.Sketches(t.Context(), &dmtv1.SketchesRequest{Metric: "closed"})
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		defer stream.Close()
		var flat sketch.Sketch
		if err := flat.UnmarshalBinary(stream.Msg().GetSketches()[0].GetSketch()); err != nil || flat.Layered() || flat.Count() != 30 {
			t.Errorf("sketch for encoding 1: %v, layered %v, %d values; want 30 in one layer", err, flat.Layered(), flat.Count())
		}
		status, body := dial(t, cluster.Addr(0)).post("Sketches", `{"metric":"lat","last":"1h"}`)
		if status == http.StatusOK || !strings.Contains(body, `"reason":"client_too_old"`) || !strings.Contains(body, "buckets of lat, node a") {
			t.Errorf("open sketch for encoding 1: %d %s, want a rejection that names it", status, body)
		}
		for part, err := range cluster.Client().Sketches(t.Context(), window.Query{Metric: "lat"}) {
			if err != nil || !part[0].Sketch.Layered() {
				t.Errorf("Sketches = %v, %v; want layered ones", part, err)
			}
		}
	})
}
