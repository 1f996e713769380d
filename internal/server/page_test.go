package server_test

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestPage_ShowsMetrics(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		f := func(path string, status int, want ...string) string {
			t.Helper()
			got, body := c.get(path)
			if got != status {
				t.Errorf("GET %s: %d, want %d: %s", path, got, status, body)
			}
			for _, w := range want {
				if !strings.Contains(body, w) {
					t.Errorf("GET %s: no %q in\n%s", path, w, body)
				}
			}
			return body
		}
		f("/", 200, "No values have been recorded yet", "leader")
		f("/cluster", 200, "No alarms", "<td>leader</td>", `<a href="./cluster" aria-current="true">`)
		for _, path := range []string{"/", "/changes", "/metric?metric=m", "/explain?metric=m", "/senders", "/usage", "/cluster"} {
			f(path, 200, ">Metrics</a>", `<a href="./senders"`, `<a href="./usage"`, `<a href="./cluster"`)
		}

		// Values without a time fall into the last hour. Some names contain HTML, which the pages
		// must escape.
		for _, body := range []string{
			`{"metric":"latency_us{route=\"</td><script>alert(1)</script>\"}","node":"<b>web</b>","values":[12,15,900]}`,
			`{"metric":"rtt","node":"a","values":[1]}`,
			`{"metric":"rtt{to=\"b\"}","node":"a","values":[1]}`,
			`{"metric":"old","node":"a","values":[1],"at":"2020-01-02T03:04:05Z"}`,
			`{"metric":"midnight","node":"a","values":[1],"at":"2020-01-02T14:59:00Z"}`,
			`{"metric":"midnight","node":"a","values":[1],"at":"2020-01-02T15:01:00Z"}`,
		} {
			if status, response := c.post("AddValues", body); status != 200 {
				t.Fatalf("AddValues: %d %s", status, response)
			}
		}
		overview := f("/", 200, "/metric?metric=rtt", "&lt;script&gt;", `<td class="n">3</td><td class="n">1</td>`)
		link := "/metric?" + url.Values{"metric": {`latency_us{route="</td><script>alert(1)</script>"}`}}.Encode()
		view := f(link, 200, "3 values of 1 node", "between 12 µs and 900 µs", "<td>median</td><td class=\"n\">15 µs</td>", "<svg", "/plot.svg?", `aria-current="true">hour</a>`)
		for _, body := range []string{overview, view} {
			if strings.Contains(body, "<script>") || strings.Contains(body, "<b>") {
				t.Errorf("a name is not escaped in\n%s", body)
			}
		}
		f("/?q=rtt", 200, `<a href="./metric?metric=rtt">rtt</a>`)
		f("/metric?metric=rtt%7Bto=%22b%22%7D&tz=UTC", 200, `<a href="./metric?last=1h&amp;metric=rtt&amp;tz=UTC">rtt</a>`)
		f("/metric?metric=rtt%7B*%7D&tz=UTC", 200, "Group by", `<a href="./metric?by=to&amp;last=1h&amp;metric=rtt%7B%2A%7D&amp;tz=UTC">to</a>`)
		if body := f("/metric?metric=rtt", 200, "Show p99", "p99=off"); strings.Contains(body, ">p99</text>") {
			t.Error("the plot shows p99 although it was not requested")
		}
		f("/metric?metric=rtt&p99=on", 200, "Hide p99", ">p99</text>", `name="p99" value="on"`)
		f("/metric?metric=rtt&node=b*", 200, "No data in this window", `value="b*"`)
		f("/metric?metric=old", 200, "No data in this window", "from 2020-01-02 03:04:00 to 2020-01-02 03:04:10", "from=2020-01-02T03%3A04%3A00Z")
		f("/metric?metric=never", 200, "No values have been recorded for this metric yet")
		f("/metric?metric=old&from=2020-01-02T03:00Z&to=2020-01-02T04:00Z&at=2020-01-02T03:04Z/2020-01-02T03:05Z", 200, "1 value of 1 node", "In the marked span",
			"/metric?at=2020-01-02T03%3A04Z%2F2020-01-02T03%3A05Z&amp;from=2020-01-02T03%3A00Z&amp;metric=old&amp;sort=values&amp;to=2020-01-02T04%3A00Z",
			"from=2020-01-02T02%3A00%3A00Z&amp;metric=old&amp;to=2020-01-02T03%3A00%3A00Z")
		f("/metric?metric=latency_us%7B*%7D&by=route&sort=-median", 200, "Heatmap of", "<h2>By route</h2>", "&lt;script&gt;alert(1)&lt;/script&gt;", "Node median\u00a0↑")
		f("/metric?metric=latency_us%7B*%7D&by=1", 400, "group_by")
		f("/?q=T+r", 200, ">rtt<", `value="T r"`)
		f("/?q=latency_us{*}&sort=values", 200, "latency_us", `name="sort" value="values"`)
		f("/?q=%3Cb%3E", 200, "No metric matches this search", "&lt;b&gt;")
		f("/?q=latency_us{", 200, "latency_us{")
		if body := f("/?q=rtt", 200); strings.Contains(body, "midnight") {
			t.Errorf("a search for rtt finds midnight in\n%s", body)
		}
		f("/metric?metric=old&last=all", 200, "1 value of 1 node", ">1 value a cell<")
		picture := f("/plot.svg?metric=rtt&last=1h", 200, "<svg")
		d := xml.NewDecoder(strings.NewReader(picture))
		for {
			if _, err := d.Token(); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				t.Fatalf("/plot.svg is no XML: %v", err)
			}
		}
		f("/plot.svg?metric=rtt&last=1d&step=1h", 200, "<svg")

		f("/metric?metric=old&last=all&tz=Asia/Tokyo", 200, "2020-01-02 12:04:00", `value="Asia/Tokyo"`, "Times are in Asia/Tokyo.", "tz=Asia%2FTokyo")
		f("/metric?metric=old&from=2020-01-02T03:00Z&to=now&tz=Asia/Tokyo", 200, `value="2020-01-02 12:00:00&#43;09:00"`, `value="now"`)
		f("/plot.svg?metric=midnight&step=1d&tz=Asia/Tokyo", 200, "+0900, 2 of 2 steps of 1d")
		f("/plot.svg?metric=midnight&step=1d", 200, "1 of 1 steps of 1d")
		f("/plot.svg?metric=rtt&tz=Tokyo", 400, "tz")

		f("/metric", 400, "a metric needs a name")
		f("/metric?metric=rtt&last=soon", 400, "last")
		f("/plot.svg?metric=unknown", 404, "unknown metric")
		f("/plot.svg?metric=rtt&last=1h&step=7s", 400, "step")
		f("/plot.svg?metric=rtt&from=2020-01-01&to=2020-01-02", 404, "no data")
		f("/favicon.ico", 404)
	})
}

