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
		nodetest.Add(t, node, `gr_uf6__udf_e{stra_udf_e="x"}`, "a", 5)
		nodetest.Add(t, node, `own{pod="p"}`, "b", 5)
		m := metrics.New()
		reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
		mux := route.NewMux(Routes(reader, nodetest.Errors, m, Options{SenderNodeLabel: "pod"}), http.NotFound)
		for target, want := range map[string]string{
			`label/pod/values`: `["a","p"]`,
			`label/pod/values?match[]=gr__e_count{stra_e="x"}`: `["a"]`,
			`label/stra_e/values?match[]={pod="a"}`:            `["x"]`,
			`labels?match[]=gr__e`:                             `["__name__","instance","node","pod","stra_udf_e"]`,

			`series?match[]=gr__e`:       `[{"__name__":"gr_uf6__udf_e","instance":"a","node":"a","pod":"a","stra_udf_e":"x"}]`,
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
