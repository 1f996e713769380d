package server_test

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// addLatencies adds n values from low to twice as much, the given number of minutes ago.
func addLatencies(t *testing.T, c *clustertest.Cluster, metric, node string, minutesAgo, n, low int64) {
	t.Helper()
	var values []int64
	for i := range n {
		values = append(values, low+low*i/n)
	}
	addAt(t, c, metric, node, time.Now().Unix()-60*minutesAgo, values...)
}

// addIncident adds four routes on three nodes, 15 and 5 minutes ago. The series that isSlow selects become five times slower.
func addIncident(t *testing.T, c *clustertest.Cluster, name string, isSlow func(route, node string) bool) {
	t.Helper()
	for _, route := range []string{"/a", "/b", "/c", hostileRoute} {
		for _, node := range []string{"web-1", "web[1]", hostileNode} {
			metric, low := fmt.Sprintf("%s{route=%q}", name, route), int64(1000)
			addLatencies(t, c, metric, node, 15, 200, low)
			if isSlow(route, node) {
				low *= 5
			}
			addLatencies(t, c, metric, node, 5, 200, low)
		}
	}
}

const hostileRoute, hostileNode = `<script>"a" & 'b' * [1] \ #`, "<b>web*"

func explainPath(metric string) string {
	return "/explain?last=10m&p99=on&metric=" + url.QueryEscape(metric)
}

// linkAfter returns the path of the first link that follows some markup on a page.
func linkAfter(t *testing.T, c *testClient, path, markup string) string {
	t.Helper()
	_, body := c.get(path)
	if strings.Contains(body, "<script>") || strings.Contains(body, "<b>") {
		t.Errorf("GET %s: a name is not escaped in\n%s", path, body)
	}
	match := regexp.MustCompile(`(?s)` + markup + `.*?href="\.([^"]*)"`).FindStringSubmatch(body)
	if match == nil {
		t.Fatalf("GET %s: no link after %s in\n%s", path, markup, body)
	}
	return html.UnescapeString(match[1])
}

func TestExplainPage_ShowsVerdictsAndErrors(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		addIncident(t, cluster, "lat_us", func(route, node string) bool { return route == hostileRoute && node == hostileNode })
		addIncident(t, cluster, "all", func(_, _ string) bool { return true })
		addIncident(t, cluster, "none", func(_, _ string) bool { return false })
		addLatencies(t, cluster, "few", "web-1", 15, 5, 10)
		addLatencies(t, cluster, "few", "web-1", 5, 5, 50)
		path := explainPath("lat_us{*}")
		wantPage(t, c, path, 200, "The p99 went from 1.99 ms to", "one selector", "became slower", "8.33 % of all", "p99 of everything else",
			"certainly 1.9", "<svg", "statistical evidence", `data-refresh="0"`)
		wantPage(t, c, linkAfter(t, c, path, `class="cause"`), 200, "200 values of 1 node", "between 5 ms and", "Hide p99")
		wantPage(t, c, path+"&node=web-1", 200, "on web-1", "too small to explain")
		wantPage(t, c, path+"&node=db*", 200, "No node of this metric matches", "nothing to compare")
		wantPage(t, c, path+"&quantile=0.5", 200, "The median went")
		wantPage(t, c, path+"&base_offset=5m", 200, "both windows contain")
		ownBase := path + "&base_from=20m&base_to=14m"
		wantPage(t, c, ownBase, 200, "The p99 went from 1.99 ms to", `aria-current="true">the time before the change`)
		wantPage(t, c, path+"&base_from=14m&base_to=10m", 200, "nothing to compare")
		wantPage(t, c, linkAfter(t, c, ownBase, "before the change</a>"), 200, `aria-current="true">the preceding span`)
		wantPage(t, c, path+"&base_offset=1d", 200, "nothing to compare", `aria-current="true">a day earlier`)
		wantPage(t, c, explainPath("all{*}"), 200, "no selector stands out")
		wantPage(t, c, explainPath("none{*}"), 200, "too small to explain")
		wantPage(t, c, explainPath("few"), 200, "too few values")
		wantPage(t, c, explainPath("never"), 200, "No values have been recorded")
		for _, narrow := range []string{"lat_us{only}", `lat_us{route="/a"}`} {
			wantPage(t, c, linkAfter(t, c, explainPath(narrow), `id="widen"`), 200, "one selector")
		}
		for param, text := range map[string]string{
			"quantile=high": "quantile: ", "quantile=2": "quantile", "quantile=NaN": "quantile", "base_offset=soon": "base_offset: ",
			"base_from=soon": "base_from: ", "base_offset=1h&base_from=1h": "base_offset: ",
			"base_offset=-1h": "base_offset: ", "tz=Tokyo": "tz", "read=fast": "read",
		} {
			wantPage(t, c, path+"&"+param, 400, text)
		}
		wantPage(t, c, "/explain", 400, "a metric needs a name")
		wantPage(t, c, "/explain?metric=few&last=all", 400, "has no start")

		// The offer keeps the page's parameters, and its span does not move.
		offer := linkAfter(t, c, "/metric?metric=lat_us{*}&last=10m&p99=on&read=stale&tz=Asia/Tokyo&node=*b*", `id="explain"`)
		time.Sleep(time.Hour)
		wantPage(t, c, offer, 200, "The p99 went", "one selector", "Times are in Asia/Tokyo", "read=stale", "on *b*")
		if _, body := c.get("/metric?metric=few&last=all"); strings.Contains(body, `id="explain"`) {
			t.Error("the page offers to compare all time with the preceding span")
		}
	})
}

