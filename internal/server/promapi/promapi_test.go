package promapi

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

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
