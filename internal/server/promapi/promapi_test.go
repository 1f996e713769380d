package promapi

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

func TestRoutes_RespondInTheFormatOfPrometheus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		nodetest.Add(t, node, `lat{route="/a"}`, "web-1", 5)
		nodetest.Add(t, node, `lat{route="/b"}`, "web-2", 5)
		nodetest.Add(t, node, `escaped{_u533a_="x"}`, "web-2", 5)
		m := metrics.New()
		reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
		mux := route.NewMux(Routes(reader, nodetest.Errors, m, Options{}), http.NotFound)
		f := func(target string, wantStatus int, want string) {
			t.Helper()
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
			if body := w.Body.String(); w.Code != wantStatus || !strings.Contains(body, want) || !json.Valid(w.Body.Bytes()) {
				t.Errorf("GET %s = %d %s, want %d with %s", target, w.Code, body, wantStatus, want)
			}
		}
		f("/api/v1/query?query=histogram_quantile(0.5,sum(rate(lat[5m])))", 200, `,"5"]}]}`)
		f("/api/v1/query?query=2&time=1.5", 200, `{"resultType":"scalar","result":[1.5,"2"]}`)
		f("/api/v1/query_range?query=2&start=0&end=60&step=1m", 200, `"values":[[0,"2"],[60,"2"]]`)
		f("/api/v1/label/node/values", 200, `"data":["web-1","web-2"]`)
		f("/api/v1/label/route/values?limit=1", 200, `"data":["/a"],"warnings":`)
		f("/api/v1/query?query=sum(", 400, `"errorType":"bad_data"`)
		f("/api/v1/query?query=2&time=noon", 400, "neither unix seconds")
		f("/api/v1/series", 400, "at least one selector is required")
		f("/api/v1/series?match[]={}", 400, "is not a series selector")
		f("/api/v1/labels?match[]=lat_bucket", 200, `"le"`)
		f("/api/v1/labels?match[]=unknown", 200, `"data":[],"warnings":["there is no metric unknown:`)
		f("/api/v1/labels?limit=all", 400, "limit")
		f("/api/v1/label/route/values?limit=-1", 200, `"data":["/a","/b"]}`)
		f("/api/v1/query?query=vector(1)&limit=-1", 200, `"1"]}]}}`)
		f("/api/v1/label/U__route/values?start=-292273086-05-16T16:47:06Z&end=292277025-08-18T07:12:54.999999999Z", 200, `["/a","/b"]`)
		f("/api/v1/label/U___533a_/values", 200, `["x"]`)
		f("/api/v1/label/route/values?start=-1e18&end=1e18", 200, `["/a","/b"]`)
		f("/api/v1/query?query=increase(lat_count[5m])&limit=1", 200, `"1"]}]},"warnings":["results truncated due to limit"`)
		f("/api/v1/query?query='a'&time=1", 200, `{"resultType":"string","result":[1,"a"]}`)
		f("/api/v1/query?query=vector(1)[2s:1s]&time=2", 200, `"values":[[1,"1"],[2,"1"]]`)
		f("/api/v1/query?query=1&stats=all", 200, `"stats":{"timings":`)
		f("/api/v1/query?query=1&timeout=soon", 400, "timeout")
		f("/api/v1/query?query=1&timeout=0", 200, `"1"]`)
		f("/api/v1/query_range?query=1&start=2000-01-01T00:00:00Z&step=1h", 200, `"values":[[946684800,"1"]]`)
		f("/api/v1/query?query=rate(lat_count[5m])/on()vector(1)", 422, `"errorType":"execution"`)
		f("/api/v1/query_range?query=1&step=1", 400, "start")
		f("/api/v1/query_range?query=1&start=0&end=1&step=1y", 200, `[[0,"1"]]`)
		f("/api/v1/query_range?query=1&start=0&end=11000&step=1", 200, `[11000,"1"]]`)
		f("/api/v1/query_range?query=1&start=0&end=11001&step=1", 400, "longer step")
		f("/api/v1/query_range?query='a'&start=0&end=1&step=1", 400, "string")
		f("/api/v1/format_query?query=1-1", 200, `"data":"1 - 1"`)
		node.Kill()
		f("/api/v1/labels", 503, `"errorType":"unavailable"`)
	})
}

func TestRoutes_ListMatchingLabelsAndSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		for _, s := range [][2]string{
			{`lat{__res_job="cart",__res_unit="s"}`, "a"},
			{`lat{__res_job="hidden",__res_unit="ms",job="pay"}`, "b"},
			{`lat{instance="db",node="own"}`, "c"},
			{`lat{route=""}`, "c"},
			{`size{__res_unit="By"}`, "d"},
			{`size_bytes`, "e"},
		} {
			nodetest.Add(t, node, s[0], s[1], 5)
		}
		m := metrics.New()
		reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
		mux := route.NewMux(Routes(reader, nodetest.Errors, m, Options{}), http.NotFound)
		f := func(target, want string, selectors ...string) {
			t.Helper()
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, pathPrefix+target+"&"+url.Values{"match[]": selectors}.Encode(), nil))
			var got struct{ Data json.RawMessage }
			if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || string(got.Data) != want {
				t.Errorf("GET %s of %q = %s, want the data %s", target, selectors, w.Body, want)
			}
		}
		f("labels?", `["__name__","exported_node","instance","job","le","node","route","unit"]`)
		f("labels?", `["__name__","instance","node"]`, "size_bytes")
		f("labels?", `[]`, "other")
		f("label/__name__/values?", `["lat","lat_milliseconds","lat_seconds","size","size_bytes"]`, `{__name__!~".*_(bucket|count|sum)"}`)
		f("label/__name__/values?", `["size_bytes","size_bytes_bucket","size_bytes_count","size_bytes_sum"]`, `{node="e"}`)
		f("label/__name__/values?", `["lat_count","lat_seconds_count"]`, `{__name__=~".*_count",node="a"}`)
		f("label/job/values?", `["cart","pay"]`, "lat")
		f("label/job/values?", `["cart"]`, "lat_seconds_bucket")
		f("label/job/values?", `["pay"]`, `lat{instance="b"}`)
		f("label/__res_job/values?", `[]`)
		f("label/route/values?", `[""]`)
		f("label/exported_node/values?", `["own"]`, `{instance="db"}`)
		f("label/instance/values?", `["a","b","c","db"]`, "lat")
		f("label/node/values?", `["b","e"]`, "size_bytes", `lat{job=~"p.*"}`)
		f("label/node/values?limit=2", `["a","b"]`)
		written := node.Now().Add(-time.Minute).Truncate(10 * time.Second).Unix()
		f(fmt.Sprintf("label/node/values?start=%d.999", written+9), `["d"]`, "size")
		f(fmt.Sprintf("label/node/values?start=%d", written+10), `[]`, "size")
		f(fmt.Sprintf("label/node/values?end=%d", written), `["d"]`, "size")
		f(fmt.Sprintf("label/node/values?end=%d.999", written-1), `[]`, "size")
		f("series?", `[{"__name__":"lat","instance":"a","job":"cart","node":"a","unit":"s"},{"__name__":"lat_seconds","instance":"a","job":"cart","node":"a","unit":"s"}]`, `{node="a"}`, `lat{job="cart"}`)
		f("series?limit=1", `[{"__name__":"lat_sum","dmt_node":"c","exported_node":"own","instance":"db","node":"own"}]`, "size", `lat_sum{node="own"}`)
		f("label/node/values?", `["own"]`, `lat{instance="db"}`)
		f("label/job/values?", `["cart","pay"]`, "up")
		f("label/instance/values?", `["b"]`, `up{job="pay"}`)
		f("label/node/values?", `["own"]`, `up`)
		f("label/__name__/values?", `[]`, `up`)
		f("series?", `[{"__name__":"up","instance":"a","job":"cart"},{"__name__":"up","instance":"b","job":"pay"}]`, `up{job!=""}`)
		f("metadata?metric=lat_seconds", `{"lat_seconds":[{"type":"histogram","help":"","unit":"seconds"}]}`)
		f("metadata?metric=size_bytes", `{"size_bytes":[{"type":"histogram","help":"","unit":""}]}`)
	})
}

func TestRoutes_IgnoreNoPartOfARequestInSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		m := metrics.New()
		reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
		mux := route.NewMux(Routes(reader, nodetest.Errors, m, Options{}), http.NotFound)
		f := func(request, contentType, body string, wantStatus int, want string) {
			t.Helper()
			method, target, _ := strings.Cut(request, " ")
			r := httptest.NewRequest(method, "/api/v1/"+target, strings.NewReader(body))
			r.Header.Set("Content-Type", contentType)
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, r)

			if w.Code != wantStatus || !strings.Contains(w.Body.String(), want) {
				t.Errorf("%s with %q = %d %s, want %d with %s", request, body, w.Code, w.Body, wantStatus, want)
			}
		}

		const multipart, form = "multipart/form-data; boundary=cut", "application/x-www-form-urlencoded"
		const parts = "--cut\r\nContent-Disposition: form-data; name=query; filename=q.txt\r\n\r\n7\r\n" +
			"--cut\r\nContent-Disposition: form-data; name=time\r\n\r\n5\r\n"
		f("POST query", multipart, parts+"--cut--\r\n", 200, `"result":[5,"7"]}}`)
		f("POST query", multipart, parts, 400, "EOF")
		f("POST query?query=7&time=5", multipart, "", 200, `"result":[5,"7"]}}`)
		f("POST query?query=7&time=5", "application/json", "{}", 200, `"result":[5,"7"]}}`)
		f("POST query?query=7&time=5", "application/json", "null", 200, `"result":[5,"7"]}}`)
		f("POST query?query=7", "application/json", `{"time":5}`, 400, form)
		f("POST query?query=7", "", "time=5", 400, form)
		f("GET query?query=7", form, "time=5", 400, "body of a GET")
		f("POST query", form, `{"query":"7"}`, 400, "parameter is missing")

		f("GET query?query=7&time=5&step=60&nocache=1", "", "", 200, `"result":[5,"7"]}}`)
		f("GET query?query=7&start=5", "", "", 200, `parameter \"start\" is ignored`)
		f("GET labels?match=lat", "", "", 200, `write match[]`)
		f("POST query?query=8", form, "query=7", 200, `only \"7\" is used`)
	})
}

func TestParseForm_RejectsOnlyACompressedBody(t *testing.T) {
	f := func(method, encoding, body string, wantOK bool) {
		t.Helper()
		r := httptest.NewRequest(method, "/api/v1/query?query=7", strings.NewReader(body))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		r.Header.Set("Content-Encoding", encoding)
		if err := parseForm(r); (err == nil) != wantOK {
			t.Errorf("parseForm(%s of %q in %s) = %v, want success: %v", method, body, encoding, err, wantOK)
		}
	}
	f("GET", "gzip", "", true)
	f("POST", "UTF-8", "time=5", true)
	f("POST", "snappy", "\x06\x14time=5", false)
}
