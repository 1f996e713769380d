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
		m := metrics.New()
		mux := route.NewMux(Routes(query.NewReader(node, forwarder, m.ObserveQuery), nodetest.Errors, m), http.NotFound)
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
		f("/api/v1/series", 400, "no selector")
		node.Kill()
		f("/api/v1/labels", 503, `"errorType":"unavailable"`)
	})
}

func TestRoutes_ListWhatSelectorsSelect(t *testing.T) {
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
		mux := route.NewMux(Routes(query.NewReader(node, forwarder, m.ObserveQuery), nodetest.Errors, m), http.NotFound)
		f := func(target, want string, selectors ...string) {
			t.Helper()
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, pathPrefix+target+"&"+url.Values{"match[]": selectors}.Encode(), nil))
			var got struct{ Data json.RawMessage }
			if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || string(got.Data) != want {
				t.Errorf("GET %s of %q = %s, want the data %s", target, selectors, w.Body, want)
			}
		}
		f("labels?", `["__name__","exported_node","instance","job","node","route","unit"]`)
		f("labels?", `["__name__","node"]`, "size_bytes")
		f("labels?", `[]`, "other")
		f("label/__name__/values?", `["lat","lat_milliseconds","lat_seconds","size","size_bytes"]`)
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
		f("series?", `[{"__name__":"lat","job":"cart","node":"a","unit":"s"},{"__name__":"lat_seconds","job":"cart","node":"a","unit":"s"}]`, `{node="a"}`, `lat{job="cart"}`)
		f("series?limit=1", `[{"__name__":"lat_sum","exported_node":"own","instance":"db","node":"c"}]`, "size", `lat_sum{node="c"}`)
		f("metadata?metric=lat_seconds", `{"lat_seconds":[{"type":"histogram","help":"","unit":"seconds"}]}`)
		f("metadata?metric=size_bytes", `{"size_bytes":[{"type":"histogram","help":"","unit":""}]}`)
	})
}