func TestPage_SetsContentSecurityPolicy(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		res, err := httpClient(t).Get("http://" + startCluster(t, 1).Addr(0) + "/")
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		policy := res.Header.Get("Content-Security-Policy")
		for _, want := range []string{"default-src 'none'", "frame-ancestors 'none'", "form-action 'self'"} {
			if !strings.Contains(policy, want) {
				t.Errorf("policy %q has no %s", policy, want)
			}
		}
		if !strings.Contains(policy, "script-src 'self';") || res.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("headers %v", res.Header)
		}
	})
}

// Pages and panels wait for an election. If no election succeeds, they show the member's local data
// with a notice.
func TestPage_WithoutALeader(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		last := cluster.Follower()
		c := dial(t, cluster.Addr(last))
		if status, response := c.post("AddValues", `{"metric":"rtt","node":"a","values":[7]}`); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		const notice = "may be out of date: no leader since "
		f := func(path string, status int, want ...string) {
			t.Helper()
			began := time.Now()
			got, body := c.get(path)
			if took := time.Since(began); got != status || took > 5*time.Second {
				t.Errorf("GET %s: %d after %v, want %d: %s", path, got, took, status, body)
			}
			for _, w := range want {
				if !strings.Contains(body, w) {
					t.Errorf("GET %s: no %q in\n%s", path, w, body)
				}
			}
			if len(want) > 0 && want[0] != notice && strings.Contains(body, notice) {
				t.Errorf("GET %s returns %q in\n%s", path, notice, body)
			}
		}
		const panel = "/api/v1/query?query=histogram_count(sum(increase(rtt[1h])))"

		cluster.Kill(cluster.Leader())
		cluster.Leader() // wait for the election here, because a page waits only briefly
		f("/metric?metric=rtt", http.StatusOK, "1 value of 1 node")
		f(panel, http.StatusOK, `"status":"success"`)

		for i := range cluster.Len() {
			if i != last && cluster.Server(i) != nil {
				cluster.Kill(i)
			}
		}
		f("/metric?metric=rtt", http.StatusOK, notice, "1 value of 1 node", "Alarm: no_leader", "p99=off&amp;read=stale")
		f("/", http.StatusOK, notice, `>rtt</a></td><td class="n">7</td>`, "Alarm: no_leader")
		f("/changes", http.StatusOK, notice, "No metric has values in enough steps")
		f("/cluster", http.StatusOK, "3 members, no leader", "Alarm: no_leader", "not reachable")
		f(panel, http.StatusServiceUnavailable, "the values of this time are unknown")

		// A graph keeps its history, and ends where the member's values do.
		known := cluster.Server(last).Node().ClockMs() / 1000
		graph := func(selector string) string {
			expression := url.QueryEscape("histogram_count(sum(increase(" + selector + "))) or vector(1)")
			return fmt.Sprintf("/api/v1/query_range?query=%s&start=%d&end=%d&step=10", expression, known, known+60)
		}
		f(graph("rtt[1h]"), http.StatusOK, notice, fmt.Sprintf(`"values":[[%d,"1"]]}`, known))
		f(graph("rtt[1h] offset -1m"), http.StatusServiceUnavailable, "unknown")
		f(graph(fmt.Sprint("rtt[1h] @ ", known+1)), http.StatusServiceUnavailable, "unknown")
		f("/api/v1/query?query=1", http.StatusOK, notice, `"scalar"`)

		f("/api/v1/label/node/values", http.StatusOK, notice, `["a"]`)
		f("/plot.svg?metric=rtt&last=1h", http.StatusServiceUnavailable, notice, "&read=stale")
		f("/plot.svg?metric=rtt&last=1h&read=stale", http.StatusOK, "<svg")
		f("/metric?metric=rtt&read=linearizable", http.StatusServiceUnavailable, "no leader")
		f(panel+"&read=linearizable", http.StatusServiceUnavailable, `{"status":"error","errorType":"unavailable","error":"dmt: `)
	})
}

