package browser

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// prefixProxy serves a member under a path.
type prefixProxy struct {
	home  string                           // URL of the first page
	fault atomic.Pointer[http.HandlerFunc] // if set, it responds in place of the member
}

func startPrefixProxy(t *testing.T, address string) *prefixProxy {
	p := new(prefixProxy)
	member := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: address})
	member.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }

	server := httptest.NewServer(http.StripPrefix("/sub/dmt", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fault := p.fault.Load(); fault != nil {
			(*fault)(w, r)
			return
		}
		member.ServeHTTP(w, r)
	})))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})

	p.home = server.URL + "/sub/dmt/"
	return p
}

func (p *prefixProxy) fail(fault http.HandlerFunc) { p.fault.Store(&fault) }
func (p *prefixProxy) recover()                    { p.fault.Store(nil) }

// startWithValues starts one member that has three values of page_us.
func startWithValues(t *testing.T) *clustertest.Cluster {
	t.Helper()
	cluster := clustertest.Start(t, 1)
	cluster.Client().Recorder("n", client.RecorderOptions{}).AddInts("page_us", []int64{1, 2, 3})
	if err := cluster.Client().Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return cluster
}

func TestClick_IsNotLostInAnOutage(t *testing.T) {
	b := openBrowser(t)
	cluster := startWithValues(t)
	proxy := startPrefixProxy(t, cluster.Addr(0))

	// This page does not refresh itself, so only the click can cause a retry.
	b.do(chromedp.Navigate("http://" + cluster.Addr(0) + "/explain?metric=page_us&quantile=0.5"))
	cluster.Kill(0)
	b.do(chromedp.Click("#quantile a[href*='quantile=0.99']"))
	b.await("notice.textContent === 'Your choice is not shown yet. The server is not responding. Retrying.'")
	cluster.Restart(0)
	b.await("location.search.includes('quantile=0.99') && quantile.querySelector('[aria-current]').text === 'p99' && !notice.textContent")

	// The member hangs, and then the proxy gives up with its own page.
	b.do(chromedp.Navigate(proxy.home + "metric?metric=page_us"))
	giveUp := make(chan struct{})
	proxy.fail(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-giveUp:
		case <-r.Context().Done():
		}
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(http.StatusGatewayTimeout)
	})
	b.do(chromedp.Click("#windows summary"), chromedp.Click("#windows a[href*='last=6h']"))
	b.await("loading.checkVisibility() && loading.textContent === 'Loading…'")
	close(giveUp)
	b.await("notice.textContent.includes('status 504') && plotAreas()[0] && !location.search.includes('6h')")

	// Returning to the tab must not replace the click with a refresh.
	proxy.recover()
	eval[bool](b, "document.dispatchEvent(new Event('visibilitychange'))")
	b.await("location.search.includes('last=6h') && !notice.textContent && !loading.checkVisibility()")

	// A click on a link to another page waits too.
	cluster.Kill(0)
	b.do(chromedp.Click("a[href='./usage']"))
	b.await("notice.textContent.includes('not shown yet') && plotAreas()[0]")
	cluster.Restart(0)
	b.await("location.pathname === '/sub/dmt/usage' && document.querySelector('#usage')")
}

func TestClick_ShowsExactlyItsPage(t *testing.T) {
	b := openBrowser(t)
	home := "http://" + startWithValues(t).Addr(0) + "/"

	b.do(chromedp.Navigate(home+"metric?metric=page_us"), chromedp.Click("#edit > summary"), chromedp.SendKeys("input[name=from]", "2h"))
	entries := eval[int](b, "history.length")
	for range 2 {
		b.do(chromedp.Click("#windows summary"), chromedp.Click("#windows a[href*='last=6h']"))
		b.await("location.search.includes('last=6h') && !pendingRequest")
	}
	if got := eval[int](b, "history.length") - entries; got != 1 {
		t.Errorf("two clicks on one link add %d entries to the history, want 1", got)
	}
	if got := eval[string](b, "document.forms.query.from.value"); got != "" {
		t.Errorf("the start is %q after a preset window, want none", got)
	}

	// The link of a node is at the end of the page.
	b.do(chromedp.EmulateViewport(1100, 400), chromedp.Click("#nodes td a"))
	b.await("location.search.includes('node=n') && scrollY === 0")

	b.do(chromedp.Navigate(home+"usage"), chromedp.SendKeys("input[name=pattern]", "[\r"))
	b.await("document.querySelector('main .bad') && !document.querySelector('#usage') && !notice.textContent")
}

func TestErrorPage_BecomesThePageAfterTheOutage(t *testing.T) {
	b := openBrowser(t)
	cluster := startWithValues(t)
	proxy := startPrefixProxy(t, cluster.Addr(0))

	// A mistyped path has links that keep the prefix.
	b.do(chromedp.Navigate(proxy.home+"metric/page_us/graph"), chromedp.Click("nav a[href$=cluster]"))
	b.await("location.pathname === '/sub/dmt/cluster' && document.querySelector('#members')")
	b.do(chromedp.Navigate(proxy.home + "/usage?pattern=page_*"))
	b.await("location.pathname + location.search === '/sub/dmt/usage?pattern=page_*'")

	// A member of a secured cluster cannot check tokens if it restarts without the others.
	secured := clustertest.Start(t, 2)
	secret := createAdmin(t, secured)
	home := "http://" + secured.Addr(0) + "/"
	b.logIn(home, secret)
	secured.Kill(1)
	secured.Kill(0)
	secured.Restart(0)

	// A search keeps the page that is open, and leads to the error.
	b.do(chromedp.SendKeys("input[name=q]", "x"))
	b.await("notice.textContent.includes('not shown yet') && notice.querySelector('a') && document.activeElement.value === 'x'")
	b.do(chromedp.Click(chromedp.CSS("#notice a")))
	b.await("document.querySelector('#error') && document.querySelector('main > p > a[href=\"./cluster\"]')")
	secured.Restart(1)
	b.awaitRefresh("document.querySelector('#changes-summary') && !document.querySelector('#error')")
}
