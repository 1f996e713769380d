package webui

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
)

func TestGroups_AreRankedBeforeTheyAreCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for i := range maxGroupRows {
			nodetest.Add(t, node, fmt.Sprintf(`lat_ms{route="/%03d"}`, i), "a", int64(10+i))
		}
		for _, value := range []int64{1, 1, 2000} {
			nodetest.Add(t, node, `lat_ms{route="/tail"}`, "b", value)
		}
		time.Sleep(time.Minute) // the rate omits the latest step

		f := func(parameters, wantFirstRow, wantFirstLine string) {
			t.Helper()
			body := wantPage(t, get, "/metric?metric=lat_ms{*}&by=route"+parameters, "first 100 of 101 groups", "6 highest of 101 groups")
			if got := tableRows(body, strings.Count(wantFirstRow, "|")+1)[0]; got != wantFirstRow {
				t.Errorf("first row with %q = %s, want %s", parameters, got, wantFirstRow)
			}

			_, legend, _ := strings.Cut(body, `id="legend"`)
			first, _, _ := strings.Cut(legend, "</li>")
			if !strings.Contains(first, wantFirstLine) || strings.Count(body, `class="dmt-line`) != 2*plot.MaxLines {
				t.Errorf("legend with %q begins with %s, want %s and %d lines", parameters, first, wantFirstLine, plot.MaxLines)
			}
		}
		f("", `route="/tail" | 1 ms | 1.96002 s | 0.0231 /s | 3`, "/tail")
		f("&graph=median", `route="/099" | 109 ms`, "/099")
		f("&graph=0.25", `route="/099" | 109 ms | 109 ms | 109 ms`, "/099")
		f("&graph=rate", `route="/tail"`, "/tail")
		f("&group_sort=-p99", `route="/000"`, "/tail")

		wantPage(t, get, "/plot.svg?metric=lat_ms{*}&by=route&graph=p99&step=1m", "p99 of lat_ms{*} by route", `>route="/tail"</text>`)
		wantPage(t, get, "/plot.svg?metric=lat_ms{*}&by=route", ">certified interval</text>", "!/tail")
	})
}

func TestGroups_ByNodeAndByUnknownLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/a"}`, "web*", 7)
		nodetest.Add(t, node, `lat{route="/a"}`, "web-1", 5)
		nodetest.Add(t, node, `own{node="label"}`, "web-1", 5)

		const page, unknown = "/metric?metric=lat{*}&by=", "has the label <code>rout</code>. Group by <a"
		wantPage(t, get, page+"node", `node=web%5C%2A">node="web*"</a>`, `node="web*": 7`, `node="web-1": 5`, "!has the label")
		wantPage(t, get, page+"node,route", `>route="/a",node="web-1"</a>`)
		wantPage(t, get, page+"rout", unknown, ">route</a>.", `!id="groups"`)
		wantPage(t, get, page+"route,rout", unknown, `id="groups"`)
		if status, _ := get(page + "node,node"); status != http.StatusBadRequest {
			t.Errorf("GET %snode,node = %d, want 400", page, status)
		}
		wantPage(t, get, "/metric?metric=own{*}&by=node", `>node="label"</a>`, `!node="web-1"`)
	})
}

func TestMetricPage_GraphsAnyQuantileAndTheRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "lat_ms", "n", 7)

		const page = "/metric?metric=lat_ms&graph="
		wantPage(t, get, page+"P99.9", "p99.9: 7 ms", "<td>p99.9</td>", "&quantile=0.999&", `aria-current="true">p99.9<`, "plot.svg?graph=p99.9")
		wantPage(t, get, page+"0.42", "p42: 7 ms", `aria-current="true">p42<`)
		wantPage(t, get, page+"rate&from=1999-12-31T23:00Z&to=1999-12-31T23:59:30Z", "Values per second", "!quantile=")
		wantPage(t, get, page+"median", "Show p99", `!id="caption"`)

		for _, text := range []string{"95", "p101", "-0.1", "NaN", "p", "mean"} {
			for _, path := range []string{page, "/plot.svg?metric=lat_ms&graph="} {
				if status, body := get(path + url.QueryEscape(text)); status != http.StatusBadRequest || !strings.Contains(body, "such as p95") {
					t.Errorf("GET %s%s = %d, want 400 with an example", path, text, status)
				}
			}
		}
	})
}

func TestGroups_RateCoversOnlyTheTimeThatCanHaveValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/a"}`, "n", 1)
		time.Sleep(30 * time.Second)
		nodetest.Add(t, node, `lat{route="/b"}`, "n", 1)

		f := func(parameters, wantRate string) {
			t.Helper()
			rows := tableRows(wantPage(t, get, "/metric?metric=lat{*}&by=route&group_sort=-name&"+parameters), 4)
			if want := `route="/b" | 1 | 1 | ` + wantRate; len(rows) == 0 || rows[0] != want {
				t.Errorf("groups with %s = %q, want %s first", parameters, rows, want)
			}
		}
		f("last=1d", "0.01 /s")
		f("from=1h&to=2000-01-02", "0.01 /s")
		f("last=70s", "0.0125 /s")
	})
}

