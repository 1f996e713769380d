package server_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
)

func TestPrometheus_ResourceLabelsAndUnits(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, `lat{__res_job="cart",__res_unit="s"}`, "web-1", pastBucket, 1)
		addAt(t, c, `lat{__res_job="pay",__res_unit="ms"}`, "web-2", pastBucket, 2, 3)
		addAt(t, c, `lat`, "web-0", pastBucket, 4)
		addAt(t, c, `wait{__res_unit="s"}`, "web-1", pastBucket, 5)
		addAt(t, c, `wait_seconds`, "web-3", pastBucket, 6)
		g := grafanaClient{t, "http://" + c.Addr(0), httpClient(t)}
		f := func(path, key, value, want string) {
			t.Helper()
			form := url.Values{key: {value}, "time": {fmt.Sprint(pastBucket + 10)}}.Encode()
			if status, got := g.call(http.MethodGet, path, form); status != 200 || !strings.Contains(got, want) {
				t.Errorf("%s %s: %d %s, want %s in it", path, value, status, got, want)
			}
		}
		f("query", "query", `increase(lat_milliseconds_count[1m])`, fmt.Sprintf(`[{"metric":{"instance":"web-2","job":"pay"},"value":[%d,"2"]}]}}`, pastBucket+10))
		f("labels", "match[]", `lat`, `["__name__","instance","job","node","unit"]`)
		f("label/__name__/values", "match[]", `{__name__!~".*_(bucket|count|sum)"}`, `["lat","lat_milliseconds","lat_seconds","wait","wait_seconds"]`)
		f("label/job/values", "match[]", `lat_seconds_bucket`, `["cart"]`)
		f("label/node/values", "match[]", `lat{job=""}`, `["web-0"]`)
		f("label/node/values", "match[]", `wait_seconds`, `["web-3"]`)
		f("series", "match[]", `lat_seconds_count`, `[{"__name__":"lat_seconds_count","instance":"web-1","job":"cart","node":"web-1","unit":"s"}]`)
		f("metadata", "metric", `lat_seconds`, `{"lat_seconds":[{"type":"histogram","help":"","unit":"seconds"}]}`)
	})
}
