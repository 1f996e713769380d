package server_test

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// grafanaClient sends requests as Grafana's Prometheus data source does.
type grafanaClient struct {
	t    testing.TB
	base string
	http *http.Client
}

func (g grafanaClient) call(method, path, form string) (status int, response string) {
	g.t.Helper()
	address, body := g.base+"/api/v1/"+path, ""
	if method == http.MethodPost {
		body = form
	} else {
		address += "?" + form
	}
	req, err := http.NewRequestWithContext(g.t.Context(), method, address, strings.NewReader(body))
	if err != nil {
		g.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	res, err := g.http.Do(req)
	if err != nil {
		g.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		g.t.Fatal(err)
	}
	return res.StatusCode, strings.TrimSuffix(string(b), "\n")
}

// addAt ingests values of a metric and node at the Unix time at.
func addAt(t testing.TB, c *clustertest.Cluster, metric, node string, at int64, values ...int64) {
	t.Helper()
	req := &dmtv1.AddValuesRequest{Metric: metric, Node: node, Values: values, At: strconv.FormatInt(at, 10)}
	if _, err := c.Server(0).AddValues(t.Context(), req); err != nil {
		t.Fatalf("%s: %v", metric, err)
	}
}

func TestPrometheus_APIResponses(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, `lat{route="/cart"}`, "web-1", pastBucket, 1, 2, 3)
		addAt(t, c, `lat{route="/pay"}`, "web-2", pastBucket+10, 4)
		addAt(t, c, "other", "web-3", pastBucket+10, 5)
		g := grafanaClient{t, "http://" + c.Addr(0), httpClient(t)}
		f := func(path, form string, status int, want string) {
			t.Helper()
			for _, method := range []string{http.MethodGet, http.MethodPost} {
				if got, response := g.call(method, path, form); got != status || response != want {
					t.Errorf("%s %s %s: %d %s, want %d %s", method, path, form, got, response, status, want)
				}
			}
		}
		ok := func(path, form, want string) {
			t.Helper()
			f(path, form, 200, `{"status":"success","data":`+want+`}`)
		}
		end := fmt.Sprint(pastBucket + 20)
		at := func(query string) string { return "time=" + end + ".123&query=" + url.QueryEscape(query) }
		steps := func(query string) string {
			return fmt.Sprintf("start=%d&end=%d&step=10&query=%s", pastBucket, pastBucket+20, url.QueryEscape(query))
		}
		// Grafana's "Save & test" button sends these two requests.
		ok("query", "query=1%2B1&time=4", `{"resultType":"scalar","result":[4,"2"]}`)
		ok("status/buildinfo", "", `{"version":"3.0.0"}`)

		ok("query", at(`histogram_quantile(0.5, sum(rate(lat_bucket[1m])) by (le))`), `{"resultType":"vector","result":[{"metric":{},"value":[`+end+`.123,"2.5"]}]}`)
		ok("query", at(`histogram_quantile(1, sum(rate(lat[1m])) by (le, route))`), `{"resultType":"vector","result":[{"metric":{"route":"/cart"},"value":[`+end+`.123,"3"]},{"metric":{"route":"/pay"},"value":[`+end+`.123,"4"]}]}`)
		ok("query", "query=vector(1)&time=4", `{"resultType":"vector","result":[{"metric":{},"value":[4,"1"]}]}`)
		ok("query_range", steps(`increase(lat_count[10s])`), fmt.Sprintf(`{"resultType":"matrix","result":[{"metric":{"instance":"web-1","route":"/cart"},"values":[[%d,"3"]]},{"metric":{"instance":"web-2","route":"/pay"},"values":[[%d,"1"]]}]}`, pastBucket+10, pastBucket+20))
		ok("query_range", steps(`2`), fmt.Sprintf(`{"resultType":"matrix","result":[{"metric":{},"values":[[%d,"2"],[%d,"2"],[%d,"2"]]}]}`, pastBucket, pastBucket+10, pastBucket+20))
		ok("query", at(`sum(increase(lat{node="web-2"}[10s]))`), `{"resultType":"vector","result":[{"metric":{},"histogram":[`+end+`.123,{"count":"1","sum":"4","buckets":[[1,"4","5","1"]]}]}]}`)
		ok("query_range", steps(`sum(increase(lat{node="web-2"}[10s]))`), fmt.Sprintf(`{"resultType":"matrix","result":[{"metric":{},"histograms":[[%d,{"count":"1","sum":"4","buckets":[[1,"4","5","1"]]}]]}]}`, pastBucket+20))
		ok("query", at(`rate(nothing[1m])`), `{"resultType":"vector","result":[]},"warnings":["there is no metric nothing: dmt stores only histograms, and other metrics need --prometheus-upstream and a token without limits"]`)
		ok("query", "time="+fmt.Sprint(pastBucket+80)+"&query=sum(rate(lat_count[1m]))", `{"resultType":"vector","result":[]},"warnings":["2 of 2 nodes are missing at the end: web-1, web-2"]`)

		ok("labels", "", `["__name__","instance","le","node","route"]`)
		ok("labels", "match[]=other&start=0&end=1e10", `["__name__","instance","node"]`)
		ok("labels", "end=5", `[]`)
		ok("label/__name__/values", "limit=40000", `["lat","lat_bucket","lat_count","lat_sum","other","other_bucket","other_count","other_sum"]`)
		ok("label/__name__/values", "limit=1", `["lat"],"warnings":["the list has more than 1 entries, and the rest are not listed: narrow the selector"]`)
		ok("label/__name__/values", url.Values{"match[]": {`{__name__=~".*_bucket"}`}}.Encode(), `["lat_bucket","other_bucket"]`)
		ok("label/node/values", "", `["web-1","web-2","web-3"]`)
		ok("label/node/values", url.Values{"match[]": {`lat_bucket{route="/pay"}`}}.Encode(), `["web-2"]`)
		ok("label/route/values", url.Values{"match[]": {`{node="web-1"}`, `other`}}.Encode(), `["/cart"]`)
		ok("label/instance/values", url.Values{"match[]": {`lat_count{instance!="web-1"}`}}.Encode(), `["web-2"]`)
		ok("label/U__http_2e_route/values", "", `[]`)
		ends := url.Values{"match[]": {`lat_bucket{route="/cart"}`}, "start": {fmt.Sprint(pastBucket)}, "end": {end}}.Encode()
		ok("label/le/values", ends, `["+Inf","1","1.25","1.6","2","2.5","3.15"]`)
		ok("label/le/values", strings.Replace(ends, "_bucket", "", 1), `[]`)
		ok("label/le/values", "", `[]`)
		ok("label/le/values", url.Values{"match[]": {`{node="web-1"}`, `{__name__=~".+"}`}}.Encode(), `[]`)
		ok("series", url.Values{"match[]": {`lat{node!="web-1"}`, `{__name__="lat",route="/pay"}`}}.Encode(), `[{"__name__":"lat","instance":"web-2","node":"web-2","route":"/pay"}]`)
		ok("metadata", "limit=40000", `{"lat":[{"type":"histogram","help":"","unit":""}],"other":[{"type":"histogram","help":"","unit":""}]}`)
		ok("query_exemplars", "query=x", `[]`)
		ok("rules", "", `{"groups":[]}`)
		ok("alerts", "", `{"alerts":[]}`)

		bad := func(path, form, want string) {
			t.Helper()
			f(path, form, 400, `{"status":"error","errorType":"bad_data","error":"dmt: `+want+`"}`)
		}
		bad("query", "query=", "query: expression is empty")
		bad("query", "query=1&time=noon", `time: \"noon\" is neither unix seconds nor a time like 2026-11-23T10:00:00Z`)
		bad("query", "query=lat", "lat cannot be answered from sketches: without a window it would be all values since the process started; use rate(lat[5m]) or increase")
		bad("query_range", "query=1&start=5&end=6", "step: parameter is missing")
		bad("query_range", "query=1&start=6&end=5&step=1", "step must be positive, and start must not be after end")
		bad("query_range", "query=1&start=0&end=1e6&step=1m&read=fast", `read: \"fast\" is not one of [\"linearizable\" \"leader\" \"stale\"]`)
		bad("series", "", "match[]: at least one selector is required")
		bad("labels", "match[]=1%2B1", `\"1+1\" is not a series selector; write latency_us{route=\"/cart\"}`)
		bad("query", "query=%zz", "parameters: invalid URL escape \\\"%zz\\\"")
		for _, path := range []string{"/-/healthy", "/-/ready"} {
			if status, _ := dial(t, c.Addr(0)).get(path); status != 200 {
				t.Errorf("%s: %d", path, status)
			}
		}
	})
}

