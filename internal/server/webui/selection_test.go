package webui

import (
	"fmt"
	"html"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
)

// linkNamed returns the target of the first link with a text.
func linkNamed(t *testing.T, body, text string) string {
	t.Helper()
	m := regexp.MustCompile(`href="\.([^"]*)"[^>]*>` + regexp.QuoteMeta(text) + `</a>`).FindStringSubmatch(body)
	if m == nil {
		t.Fatalf("no link %q in %s", text, body)
	}
	return html.UnescapeString(m[1])
}

// submitQuery returns the target of the metric page's form, with its fields unchanged.
func submitQuery(body string) string {
	_, form, _ := strings.Cut(body, `<form id="query"`)
	form, _, _ = strings.Cut(form, "</form>")

	fields := url.Values{}
	for _, m := range regexp.MustCompile(`name="([^"]*)" value="([^"]*)"`).FindAllStringSubmatch(form, -1) {
		fields.Add(m[1], html.UnescapeString(m[2]))
	}
	return "/metric?" + fields.Encode()
}

// serveTwoRegions has the value 10 from the north at 23:59, and 20 from the south at 00:09. It is then 00:10.
func serveTwoRegions(t *testing.T) pageGetter {
	node, get := serveUI(t)
	nodetest.Add(t, node, `lat{region="north"}`, "n", 10)
	time.Sleep(10 * time.Minute)
	nodetest.Add(t, node, `lat{region="south"}`, "s", 20)
	return get
}

const markOfNorth = "&at=1999-12-31T23:59Z/2000-01-01T00:00Z"

func TestMark_GoesWhenItLeavesTheGraph(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		const page = "/metric?metric=lat{*}" + markOfNorth
		body := wantPage(t, get, page, "Marked: 1999-12-31 23:59:00 to 2000-01-01 00:00:00", "span: <strong>10<")
		for _, target := range []string{linkNamed(t, body, "Zoom in"), linkNamed(t, body, "Zoom out"), submitQuery(body)} {
			wantPage(t, get, target, "span: <strong>10<")
		}

		unmarked := []string{"!marked span", "!?at=", `!name="at"`}
		wantPage(t, get, linkNamed(t, body, "Earlier"), append(unmarked, "No data in this window")...)
		wantPage(t, get, page+"&from=20m&to=15m", unmarked...)
		wantPage(t, get, page+"&last=5m", append(unmarked, "Median: <strong>20<", "Explain this window")...)
		wantPage(t, get, "/metric?metric=lat{*}&last=all&at=1999-01-01/1999-01-02", append(unmarked, "2 values")...)

		// The figures leave out the part of a mark that the graph does not show.
		wantPage(t, get, "/metric?metric=lat{*}&last=5m&at=1999-12-31/2000-01-02", "Marked: 2000-01-01 00:05:00 to", "span: <strong>20<")

		time.Sleep(55 * time.Minute)
		wantPage(t, get, page, append(unmarked, "Median: <strong>20<")...)
	})
}

func TestMark_IsInTheZoneOfTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const page = "/metric?metric=lat{*}&tz=Asia/Tokyo&from=2000-01-01T08:30&at=2000-01-01T08:59/PT1M"
		wantPage(t, serveTwoRegions(t), page, "Marked: 2000-01-01 08:59:00", "span: <strong>10<")
	})
}

func TestMark_WithoutValuesLeavesTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		for _, selection := range []string{`lat{region="south",*}`, `lat{*}&node=s`, `lat{*}&node=s&by=region`} {
			body := wantPage(t, get, "/metric?metric="+selection+markOfNorth,
				"23:59:00 to 2000-01-01 00:00:00, has no values", `id="picture"`, "Median: <strong>20<", "Explain this window",
				"!No data", "!n the marked span")
			wantPage(t, get, linkNamed(t, body, "Remove the mark"), "Median: <strong>20<", "!marked span")
		}

		_, body := get(`/metric?metric=lat{region="south",*}` + markOfNorth)
		wantPage(t, get, menuOf(body, "region")["north"], "span: <strong>10<")
	})
}