func TestPage_ShowsResourceLabels(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		for _, metric := range []string{`lat`, `lat{__res_job="cart",__res_unit="s"}`, `lat{__res_job="pay",__res_unit="ms"}`} {
			addAt(t, cluster, metric, "web-1", time.Now().Unix(), 1)
		}
		c := dial(t, cluster.Addr(0))
		f := func(path string, want ...string) string {
			t.Helper()
			status, body := c.get(path)
			for _, w := range want {
				if status != 200 || !strings.Contains(body, w) {
					t.Errorf("GET %s: %d, no %q in\n%s", path, status, w, body)
				}
			}
			return body
		}
		param := func(selector string) string { return "metric=" + url.QueryEscape(selector) }
		const cart = `lat{job=&#34;cart&#34;,unit=&#34;s&#34;}`
		f("/?name=lat", ">"+cart+"<", param(`lat{job="cart",unit="s"}`))
		f("/?q=res", "No metric matches this search")
		if body := f("/metric?"+param(`lat{__res_job="cart",__res_unit="s"}`), "<h1>"+cart+"</h1>"); strings.Contains(body, "different units") {
			t.Error("the page of one unit warns of mixed units")
		}
		f("/metric?metric=lat", "different units (ms, s, none)", ">job</a>", ">unit</a>")
		f("/metric?metric=lat&by=unit", param(`lat{unit="ms"}`), param(`lat{unit=""}`))
		f("/metric?metric=lat{only}&by=unit", param(`lat{unit="ms",only}`), param(`lat{__res_unit="",only}`))
		f("/metric?"+param(`lat{unit="ms"}`), "1 value of 1 node")
		f("/metric?"+param(`lat{__res_unit=""}`), "1 value of 1 node")

		addAt(t, cluster, `wait{__unit__="seconds"}`, "web-1", time.Now().Unix(), 1)
		addAt(t, cluster, `wait{__unit__="milliseconds"}`, "web-1", time.Now().Unix(), 7)
		f("/metric?"+param("wait{*}"), "different units (milliseconds, seconds)", "7 ms", "1 s")
	})
}

func TestPage_LimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c, now := startCluster(t, 1), time.Now().Unix()
		addAt(t, c, `lat{route="/a"}`, "web-1", now, 1)
		addAt(t, c, `lat{route="/b"}`, "web-1", now, 1)
		addAt(t, c, `billing{__res_unit="secret",plan="secret"}`, "secret-1", now, 2)
		addAt(t, c, `billing{plan="secret2"}`, "secret-1", now, 2)
		all := newAuthClient(t, c.Addr(0), nil)
		admin := all.withToken(all.createToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}))
		reader := all.withToken(admin.createToken(t, &dmtv1.Token{Name: "reader", Role: "read", Metrics: []string{"lat*"}}))
		get := func(caller authClient, path string) string {
			t.Helper()
			res, err := (&http.Client{Transport: caller}).Get(caller.baseURL + path)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			body, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			return string(body)
		}
		for path, hidden := range map[string]string{
			"/": "billing", "/?sort=sets": "billing", "/?name=billing": "secret", "/?sort=p99": "billing",
			"/changes?names=billing": "in enough steps",
			"/?q=billing_bucket":     "Did you mean", "/metric?metric=billing_count": "Did you mean",
			"/metric?metric=billing%7B*%7D&by=plan": "secret",
			"/metric?metric=billing%7B*%7D":         "plan", "/metric?metric=billing": "plan", "/metric?metric=billing%7Bplan=%22x%22%7D&label=plan&find=s": "secret",
		} {
			if body := get(admin, path); !strings.Contains(body, hidden) {
				t.Errorf("GET %s as admin: no %q in\n%s", path, hidden, body)
			}
			if body := get(reader, path); strings.Contains(body, hidden) {
				t.Errorf("GET %s with a limited token: %q in\n%s", path, hidden, body)
			}
		}
		if body := get(reader, "/metric?metric=lat%7B*%7D"); !strings.Contains(body, ">/a</a>") {
			t.Errorf("a limited token is not offered its own label values in\n%s", body)
		}
	})
}

