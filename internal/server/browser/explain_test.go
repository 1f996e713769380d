package browser

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

func TestExplain_InABrowser(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 1)
	c, now := cluster.Client(), time.Now()
	slowRoute, slowNode := `<img src=x>"&*[1]`+strings.Repeat("long", 30), "<b>web*[1]"
	for _, route := range []string{"/a", "/b", slowRoute} {
		for _, node := range []string{"web-1", "<b>web-[1]", slowNode} {
			handle := c.Recorder(node, client.RecorderOptions{}).Metric(fmt.Sprintf("lat_us{route=%q}", route))
			for i := range int64(3600) {
				value := 1000 + i*37%1000
				if i < 1200 && route == slowRoute && node == slowNode {
					value *= 5
				}
				handle.AddIntAt(now.Add(-time.Duration(i)*time.Second), value)
			}
		}
	}
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	page := "http://" + cluster.Addr(0) + "/metric?metric=lat_us{*}&p99=on"
	awaitPage := func(path, condition string) {
		t.Helper()
		b.await(fmt.Sprintf("document.readyState === 'complete' && location.pathname === %q && !pendingRequest && %s", path, condition))
	}
	// chromedp.Click can wait forever for an element that the page has replaced.
	click := func(selector string) {
		t.Helper()
		const position = "(e) => { e.scrollIntoView({ block: 'center' }); const r = e.getClientRects()[0]; return [r.left + 5, r.top + 5] }"
		at := eval[[]float64](b, fmt.Sprintf("(%s)(main.querySelector(%q))", position, selector))
		b.do(chromedp.MouseClickXY(at[0], at[1]))
	}
	conditions := fmt.Sprintf("route=%q, node %s", slowRoute, slowNode)
	hasCause := fmt.Sprintf("document.querySelector('.cause a').textContent === %q && document.querySelector('.cause svg')", conditions)

	// A drag on either chart zooms in, and the offer then explains the new window.
	for graph, offer := range []string{"#explain", "#graph-links a:last-child"} {
		b.do(chromedp.Navigate(page))
		x, y := b.pointInChart(graph, 0.68)
		toX, _ := b.pointInChart(graph, 0.95)
		b.do(chromedp.DragAndDropXY(x, y, toX, y, 5))
		awaitPage("/metric", "location.search.includes('from=')")
		click(offer)
		awaitPage("/explain", hasCause+" && verdict.textContent.startsWith('The p99') && !document.querySelector('img, b')")
	}
	click("#quantile a[href*='quantile=0.95']")
	awaitPage("/explain", hasCause+" && verdict.textContent.startsWith('The p95')")
	click("#base a[href*='base_offset=1d']")
	awaitPage("/explain", "verdict.textContent.includes('nothing to compare')")
	b.do(chromedp.NavigateBack())
	awaitPage("/explain", hasCause)

	b.do(chromedp.EmulateViewport(390, 800))
	if wide := eval[int](b, "document.documentElement.scrollWidth"); wide > 390 {
		t.Errorf("the explanation is %d pixels wide on a phone", wide)
	}
	b.do(chromedp.EmulateViewport(1100, 900))
	click(".cause a")
	awaitPage("/metric", "main.innerText.includes(' values of 1 node ')")
	if got, want := eval[string](b, "document.forms.query.metric.value"), fmt.Sprintf("lat_us{route=%q,*}", slowRoute); got != want {
		t.Errorf("selector after a click on the cause = %s, want %s", got, want)
	}

	// With the keyboard, a step is marked and then explained.
	b.do(chromedp.Navigate(page), chromedp.Focus("#picture"), chromedp.KeyEvent("\u0303"), chromedp.KeyEvent("\r")) // right arrow, Enter
	awaitPage("/metric", "explain.textContent === 'Explain the marked span'")
	eval[bool](b, "explain.focus(), true")
	b.do(chromedp.KeyEvent("\r"))
	awaitPage("/explain", "verdict.textContent")
	b.checkConsoleClean()
}