func TestExplainPage_PlotsSeriesThatEnded(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		addIncident(t, cluster, "lat", func(_, _ string) bool { return false })
		addLatencies(t, cluster, `lat{route="/old"}`, "web-1", 15, 300, 9000)
		wantPage(t, c, explainPath("lat{*}"), 200, "/old", "after: no values")
		wantPage(t, c, linkAfter(t, c, explainPath("lat{*}"), `class="cause"`), 200, "300 values of 1 node")
	})
}

func TestExplainPage_ThroughAGatewayWithALimitedToken(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startCluster(t, 1), startCluster(t, 1)
		addIncident(t, a, "lat", func(_, _ string) bool { return false })
		addIncident(t, b, "lat", func(route, _ string) bool { return route == "/b" })
		addIncident(t, b, "billing", func(route, _ string) bool { return route == "/c" })
		first, second := newAuthClient(t, a.Addr(0), nil), newAuthClient(t, b.Addr(0), nil)
		admin := shareToken(t, &dmtv1.Token{Name: "admin", Role: "admin"}, first, second)
		token := &dmtv1.Token{Name: "limited", Role: "read", Metrics: []string{"lat*"}}
		limited := shareToken(t, token, first.withToken(admin), second.withToken(admin))
		gateway := startGateway(t, nil, a, b).Addr()
		as := func(address, secret string) *testClient {
			return &testClient{t: t, address: address, httpClient: &http.Client{Transport: newAuthClient(t, address, nil).withToken(secret)}}
		}
		for _, address := range []string{b.Addr(0), gateway} {
			wantPage(t, as(address, admin), explainPath("billing{*}"), 200, "route=&#34;/c&#34;")
			wantPage(t, as(address, limited), explainPath("lat{*}"), 200, "route=&#34;/b&#34;", "<svg")
			for _, secret := range []string{limited, ""} {
				_, body := as(address, secret).get(explainPath("billing{*}"))
				if strings.Contains(body, "route") || strings.Contains(body, "2400") {
					t.Errorf("%s explains a hidden metric: %s", address, body)
				}
			}
		}
		c := as(gateway, limited)
		wantPage(t, c, explainPath("lat{*}"), 200, "dmt_cluster=&#34;c1&#34;, route=")
		wantPage(t, c, linkAfter(t, c, explainPath("lat{*}"), `class="cause"`), 200, "600 values of 3 nodes")

		a.Kill(0)
		wantPage(t, c, explainPath(`lat{dmt_cluster="c1",*}`), 200, "one selector")
		wantPage(t, c, explainPath("lat{*}"), http.StatusServiceUnavailable, "Show the values of the other clusters")
		wantPage(t, c, linkAfter(t, c, explainPath("lat{*}"), `<p class="bad">`), 200, "Partial result", "one selector", "<svg")
	})
}

func TestExplainPage_ShowsMoversAndTheOtherQuantile(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		addIncident(t, cluster, "lat_us", func(_, _ string) bool { return false })
		wantPage(t, c, explainPath("lat_us{*}"), 200, "No single label or node")

		rare := fmt.Sprintf("lat_us{route=%q}", hostileRoute+"rare")
		addLatencies(t, cluster, rare, "web-1", 15, 100, 1000)
		addLatencies(t, cluster, rare, "web-1", 5, 100, 20_000)

		path := explainPath("lat_us{*}") + "&quantile=0.5"
		wantPage(t, c, path, 200, "but some series have moved", "Moved most", "about 20 times slower",
			"their median went from 1.49", "The p99 has moved further: it went from 1.9")
		wantPage(t, c, linkAfter(t, c, path, `id="movers"`), 200, "100 values of 1 node")
		wantPage(t, c, linkAfter(t, c, path, `id="other-quantile"`), 200, "The p99 went", "one selector")
	})
}

func TestExplainPage_ComparesAMarkedSpanWithTheGraphBeforeIt(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		for minutesAgo := int64(1); minutesAgo < 40; minutesAgo++ {
			low := int64(1000)
			addLatencies(t, cluster, `lat{route="/"}`, "web-1", minutesAgo, 100, low)
			if minutesAgo <= 8 {
				low *= 8
			}
			addLatencies(t, cluster, `lat{route="/pay"}`, "web-1", minutesAgo, 100, low)
		}

		// The minutes before the mark are slow too.
		minutesAgo := func(n time.Duration) string { return time.Now().Add(-n * time.Minute).UTC().Format(time.RFC3339) }
		mark := "&at=" + minutesAgo(6) + "/" + minutesAgo(4)
		for _, last := range []string{"40m", "all"} {
			offer := linkAfter(t, c, "/metric?metric=lat{*}&graph=p75&last="+last+mark, `id="explain"`)
			wantPage(t, c, offer, 200, "one selector", "route=&#34;/pay&#34;", "became slower")
		}

		if offer := linkAfter(t, c, "/metric?metric=lat{*}&last=7m"+mark, `id="explain"`); strings.Contains(offer, "base_from") {
			t.Errorf("the link is %s, want the preceding span as the base, because the graph shows less", offer)
		}
	})
}

func TestExplainPage_LinksToTheValuesOfAReplacedLabel(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		addLatencies(t, cluster, `lat{version="v1"}`, "web-1", 15, 400, 1000)
		addLatencies(t, cluster, fmt.Sprintf("lat{version=%q}", hostileRoute), "web-1", 5, 400, 2000)

		path := explainPath("lat{*}")
		wantPage(t, c, path, 200, "grew from 0% to 100% of the values, while version=&#34;v1&#34; fell from 100% to 0%")
		wantPage(t, c, linkAfter(t, c, path, `id="replacement"`), 200, "800 values", "Group by <strong>version</strong>")
	})
}
