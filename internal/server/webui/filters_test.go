package webui

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/window"
)

var linkPattern = regexp.MustCompile(`<a href="\./(metric[^"]*)"[^>]*>(?:<i>)?([^<]*)`)

// menuOf returns the links in a label's filter menu, keyed by their text.
func menuOf(body, label string) map[string]string {
	_, menu, _ := strings.Cut(body, `id="filter-`+label+`"`)
	menu, _, _ = strings.Cut(menu, "</details>")
	links := make(map[string]string)
	for _, m := range linkPattern.FindAllStringSubmatch(menu, -1) {
		links[html.UnescapeString(m[2])] = "/" + html.UnescapeString(m[1])
	}
	return links
}

func TestFilters_SelectAnyValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		values := []string{`a"b`, `back\slash`, "<blink>", "a&b c+d", "größe 日本", "two\nlines", `x",y="z`, ",*}", "100%"}
		for i, value := range values {
			m, err := window.NewMetric("lat", window.Label{Name: "v", Value: value})
			if err != nil {
				t.Fatal(err)
			}
			nodetest.Add(t, node, string(m), "n", int64(i))
		}
		_, body := get("/metric?metric=lat{*}")
		for i, value := range values { // each link is taken from the page that the previous link led to
			link := menuOf(body, "v")[value]
			if link == "" {
				t.Fatalf("no link for %q in %s", value, body)
			}
			_, body = get(link)
			if want := fmt.Sprintf("between %d and %d.", i, i); !strings.Contains(body, want) || strings.Contains(body, "<blink>") {
				t.Errorf("GET %s for %q = %s, want %s", link, value, body, want)
			}
		}
	})
}

func TestFilters_KeepOtherConditions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for _, m := range []string{`lat{code="200",route="/a"}`, `lat{code="500",route="/b"}`, `lat{__res_job="cart",code="200",route="/c"}`} {
			nodetest.Add(t, node, m, "n", 1)
		}
		f := func(selector, label string, want ...string) {
			t.Helper()
			_, body := get("/metric?tz=UTC&metric=" + url.QueryEscape(selector))
			var got []string
			for _, link := range menuOf(body, label) {
				u, err := url.Parse(link)
				if err != nil || u.Query().Get("tz") != "UTC" {
					t.Errorf("link %s loses the zone: %v", link, err)
					continue
				}
				got = append(got, u.Query().Get("metric"))
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("menu %s of %s = %q, want %q", label, selector, got, want)
			}
		}
		f(`lat{code=~"2.*"}`, "route", `lat{code=~"2.*",route="/a"}`, `lat{code=~"2.*",route="/c"}`)
		f(`lat{code=~"2.*"}`, "code", `lat`, `lat{code="200"}`, `lat{code="500"}`)
		f(`lat{code="500",route="/b"}`, "route", `lat{code="500",route="/b"}`, `lat{code="500"}`)
		f(`lat{__res_job="cart",*}`, "job", `lat`, `lat{job=""}`, `lat{job="cart"}`)
		f(`lat{only}`, "code", `lat{code="200"}`, `lat{code="500"}`) // the metric without labels has no data
		f(`lat{typo="x",*}`, "typo", `lat`)
		if _, body := get(`/metric?by=route&metric=lat{code=~"2.*"}`); !strings.Contains(body, `route=&#34;/a&#34;</a>`) {
			t.Errorf("a group of a selector with a pattern has no link in %s", body)
		}
		if _, body := get("/metric?metric=lat{*}&last=10s"); strings.Contains(body, "filter-route") {
			t.Errorf("labels without values in the window are offered in %s", body)
		}
	})
}

func TestFilters_SearchManyValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for i := range maxFilterValues + 2 {
			nodetest.Add(t, node, fmt.Sprintf(`lat{route="/r%03d"}`, i), "n", 1)
		}
		if _, body := get("/metric?metric=lat{*}"); len(menuOf(body, "route")) != maxFilterValues || !strings.Contains(body, ">2 more<") || !strings.Contains(body, `name="find"`) {
			t.Errorf("want %d values, 2 more and a search in %s", maxFilterValues, body)
		}
		if _, body := get("/metric?metric=lat{*}&x=" + strings.Repeat("x", maxMenuBytes/2)); len(menuOf(body, "route")) != 2 {
			t.Errorf("a menu repeats a long URL %d times, want 2", len(menuOf(body, "route")))
		}
		status, body := get("/metric?metric=lat{*}&label=route&find=R061")
		if menu := menuOf(body, "route"); status != http.StatusOK || len(menu) != 1 || menu["/r061"] == "" || strings.Contains(body, "find=") {
			t.Errorf("search = %d %v, want only /r061, and no link that repeats the search", status, menu)
		}
	})
}

func TestMenus_OmitConstantLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{__res_job="cart",route="/a",scheme="http"}`, "n", 1)
		nodetest.Add(t, node, `lat{__res_job="cart",error_type="timeout",route="/b",scheme="http"}`, "n", 1)

		f := func(parameters, wantFilters, wantGroupings string) {
			t.Helper()
			_, body := get("/metric?" + parameters)
			var filters, groupings []string
			for _, m := range regexp.MustCompile(`id="filter-(\w+)"`).FindAllStringSubmatch(body, -1) {
				filters = append(filters, m[1])
			}
			_, menu, _ := strings.Cut(body, `id="labels"`)
			menu, _, _ = strings.Cut(menu, "</details>")
			for _, m := range linkPattern.FindAllStringSubmatch(menu, -1) {
				groupings = append(groupings, m[2])
			}
			if strings.Join(filters, " ") != wantFilters || strings.Join(groupings, " ") != wantGroupings {
				t.Errorf("%s offers the filters %q and the groupings %q, want %q and %q", parameters, filters, groupings, wantFilters, wantGroupings)
			}
		}
		f(`metric=lat{*}`, "error_type route", "error_type node route")
		f(`metric=lat{*}&by=scheme`, "error_type route", "error_type node route scheme")
		f(`metric=lat{route="/b",*}`, "route", "node")
		f(`metric=lat{error_type!="x"}`, "error_type route", "error_type node route")
	})
}

func TestMenus_ShowTheirChoiceWhileClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "lat", "n", 1)

		wantPage(t, get, "/metric?metric=lat&node=n&graph=p90&by=node", "! open>",
			"Query <strong>nodes n</", "Window <strong>hour</", "Graph <strong>p90</", "Group by <strong>node</")
		wantPage(t, get, "/metric?metric=lat&last=90m", "Window <strong>90m</")
		wantPage(t, get, "/metric?metric=lat&from=2h", "Window <strong>2h until now</")
		wantPage(t, get, "/metric?metric=lat&from=3h&to=2h", "No data", ">Earlier<", "! open>")
		if _, body := get("/metric?metric=lat&from=<b>"); !strings.Contains(body, `id="edit" open>`) || strings.Contains(body, "<b>") {
			t.Errorf("the page of an invalid time is %s, want an open form, and the time as text", body)
		}
	})
}
