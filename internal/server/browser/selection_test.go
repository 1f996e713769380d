package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// serveRegions returns the URL of a metric's page. Its nodes web-1 and web-2 have two hours of values in the north,
// and web-3 has the last ten minutes in the south.
func serveRegions(t *testing.T) string {
	t.Helper()
	cluster := clustertest.Start(t, 1)
	c, now := cluster.Client(), time.Now()

	add := func(node, region string, length time.Duration, value int64) {
		handle := c.Recorder(node, client.RecorderOptions{}).Metric(fmt.Sprintf("lat_ms{region=%q}", region))
		for age := time.Duration(0); age < length; age += 10 * time.Second {
			handle.AddIntAt(now.Add(-age), value)
		}
	}
	add("web-1", "north", 2*time.Hour, 10)
	add("web-2", "north", 2*time.Hour, 10)
	add("web-3", "south", 10*time.Minute, 70)

	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return "http://" + cluster.Addr(0) + "/metric?metric=lat_ms{*}"
}

// clickLinkNamed follows the first link with a text, and waits for a condition on the next page.
func (b *tab) clickLinkNamed(text, condition string) {
	b.t.Helper()
	eval[bool](b, fmt.Sprintf("([...document.links].find((a) => a.textContent === %q).click(), true)", text))
	b.await("!pendingRequest && " + condition)
}

func TestMark_FollowsTheGraph(t *testing.T) {
	b := openBrowser(t)
	b.do(chromedp.Navigate(serveRegions(t)))

	x, y := b.pointInChart(0, 0.3)
	b.do(chromedp.MouseClickXY(x, y))
	b.await("median.innerText.includes('in the marked span: 10 ms') && mark.innerText.startsWith('Marked: ')")

	b.clickLinkNamed("south", "main.innerText.includes('has no values') && median.innerText.includes('Median: 70 ms') && plotAreas()[0]")
	b.clickLinkNamed("north", "median.innerText.includes('in the marked span: 10 ms')")
	b.clickLinkNamed("Earlier", "!location.search.includes('at=') && !main.innerText.includes('marked') && plotAreas()[0]")
	b.checkConsoleClean()
}

func TestNodes_SurviveTheForm(t *testing.T) {
	b := openBrowser(t)
	b.do(chromedp.Navigate(serveRegions(t)))
	const fields = "[...new FormData(query)].filter(([name, value]) => value && name !== 'metric').join(' ')"

	b.clickLinkNamed("web-1", "document.title === 'lat_ms{*} on web-1'")

	// The list becomes two fields, and the text of a later field stays in its own.
	b.do(chromedp.Click("#edit > summary"), chromedp.SendKeys("input[name=graph]", "p90"))
	eval[bool](b, "(query.node.value += ', web-3', query.requestSubmit(), true)")
	const both = "!pendingRequest && document.title === 'lat_ms{*} on web-1, web-3' && main.innerText.includes(' of 2 nodes')"
	b.await(both + " && " + fields + " === 'node,web-1 node,web-3 graph,p90 last,1h'")

	eval[bool](b, "(query.requestSubmit(), true)")
	b.await(both + " && location.search.includes('node=web-1&node=web-3')")

	b.clickLinkNamed("All nodes", "document.title === 'lat_ms{*}' && "+fields+" === 'graph,p90 last,1h'")
	b.checkConsoleClean()
}
