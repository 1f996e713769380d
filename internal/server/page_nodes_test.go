package server_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestPage_ComparesNodes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c, now := cluster.Client(), time.Now()
		add := func(metric, node string, at time.Time, values ...int64) {
			rec := c.Recorder(node, client.RecorderOptions{})
			for _, v := range values {
				rec.AddIntAt(metric, at, v)
			}
		}
		for n := range 25 {
			node := fmt.Sprintf("web-%02d", n)
			add("m", node, now.Add(-time.Minute), make([]int64, 30-n)...)
			add("m", node, now.Add(-90*time.Minute), 1)
		}
		for i := range int64(500) {
			add("m", "<b>slow</b>", now.Add(-time.Minute), 1000+i)
		}
		add("m", "<i>gone</i>", now.Add(-90*time.Minute), 1)
		add("alone", "a", now, 7)
		const many = 2001
		for n := range many {
			add("crowd", fmt.Sprintf("node-%04d", n), now, int64(n))
		}
		if err := c.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		browser := dial(t, cluster.Addr(0))
		// f checks that the page has the texts of want in order, and returns the rest of the page
		// after the last text.
		f := func(path string, want ...string) string {
			t.Helper()
			status, body := browser.get(path)
			if status != 200 {
				t.Fatalf("GET %s: %d %s", path, status, body)
			}
			for _, w := range want {
				_, after, ok := strings.Cut(body, w)
				if !ok {
					t.Errorf("GET %s: no %q in the rest of the page:\n%s", path, w, body)
					continue
				}
				body = after
			}
			return body
		}
		f("/metric?metric=m",
			"Missing nodes", "1 of 26 nodes", "<td>&lt;i&gt;gone&lt;/i&gt;</td>",
			"<h2>Nodes</h2>", "Node median\u00a0↓", `>&lt;b&gt;slow&lt;/b&gt;</a></td><td class="n" data-label="Values">500</td>`, "6 more")
		f("/metric?metric=m&sort=values", "Values\u00a0↓", ">&lt;b&gt;slow&lt;/b&gt;</a>", `>web-00</a></td><td class="n" data-label="Values">30</td>`, `>web-18</a></td><td class="n" data-label="Values">12</td>`, "6 more")
		f("/metric?metric=m&sort=-values", "sort=values\" aria-current=\"true\">Values\u00a0↑", `>web-24</a></td><td class="n" data-label="Values">6</td>`, `>web-23</a></td><td class="n" data-label="Values">7</td>`)
		f("/metric?metric=m&node=web-1*", "None of the 10 nodes seen", ">web-10</a>")
		if rest := f("/metric?metric=alone&last=all", "<h2>Nodes</h2>", ">a</a>", `"Moves the median by">-</td>`); strings.Contains(rest, "more;") {
			t.Errorf("more nodes than one in\n%s", rest)
		}

		// With this many nodes, the page compares them only on request, and then does not refresh
		// itself.
		page := f("/metric?metric=crowd", `http-equiv="refresh"`, `<a href="./metric?compare&amp;`)
		link, _, _ := strings.Cut(page, `"`)
		link = "/metric?compare&" + strings.ReplaceAll(link, "&amp;", "&")
		if rest := f(link, "<h2>Nodes</h2>", `<a href="./metric?compare=on&amp;last=1h&amp;metric=crowd&amp;sort=values">`, "</tbody>", "1981 more"); strings.Contains(rest, "Compare all") {
			t.Errorf("the link leads to itself in\n%s", rest)
		}
		f("/metric?compare=on&last=1h&metric=crowd&sort=values", "Values\u00a0↓", "1981 more")
		if _, body := browser.get(link); strings.Contains(body, `http-equiv="refresh"`) {
			t.Error("the page that compares all nodes refreshes itself")
		}
	})
}

func TestPage_DoesNotSayThatEndedNodesHaveValues(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		for i := range uint64(20) {
			count := 10 * i
			h := &dto.Histogram{SampleCount: &count, SampleSum: new(float64(count))}
			scrape := func(node string) [][]byte {
				return writetest.Classic("lat", time.Now(), h, "instance", node, "job", "shop")
			}

			series := scrape("pod-live")
			if i < 5 {
				series = append(series, scrape("pod-ended")...)
				series = append(series, scrape("silent")...)
			} else if i == 5 {
				series = append(series, writetest.StaleClassic("lat", time.Now(), h, "instance", "pod-ended", "job", "shop")...)
			}
			if status, response := remoteWrite(t, cluster.Addr(0), writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
			time.Sleep(30 * time.Second)
		}

		const page = "/metric?metric=lat%7B*%7D&last=5m"
		c := dial(t, cluster.Addr(0))
		wantPage(t, c, page+"&node=pod-*", http.StatusOK, "values of 1 node ", "None of the 2 nodes seen", "is missing.", "series have ended")
		wantPage(t, c, page, http.StatusOK, "values of 1 node ", "1 of 3 nodes", "is missing in this window.", "<td>silent</td><td>shop</td>")
	})
}