func TestPage_ThroughAGateway(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b, at := startCluster(t, 1), startCluster(t, 1), time.Now().Unix()-60
		addAt(t, a, `lat_ms{route="/a"}`, "web-1", at, 10)
		addAt(t, b, `lat_ms{route="/b"}`, "web-2", at, 30)
		for i := range 20 {
			addAt(t, b, fmt.Sprint("other_", i), "web-2", at, 1)
		}
		c := dial(t, startGateway(t, nil, a, b).Addr())

		wantPage(t, c, "/?sort=p99", http.StatusOK, `>lat_ms</a></td><td class="n">20 ms</td>`, "Gateway to 2 clusters")
		wantPage(t, c, "/?q=lat_ms_bucket%7B%7D", http.StatusOK, ">lat_ms</a>?")
		wantPage(t, c, "/metric?metric=lat_ms_count", http.StatusOK, ">lat_ms</a>?")
		wantPage(t, c, "/metric?metric=lat_ms%7B*%7D&by=dmt_cluster,node", http.StatusOK,
			"dmt_cluster=&#34;c0&#34;,node=&#34;web-1&#34;: 10 ms", "dmt_cluster=&#34;c1&#34;,node=&#34;web-2&#34;: 30 ms")
		wantPage(t, c, "/metric?metric=other_1&by=dmt_cluster", http.StatusOK, "dmt_cluster=&#34;c1&#34;: 1")
		wantPage(t, c, "/cluster", http.StatusOK, "<td>c0/", "<td>c1/")

		// The figures and the link of a row keep the clusters of the search.
		addAt(t, a, `lat_ms{route="/b"}`, "web-1", at, 50)
		addAt(t, b, `lat_ms{route="/b",zone="z"}`, "web-2", at, 70)
		for _, condition := range []string{`dmt_cluster="c1",*`, `dmt_cluster!="c0"`} {
			search := "/?sort=-median&q=" + url.QueryEscape("lat_ms{"+condition+"}")
			wantPage(t, c, search, http.StatusOK, `/b&#34;}</a></td><td class="n">30 ms</td>`)
			wantPage(t, c, linkAfter(t, c, search, `<td class="name">`), http.StatusOK, "1 value of 1 node", "between 30 ms and")
		}
	})
}

func TestPage_ListsChanges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		addPast(t, cluster,
			pastSeries{metric: `lat_ms{route="<b>"}`, median: slowerSince(20, 100, 10)},
			pastSeries{metric: `lat_ms{route="/"}`, median: steadyAt(100)},
			pastSeries{metric: "less_ms", median: slowerSince(10, 100, 2)},
			pastSeries{metric: "quiet_ms", median: steadyAt(100)},
		)

		member := dial(t, cluster.Addr(0))
		for _, c := range []*testClient{member, dial(t, startGateway(t, nil, cluster).Addr())} {
			wantPage(t, c, "/changes", http.StatusOK, "Found 2 changes in 3 metric names", `class="spark"`,
				"since "+minutesAgo(20).UTC().Format("15:04"), "<dd>100 ms → 200 ms</dd>", "Moved most: route=&#34;&lt;b&gt;&#34;")
		}
		wantPage(t, member, "/changes?top=1", http.StatusOK, `<a href="./changes?last=1h">Show 1 more</a>`)
		wantPage(t, member, "/changes?names=q*", http.StatusOK, "Found no unusual change in 1 metric name.")
		wantPage(t, member, "/changes?names=absent", http.StatusOK, "No name with values in this window matches")

		explanation := linkAfter(t, member, "/changes?names=lat*", `class="action"`)
		wantPage(t, member, explanation, http.StatusOK, `class="cause"`, ">route=&#34;&lt;b&gt;&#34;</a></h2>")
		graph := linkAfter(t, member, "/changes?names=lat*", `class="trend"`)
		wantPage(t, member, graph, http.StatusOK, "In the marked span", "4800 values")
	})
}
