package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// The site has a host name and no TLS. Browsers send no Sec-Fetch-Site header to such a site, so
// the login depends on the Origin header.
func TestPage_LoginUnderSubPath(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 1)
	c := cluster.Client()
	c.Recorder("n", client.RecorderOptions{}).AddInts("page_us", []int64{1, 2, 3})
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	secret, err := c.CreateToken(t.Context(), client.Token{Name: "admin", Role: client.RoleAdmin})
	if err != nil {
		t.Fatal(err)
	}
	proxy := httptest.NewServer(http.StripPrefix("/sub/dmt", httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: cluster.Addr(0)})))
	defer proxy.Close()

	b.do(chromedp.Navigate(strings.Replace(proxy.URL, "127.0.0.1", loopbackName, 1) + "/sub/dmt/"))
	step := func(script, path, text string) {
		t.Helper()
		eval[int](b, "setTimeout(() => {"+script+"})")
		b.await(fmt.Sprintf("document.readyState === 'complete' && typeof loadPage === 'function' && location.pathname === %q && document.body.innerHTML.includes(%q)", path, text))
	}
	step("", "/sub/dmt/login", "Log in")
	step(fmt.Sprintf("document.forms[0].token.value = %q; document.forms[0].requestSubmit()", secret), "/sub/dmt/", "page_us")
	step("document.querySelector('td.name a').click()", "/sub/dmt/metric", "3 values of 1 node")
	step("document.forms.query.node.value = 'absent'; document.forms.query.requestSubmit()", "/sub/dmt/metric", "No data")
	step("document.forms.logout.requestSubmit()", "/sub/dmt/login", "Log in")
}