// A dashboard query on a three-member cluster returns the quantiles of the raw values.
func TestPrometheus_EqualsSortedValues(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 3)
		seed := testenv.Seed(t)
		random := rand.New(rand.NewPCG(seed, 0))
		raw := make([][]float64, 30)
		for i := range raw {
			for node := range 3 {
				values := make([]int64, 20)
				for k := range values {
					values[k] = random.Int64N(100_000)
					raw[i] = append(raw[i], float64(values[k]))
				}
				addAt(t, c, `lat{route="/cart"}`, fmt.Sprint("web-", node), pastBucket+int64(i)*10, values...)
			}
		}
		for member := range 3 {
			g := grafanaClient{t, "http://" + c.Addr(member), httpClient(t)}
			status, text := g.call(http.MethodPost, "query_range", url.Values{
				"query": {`histogram_quantile(0.9, sum(rate(lat_bucket{route=~"/.*"}[1m0s])) by (le))`},
				"start": {fmt.Sprint(pastBucket + 60)}, "end": {fmt.Sprint(pastBucket + 300)}, "step": {"15"},
			}.Encode())
			var response struct {
				Data struct{ Result []struct{ Values [][2]any } }
			}
			if err := json.Unmarshal([]byte(text), &response); err != nil || status != 200 || len(response.Data.Result) != 1 || len(response.Data.Result[0].Values) != 17 {
				t.Fatalf("seed %d: member %d: %d %s, %v", seed, member, status, text, err)
			}
			for _, v := range response.Data.Result[0].Values {
				last := (int64(v[0].(float64)) - pastBucket) / 10
				sorted := slices.Sorted(slices.Values(slices.Concat(raw[last-6 : last]...)))
				at := 0.9 * float64(len(sorted)-1)
				want := sorted[int(at)] + (at-math.Floor(at))*(sorted[int(at)+1]-sorted[int(at)])
				if got, err := strconv.ParseFloat(v[1].(string), 64); err != nil || math.Abs(got-want) > 0.01*want {
					t.Errorf("seed %d: member %d at %v: %v, want %v", seed, member, v[0], v[1], want)
				}
			}
		}
	})
}

