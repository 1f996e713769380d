package webui

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

type noTokens struct{ Authenticator }

func (noTokens) HasTokens() bool    { return false }
func (noTokens) CookieName() string { return "session" }

// pageGetter requests a page.
type pageGetter func(target string) (status int, body string)

// serveUI starts an empty cluster, and returns it with a function that requests a page of its web
// UI.
func serveUI(t *testing.T, options ...func(*UI)) (*raftfsm.Node, pageGetter) {
	t.Helper()
	node, forwarder := nodetest.Open(t)
	ui := &UI{
		Sources: query.NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {}),
		Auth:    noTokens{}, Errors: nodetest.Errors, ClusterID: node.ClusterID,
		Status: func(context.Context) (*dmtv1.StatusResponse, error) {
			return &dmtv1.StatusResponse{Alarms: []string{"disk_full"}}, nil
		},
	}
	for _, apply := range options {
		apply(ui)
	}

	mux := route.NewMux(ui.Routes(), http.NotFound)
	return node, func(target string) (int, string) {
		w := httptest.NewRecorder()
		mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
		return w.Code, w.Body.String()
	}
}

func TestUI_RendersAndEscapes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, `lat{route="<blink>"}`, "<blink>", 5)
		nodetest.Add(t, node, `lat{route="/b"}`, "web-2", 7)
		f := func(target string, wantStatus int, want string) {
			t.Helper()
			if status, body := get(target); status != wantStatus || !strings.Contains(body, want) || strings.Contains(body, "<blink>") {
				t.Errorf("GET %s = %d %s, want %d with %s", target, status, body, wantStatus, want)
			}
		}
		f("/?name=<blink>", 200, "Label sets of &lt;blink&gt;")
		f("/metric?metric=lat{*}&label=route&find=<blink>&<blink>=<blink>", 200, `value="&lt;blink&gt;"`)
		f("/", 200, "disk_full")
		f("/?q=BLINK&sort=-values", 200, "&lt;blink&gt;")
		f("/metric?metric=lat{*}&by=route&sort=node", 200, "&lt;blink&gt;")
		f("/metric?metric=lat{*}&last=10s", 200, "Show the latest data")
		f("/metric?metric=absent", 200, "No values have been recorded for this metric yet.")
		f("/metric?metric=<blink>", 400, "metric: ")
		f("/plot.svg?metric=lat{*}", 200, "<svg")
		f("/login?to=<blink>", 200, `name="token"`)
	})
}

func TestPage_StatesItsTimeUnlessItRefreshes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		nodetest.Add(t, node, "lat", "web-1", 5)

		wantPage(t, get, "/metric?metric=lat", "!As of", `data-check-access="false"`)
		wantPage(t, get, "/explain?metric=lat&tz=Asia/Tokyo", "As of 2000-01-01 09:00:", "does not refresh itself", `data-check-access="true"`)
		wantPage(t, get, "/login", "!As of", `data-check-access="false"`)
	})
}

func TestMetricPage_SelectsNodesByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		// The second name is the escaped form of the first.
		names := []string{"worker[1]", `worker\[1]`, "worker1", "worker*", "a[1"}
		for _, name := range names {
			nodetest.Add(t, node, "lat", name, 5)
		}
		for _, name := range names {
			target := "/metric?metric=lat&node=" + url.QueryEscape(nodeParameter(name))
			if status, body := get(target); status != 200 || !strings.Contains(body, " of 1 node ") || !strings.Contains(body, ">"+name+"</a>") {
				t.Errorf("GET %s = %d %s, want only the node %s", target, status, body, name)
			}
		}
		const want = "No node of this metric matches the pattern <code>db-*</code>"
		if _, body := get("/metric?metric=lat&node=db-*"); !strings.Contains(body, want) {
			t.Errorf("page for an unmatched pattern = %s, want %s", body, want)
		}
	})
}

func TestMetricPage_ShowsUnits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)
		for _, m := range []string{`page_us`, `lat_us{__res_unit="ms"}`, `lat_us{__res_unit="s",a="b"}`, `odd{__res_unit="<blink>"}`} {
			nodetest.Add(t, node, m, "n", 2000)
		}
		f := func(selector, want string) {
			t.Helper()
			_, body := get("/metric?metric=" + selector)
			form, graphs, _ := strings.Cut(body, `id="picture"`)
			medians, heat, _ := strings.Cut(graphs, `id="heatmap"`)
			if tick := ">" + want + "</text>"; !strings.Contains(medians, tick) || !strings.Contains(heat, tick) || !strings.Contains(heat, ">"+want+"</td>") {
				t.Errorf("page of %s: want %q on both axes and in the table of %s", selector, want, graphs)
			}
			if !strings.Contains(form, `<input name="metric"`) {
				t.Errorf("page of %s: the selector is not above the graphs", selector)
			}
		}
		f("page_us", "2 ms")
		f("lat_us{only}", "2 s")
		f(`lat_us{a="b",*}`, "2,000 s")
		if _, body := get("/metric?metric=lat_us{*}"); !strings.Contains(body, ">2,000</text>") {
			t.Errorf("mixed units are labelled with one of them in %s", body)
		}
		if _, body := get("/metric?metric=odd"); !strings.Contains(body, "2,000 &lt;blink&gt;") || strings.Contains(body, "<blink>") {
			t.Errorf("a unit is not escaped in %s", body)
		}
	})
}

func TestSafeRedirectPath_PreventsOpenRedirects(t *testing.T) {
	for to, want := range map[string]string{
		"/metric?metric=m": "/metric?metric=m", "": "/", "//example.org": "/", `/\example.org`: "/", "/\t/example.org": "/", "https://example.org": "/",
	} {
		if got := safeRedirectPath(to); got != want {
			t.Errorf("safeRedirectPath(%q) = %q, want %q", to, got, want)
		}
	}
}
