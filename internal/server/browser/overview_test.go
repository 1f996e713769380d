package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// addIncident records three routes. The route "/<b>" became ten times slower 20 minutes ago.
func addIncident(t *testing.T, c *client.Client) {
	t.Helper()
	r, now := c.Recorder("web-1", client.RecorderOptions{}), time.Now()

	for _, route := range []string{"/a", "/b", "/<b>"} {
		handle := r.Metric(fmt.Sprintf("lat_ms{route=%q}", route))
		for i := range int64(90 * 60) {
			value := 100 + i*37%50
			if route == "/<b>" && i < 20*60 {
				value *= 10
			}
			handle.AddIntAt(now.Add(-time.Duration(i)*time.Second), value)
		}
	}
	r.AddInt("other", 1)

	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestFirstPage_LeadsFromAChangeToItsGroup(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 1)
	addIncident(t, cluster.Client())

	// The proxy holds back the changes, and counts the requests.
	var searches, slowFigures atomic.Int32
	release := make(chan struct{})
	member := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: cluster.Addr(0)})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("figures") == "all" {
			slowFigures.Add(1)
		}
		if r.URL.Path == "/changes" {
			searches.Add(1)
			select {
			case <-release:
			case <-r.Context().Done():
			}
		}
		member.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	defer proxy.CloseClientConnections()

	b.do(chromedp.EmulateViewport(390, 800), chromedp.Navigate(proxy.URL))
	b.await("changes.innerText === 'Searching…' && document.querySelectorAll('#metrics .spark').length === 2")
	close(release)
	b.await(`changes.innerText.includes('Moved most: route="/<b>"') && !document.querySelector('b')`)
	b.checkFitsPhone("the first page")

	// Neither a search nor a refresh repeats the request, or replaces the list.
	eval[bool](b, "(window.firstRow = changes.querySelector('li'), true)")
	b.do(chromedp.SendKeys("input[name=q]", "lat"))
	b.await("location.search === '?q=lat' && !pendingRequest")
	eval[bool](b, "(metrics.dataset.incomplete = '', scheduleRefresh(), true)")
	b.await("!document.querySelector('[data-incomplete]') && !pendingRequest && location.search === '?q=lat'")
	if isKept := eval[bool](b, "firstRow.isConnected"); !isKept || searches.Load() != 1 || slowFigures.Load() == 0 {
		t.Errorf("list kept: %v, after %d searches for changes and %d for all figures; want true, 1 and some",
			isKept, searches.Load(), slowFigures.Load())
	}

	eval[bool](b, "(changes.querySelector('.trend').click(), true)")
	b.await("location.pathname === '/metric' && document.readyState === 'complete'")
	eval[bool](b, "(document.querySelector('#labels a[href*=route]').click(), true)")
	b.await(`legend.children.length === 3 && legend.children[0].innerText.trim() === 'route="/<b>"'`)
	b.checkFitsPhone("a grouped graph")

	x, y := b.pointInChart(0, 0.9)
	b.do(chromedp.MouseEvent("mouseMoved", x, y))
	b.await("!tooltip.hidden")
	if text := eval[string](b, "tooltip.textContent"); strings.Count(text, "route=") != 3 {
		t.Errorf("tooltip = %q, want the three routes", text)
	}
	b.checkConsoleClean()
}

// checkFitsPhone fails the test if the page is wider than a viewport of 390 pixels.
func (b *tab) checkFitsPhone(page string) {
	b.t.Helper()
	if width := eval[int](b, "document.documentElement.scrollWidth"); width > 390 {
		b.t.Errorf("%s is %d pixels wide on a phone", page, width)
	}
	if hidden := eval[int](b, "(nav => nav.scrollWidth - nav.clientWidth)(document.querySelector('#bar nav'))"); hidden > 0 {
		b.t.Errorf("%s hides %d pixels of its navigation bar on a phone", page, hidden)
	}
}