// A metric outside the token's scope appears not to exist, also in POST requests.
func TestPrometheus_LimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "web-1", pastBucket, 1)
		addAt(t, c, `secret{plan="x"}`, "web-2", pastBucket, 2)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		reader := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}}))
		f := func(caller authClient, path, form string, status int, want string) {
			t.Helper()
			g := grafanaClient{t, caller.baseURL, &http.Client{Transport: caller}}
			if got, response := g.call(http.MethodPost, path, form); got != status || !strings.Contains(response, want) {
				t.Errorf("%s %s: %d %s, want %d %s", path, form, got, response, status, want)
			}
		}
		query := fmt.Sprintf("time=%d&query=sum(increase(secret_count[1m]))", pastBucket+10)
		f(admin, "query", query, 200, `"1"]`)
		f(reader, "query", query, 200, `"result":[]},"warnings":["there is no metric secret_count: `)
		f(reader, "labels", "", 200, `["__name__","instance","le","node"]`)
		f(reader, "label/node/values", "", 200, `["web-1"]`)
		f(reader, "metadata", "", 200, `{"lat":[`)
		f(reader, "series", "match[]={node!=''}", 200, `[{"__name__":"lat","instance":"web-1","node":"web-1"}]`)
		f(all, "query", query, 401, `{"status":"error","errorType":"unauthorized","error":"dmt: authentication required`)
	})
}

// Old data remains only in wider buckets, so query windows are widened to whole buckets.
func TestPrometheus_OldData(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		if _, err := c.Server(0).SetRetention(t.Context(), &dmtv1.SetRetentionRequest{Retention: "10s node=1h fleet=1h\n1m node=1d fleet=1d\n10m node=forever fleet=forever\n1h node=forever fleet=forever\n1d node=forever fleet=forever"}); err != nil {
			t.Fatal(err)
		}
		g := grafanaClient{t, "http://" + c.Addr(0), httpClient(t)}
		// offsets in minutes, so that the minute may or may not end with a ten-minute bucket
		for _, after := range []int64{0, 5, 9} {
			name, minute := fmt.Sprint("x", after), time.Now().Add(-3*time.Hour).Truncate(10*time.Minute).Unix()+60*after
			addAt(t, c, name, "web-1", minute, slices.Repeat([]int64{7}, 60)...)
			for _, query := range []string{"sum(increase(" + name + "_count[40s]))", "increase(" + name + "_count[40s])"} {
				status, got := g.call(http.MethodPost, "query_range", url.Values{
					"query": {query}, "start": {fmt.Sprint(minute - 10)}, "end": {fmt.Sprint(minute + 200)}, "step": {"10"},
				}.Encode())
				values := ""
				for s := int64(10); s < 100; s += 10 {
					count := 20 // the share of the 60 values if the window is widened to two minutes
					if s >= 40 && s <= 60 {
						count = 40 // the share of the 60 values if the window is widened to one minute
					}
					values += fmt.Sprintf(`[%d,"%d"],`, minute+s, count)
				}
				if status != 200 || !strings.Contains(got, `"values":[`+strings.TrimSuffix(values, ",")+"]") || !strings.Contains(got, "wider buckets") {
					t.Errorf("%s: %d %s, want %s", query, status, got, values)
				}
			}
		}
	})
}
