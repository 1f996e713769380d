package server_test

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
)

func TestWindowSlips_ReachEveryRoute(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startWithMonths(t)
		c := dial(t, cluster.Addr(0))
		f := func(method, fields string, wantStatus int, want string) {
			t.Helper()
			if status, body := c.post(method, `{`+fields+`}`); status != wantStatus || !strings.Contains(body, want) {
				t.Errorf("%s with %s = %d %s, want %d and %s", method, fields, status, body, wantStatus, want)
			}
		}
		page := func(path, from, to string) {
			t.Helper()
			path += "&" + url.Values{"from": {from}, "to": {to}}.Encode()
			if status, body := c.get(path); status != 400 || strings.Count(body, "write the date too") != 1 {
				t.Errorf("GET %s = %d, want 400 and the advice once:\n%s", path, status, body)
			}
		}

		const (
			lat       = `"metric":"lat",`
			bareDate  = `"from":"2026-03-02","to":"16:00"`
			withClock = `"from":"2026-02-16 09:00","to":"16:00"`
			noDashes  = `"to":"20260216090000"`
		)
		for _, method := range []string{"Query", "QueryStream", "Outliers", "Sketches", "Explain"} {
			f(method, lat+bareDate, 400, "as in 2026-03-02T16:00")
			f(method, lat+withClock, 400, "as in 2026-02-16T16:00")
			f(method, lat+`"last":"1h",`+noDashes, 400, "write 2026-02-16T09:00:00")
		}
		f("Changes", bareDate, 400, "as in 2026-03-02T16:00")
		f("Changes", withClock, 400, "as in 2026-02-16T16:00")
		f("Explain", lat+`"last":"1d","base_from":"2026","base_to":"2026-02-01"`, 400, `"base_from: `)
		f("Delete", lat+`"from":"3600","align":"outward"`, 400, "write an age with its unit")
		f("Query", lat+`"from":20260201`, 400, "write 2026-02-01")
		f("Query", lat+`"to":20260216090000`, 400, "write 2026-02-16T09:00:00")
		f("AddValues", lat+`"node":"web-1","values":[1],"at":20260201`, 400, "write 2026-02-01")

		for _, path := range []string{"/metric?metric=lat", "/explain?metric=lat&quantile=0.5"} {
			page(path, "2026-02-16", "16:00")
			page(path, "2026-02-16 09:00", "16:00")
		}

		for _, method := range []string{"Delete", "Quarantine"} {
			for _, fields := range []string{bareDate, withClock, noDashes, `"from":"20260210","align":"outward"`} {
				f(method, lat+fields, 400, `"reason":"bad_time"`)
			}
		}
		f("Query", `"metric":"lat"`, 200, `"count":"3"`)
	})
}

func TestPlanRemoval_HasTheSpanOrTheErrorOfTheCommand(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startWithMonths(t).Addr(0))
		f := func(fields string, wantStatus int, want string) {
			t.Helper()
			if status, body := c.post("PlanRemoval", `{`+fields+`}`); status != wantStatus || !strings.Contains(body, want) {
				t.Errorf("PlanRemoval with %s = %d %s, want %d and %s", fields, status, body, wantStatus, want)
			}
		}

		const tenMinutes = `"metric":"lat","from":"2026-01-15T10:00Z","to":"2026-01-15T10:10Z"`
		f(`"request":{`+tenMinutes+`,"align":"outward"}`, 400, `"reason":"coarsens"`)
		f(`"request":{`+tenMinutes+`,"align":"outward","allow_coarsening":true}`, 200,
			`{"from":"2026-01-15T10:00:00Z","to":"2026-01-15T11:00:00Z","lost":[{"from":"2026-01-15T10:00:00Z","to":"2026-01-15T11:00:00Z","width":"1h"}]}`)
		f(`"request":{`+tenMinutes+`},"delete":true`, 400, "can be deleted")
		f(`"request":{`+tenMinutes+`,"release":true}`, 400, "can be released")
		f(`"request":{"metric":"lat"},"delete":true`, 200, `{"lost":[]}`)
		f(`"request":{"metric":"lat","allow_coarsening":true}`, 200, `{"from":"2024-03-04T00:00:00Z","lost"`)
		f(``, 400, "metric")

		// At the limit of quarantines, only a command that adds no rule passes.
		for i := range storage.MaxQuarantines {
			c.post("Quarantine", fmt.Sprintf(`{"metric":"other","nodes":["n%d"]}`, i))
		}
		f(`"request":{"metric":"other","nodes":["new"]}`, 400, "which is the limit")
		f(`"request":{"metric":"other","nodes":["n1"],"last":"1h","release":true}`, 400, "which is the limit")
		f(`"request":{"metric":"other","nodes":["n1"]}`, 200, "from")
		f(`"request":{"metric":"other","nodes":["n1"],"release":true}`, 200, "from")
		f(`"request":{"metric":"other{*}"}`, 200, "from")
		f(`"request":{"metric":"other","nodes":["new"]},"delete":true`, 200, "from")

		if _, body := c.post("Query", `{"metric":"lat"}`); !strings.Contains(body, `"count":"3"`) {
			t.Errorf("after the plans, Query = %s, want all 3 values", body)
		}
	})
}
