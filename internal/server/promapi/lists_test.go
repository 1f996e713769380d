package promapi

import (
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

func TestLists_ResolveAliases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		nodetest.Add(t, node, `lat{route="x"}`, "a", 5)
		nodetest.Add(t, node, `own{pod="p"}`, "b", 5)
		m := metrics.New()
		reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
		mux := route.NewMux(Routes(reader, nodetest.Errors, m, Options{SenderNodeLabel: "pod"}), http.NotFound)
		for target, want := range map[string]string{
			`label/pod/values`: `["a","p"]`,
			`label/pod/values?match[]=lat_count{route="x"}`: `["a"]`,
			`label/route/values?match[]={pod="a"}`:          `["x"]`,
			`labels?match[]=lat`:                            `["__name__","instance","node","pod","route"]`,

			`series?match[]=lat`:         `[{"__name__":"lat","instance":"a","node":"a","pod":"a","route":"x"}]`,
			`series?match[]=up{pod="a"}`: `[{"__name__":"up","instance":"a","pod":"a"}]`,
		} {
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, pathPrefix+target, nil))
			if !strings.Contains(w.Body.String(), `"data":`+want+"}") {
				t.Errorf("GET %s = %s, want the data %s", target, w.Body, want)
			}
		}
	})
}