func TestMark_WithoutValuesLeavesTheLinesOfUnits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{__res_unit="s"}`, "n", 1)
		nodetest.Add(t, node, `lat{__res_unit="ms"}`, "n", 1)
		wantPage(t, get, "/metric?metric=lat&at=20m/10m", "has no values", `id="legend"`, "!No data")
	})
}

func TestPlotFile_ShowsTheSelectionOfItsPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		body := wantPage(t, get, "/metric?metric=lat{*}&node=n,s&by=region"+markOfNorth, "The groups are those of the marked span.")
		wantPage(t, get, linkNamed(t, body, "Chart as an SVG file"), "lat{*} on n, s by region", "north", "!south")
	})
}

func TestNodes_AreAllNamedAndKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for _, name := range []string{"web-1", "web-2", "db-1", "a", "b", "a,b", "my host", " padded", "w[1]", "w*"} {
			nodetest.Add(t, node, "lat", name, 5)
		}

		f := func(nodes []string, wantTitle string, wantCount int) {
			t.Helper()
			want := []string{"<title>lat on " + wantTitle + "<", "<h1>lat on " + wantTitle + "<", fmt.Sprintf(" of %d node", wantCount), "!No node"}
			body := wantPage(t, get, "/metric?metric=lat&"+url.Values{"node": nodes}.Encode(), want...)
			for _, target := range []string{submitQuery(body), linkNamed(t, body, "day"), linkNamed(t, body, "Zoom out")} {
				wantPage(t, get, target, want...)
			}
			wantPage(t, get, linkNamed(t, body, "All nodes"), "<h1>lat<", " of 10 nodes")

			body = wantPage(t, get, linkNamed(t, body, "Explain this window"), "<h1>Changes of lat on "+wantTitle+"<")
			wantPage(t, get, linkNamed(t, body, "All nodes"), "<h1>Changes of lat<")
		}
		f([]string{"web-1", "web-2"}, "web-1, web-2", 2)
		f([]string{"", "web-2"}, "web-2", 1)
		f([]string{"web-1,web-2"}, "web-1, web-2", 2)
		f([]string{"web-1 "}, "web-1", 1)
		f([]string{"web-[1,2], db-*, my host,"}, `"web-[1,2]", db-*, "my host"`, 4)
		f([]string{"a,b"}, `"a,b"`, 1)
		f([]string{"a", "b"}, "a, b", 2)
		f([]string{" padded", "w[1]", `w\*`}, `" padded", w[1], w\*`, 3)

		wantPage(t, get, "/metric?metric=lat&node=web-1,"+strings.Repeat("a-node-that-has-gone,", 80)+"db-1", " of 2 nodes")
		wantPage(t, get, "/metric?metric=lat&node=web-1,web-9", "is named <code>web-9</code>", " of 1 node")
		wantPage(t, get, "/explain?metric=lat&node=web-1,web-2", "on web-1, web-2<", "!No node")
		wantPage(t, get, "/plot.svg?metric=lat&node=web-1,web-2", "lat on web-1, web-2")

		body := wantPage(t, get, "/metric?metric=lat&node=gone&graph=p90", "Other nodes have values from")
		wantPage(t, get, linkNamed(t, body, "Show all data"), " of 10 nodes", "Graph <strong>p90<")
	})
}

func TestQueryForm_KeepsTheWholeView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		const view = "metric=lat{*}&period=today&node=n&node=s&at=5m/now&by=region&graph=p90&tz=UTC&read=leader&sort=node&group_sort=name&week=on&p99=on"
		_, body := get("/metric?" + view)

		want, _ := url.ParseQuery(view)
		got, _ := url.ParseQuery(strings.TrimPrefix(submitQuery(body), "/metric?"))
		if got = withParams(got); got.Encode() != want.Encode() {
			t.Errorf("the form sends %s, want %s", got.Encode(), want.Encode())
		}
	})
}

func TestRejectedParameter_IsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		for _, bad := range []string{"hours=Mon&except=1999-12-30", "at=soon", "at=1m/2m", "read=fast", "period=2026-13", "last=soon"} {
			status, body := get("/metric?metric=lat{*}&" + bad)
			if status != 400 {
				t.Errorf("the page with %s has the status %d, want 400", bad, status)
			}
			wantPage(t, get, submitQuery(body), "2 values")
			wantPage(t, get, linkNamed(t, body, "day"), "2 values")
		}

		_, body := get("/explain?metric=lat{*}&hours=Mon")
		wantPage(t, get, linkNamed(t, body, "Charts"), "2 values")
	})
}

func TestExplanation_NamesItsBaseAndKeepsItFromTheCharts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		wantPage(t, get, "/explain?metric=lat{*}&last=5m&base_offset=10m"+markOfNorth, `aria-current="true">10m earlier`, "!?at=")
		wantPage(t, get, "/metric?metric=lat{*}&base_offset=1d&quantile=0.9", "Explain this window", "!base_offset", "!quantile=")
	})
}

func TestStaleRead_IsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		for _, page := range []string{"/metric", "/explain", "/plot.svg"} {
			wantPage(t, get, page+"?metric=lat{*}&read=stale", "may be out of date")
			wantPage(t, get, page+"?metric=lat{*}", "!may be out of date")
		}
	})
}

func TestWindow_WithOnlyAnEndBeginsWithItsValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		get := serveTwoRegions(t)
		const selection = "?metric=lat{*}&to=2000-01-01T00:05Z"
		wantPage(t, get, "/metric"+selection+"&week=on&by=region", "1 value of 1 node from 1999-12-31 23:59:00", "!0001-", `!<p class="bad">`)
		wantPage(t, get, "/metric"+selection+"&at=/2000-01-01T00:01Z", "Marked: 1999-12-31 23:59:00", "!0001-")
		wantPage(t, get, "/plot.svg"+selection, "<svg", "!0001-")
		wantPage(t, get, "/explain?metric=lat{*}&last=5m&base_to=5m", "1999-12-31 23:59:00", "!0001-")
	})
}

func TestFilters_SelectTheValuesWithoutALabel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="/a"}`, "n", 1)
		nodetest.Add(t, node, `lat{__res_job="cart",error_type="timeout",route="/b"}`, "n", 2)

		const without = "Without this label"
		_, body := get("/metric?metric=lat{*}")
		for _, label := range []string{"error_type", "job"} {
			wantPage(t, get, menuOf(body, label)[without], "between 1 and 1.", `aria-current="true"><i>`+without)
		}
		if menu := menuOf(body, "route"); len(menu) != 2 || menu[without] != "" {
			t.Errorf("the menu of a label that all values have is %v, want only /a and /b", menu)
		}
	})
}