func TestGroups_RateOfValuesFromTheFuture(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t, func(ui *UI) { ui.Sources = shiftedSource{ui.Sources.(query.Source), -2 * time.Minute} })
		nodetest.Add(t, node, `lat{route="/a"}`, "n", 1)

		wantPage(t, get, "/metric?metric=lat{*}&by=route&last=all", ">0.1 /s<")
	})
}

func TestMetricPage_RateStepsCoverAnExportInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "lat", "n", 7)

		const page = "/metric?metric=lat&graph="
		wantPage(t, get, page+"rate&last=15m", "per second, in steps of 1m. The latest step is left out")
		wantPage(t, get, page+"rate&last=5m", "per second, in steps of 1m.")
		wantPage(t, get, page+"rate&from=70s&to=40s", "per second, in steps of 10s.")
		wantPage(t, get, page+"p99&last=15m", "p99, in steps of 30s.", "!left out")
	})
}

func TestExplainLinks_FollowTheQuantileOnScreen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for _, slowdown := range []int64{1, 10} {
			for i := range int64(40) {
				nodetest.Add(t, node, `lat{route="/a"}`, "n", 100+i)
				nodetest.Add(t, node, `lat{route="/b"}`, "n", (100+i)*slowdown)
			}
			time.Sleep(time.Minute)
		}

		wantPage(t, get, "/metric?metric=lat{*}&by=route", "&quantile=0.99&")
		wantPage(t, get, "/metric?metric=lat{*}", "!quantile=")

		const explain = "/explain?metric=lat{*}&from=2m&to=1m&quantile=0.9"
		const causeSelector = "&metric=lat%7Broute"
		wantPage(t, get, explain+"&graph=median", "graph=p90"+causeSelector, "!graph=median"+causeSelector)
		wantPage(t, get, explain, causeSelector, "!graph=")
	})
}

func TestGroups_RateOfOneMetricIgnoresOlderLabelSets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/a"}`, "n", 1)
		time.Sleep(10 * time.Minute)
		nodetest.Add(t, node, "lat", "n", 1)

		wantPage(t, get, "/metric?metric=lat{only}&by=node", ">0.0143 /s<")
	})
}

func TestGroups_AreRankedAcrossUnits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{__res_unit="s",route="/a"}`, "n", 2)
		nodetest.Add(t, node, `lat{__res_unit="ms",route="/b"}`, "n", 30)
		nodetest.Add(t, node, `lat{__res_unit="us",route="/a"}`, "n", 100)

		f := func(parameters string, want ...string) {
			t.Helper()
			rows := tableRows(wantPage(t, get, "/metric?metric=lat{*}&"+parameters), 2)
			if len(rows) < len(want) || !slices.Equal(rows[:len(want)], want) {
				t.Errorf("groups with %s = %q, want %q first", parameters, rows, want)
			}
		}
		f("by=unit", `unit="s" | 2 s`, `unit="ms" | 30 ms`, `unit="us" | 100 µs`)
		f("by=route", `route="/a",unit="s" | 2 s`, `route="/b",unit="ms" | 30 ms`, `route="/a",unit="us" | 100 µs`)
		f("by=route&group_sort=-median", `route="/a",unit="us" | 100 µs`)
		wantPage(t, get, "/metric?metric=lat{*}&by=rout", "has the label <code>rout</code>")

		// Without a grouping, nothing merges the units.
		f("", `unit="s" | 2 s`, `unit="ms" | 30 ms`, `unit="us" | 100 µs`)
		wantPage(t, get, "/metric?metric=lat{*}&week=on", `id="legend"`, `!id="median"`, `!id="heatmap"`, `!id="week"`, `!id="quantiles"`, `!id="nodes"`)
		wantPage(t, get, "/plot.svg?metric=lat{*}&last=1h", "by unit")
	})
}

func TestGroups_AreSplitByTheStatedUnit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat_seconds{__res_unit="ms",unit="web"}`, "n", 30)
		nodetest.Add(t, node, `lat_seconds{__res_unit="us",unit="web"}`, "n", 100)
		nodetest.Add(t, node, `lat_seconds{unit="web"}`, "n", 2)

		// The label "unit" is an ordinary one here. Without a stated unit, the name gives it.
		want := []string{
			`unit="web",__res_unit="" | 2 s`,
			`unit="web",__res_unit="ms" | 30 ms`,
			`unit="web",__res_unit="us" | 100 µs`,
		}
		rows := tableRows(wantPage(t, get, "/metric?metric=lat_seconds{*}&by=unit"), 2)
		if len(rows) < len(want) || !slices.Equal(rows[:len(want)], want) {
			t.Errorf("groups = %q, want %q first", rows, want)
		}
	})
}

func TestMetricPage_WindowWithoutStartBeginsWithTheFirstValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "lat", "n", 7)

		const selection = "?metric=lat&to=2000-01-01T00:10Z"
		wantPage(t, get, "/metric"+selection+"&graph=p99", "p99, in steps of 10s.", "from=1999-12-31T23%3A48%3A00Z")
		wantPage(t, get, "/metric?metric=lat&to=1999-01-01", "No data in this window.")
	})
}
