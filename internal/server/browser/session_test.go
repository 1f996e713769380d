package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// createAdmin creates the first token of a cluster, and returns its secret.
func createAdmin(t *testing.T, cluster *clustertest.Cluster) string {
	t.Helper()
	secret, err := cluster.Client().CreateToken(t.Context(), client.Token{Name: "boss", Role: client.RoleAdmin})
	if err != nil {
		t.Fatal(err)
	}
	return secret
}

// step runs a script that may load another document, and waits for a page with a path and a text.
func (b *tab) step(script, path, text string) {
	b.t.Helper()
	eval[int](b, "setTimeout(() => {"+script+"})")
	b.await(fmt.Sprintf("document.readyState === 'complete' && typeof loadPage === 'function' && location.pathname.endsWith(%q) && document.body.textContent.includes(%q)", path, text))
}

// logIn opens the first page through the login.
func (b *tab) logIn(home, secret string) {
	b.t.Helper()
	b.do(chromedp.Navigate(home))
	b.step("", "/login", "These pages need a token")
	b.step(fmt.Sprintf("document.forms[0].token.value = %q; document.forms[0].requestSubmit()", secret), "/", "Log out")
}

// The site has a host name and no TLS. Browsers send no Sec-Fetch-Site header to such a site, so
// the login depends on the Origin header.
func TestSession_UnderAPathPrefix(t *testing.T) {
	b := openBrowser(t)
	cluster := startWithValues(t)
	home := strings.Replace(startPrefixProxy(t, cluster.Addr(0)).home, "127.0.0.1", loopbackName, 1)

	b.logIn(home, createAdmin(t, cluster))
	b.step("document.querySelector('td.name a').click()", "/sub/dmt/metric", "3 values of 1 node")
	b.step("document.forms.query.node.value = 'absent'; document.forms.query.requestSubmit()", "/sub/dmt/metric", "No data")

	// A runbook on another site can link to a page, but cannot end the session.
	runbook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!DOCTYPE html><a href="%[1]susage">usage</a><form method="post" action="%[1]slogout"></form>`, home)
	}))
	defer runbook.Close()
	b.do(chromedp.Navigate(runbook.URL))
	b.step("document.forms[0].submit()", "/sub/dmt/logout", "another site")
	b.do(chromedp.Navigate(runbook.URL))
	b.step("document.links[0].click()", "/sub/dmt/usage", "page_us")

	// On a phone too, the name of the token and the logout are on the first screen.
	b.do(chromedp.EmulateViewport(360, 640), chromedp.Click(chromedp.CSS("#account summary")))
	b.await("account.innerText.includes('boss') && logout.getBoundingClientRect().bottom < 200 && document.documentElement.scrollWidth <= 360")
	b.step("document.forms.logout.requestSubmit()", "/sub/dmt/login", "You have logged out")
}

func TestSession_EndsAPageThatDoesNotRefresh(t *testing.T) {
	b := openBrowser(t)
	one, other := startWithValues(t), startWithValues(t)
	home, otherHome := "http://"+one.Addr(0)+"/", "http://"+other.Addr(0)+"/"

	admin, err := client.New(one.Addrs(), client.Options{Token: createAdmin(t, one)})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(t.Context())
	secret, err := admin.CreateToken(t.Context(), client.Token{Name: "on-call", Role: client.RoleRead})
	if err != nil {
		t.Fatal(err)
	}

	// The second cluster has the same host name.
	b.logIn(home, secret)
	b.logIn(otherHome, createAdmin(t, other))
	b.do(chromedp.Navigate(home + "usage"))
	b.step("", "/usage", "page_us")

	if err := admin.RevokeToken(t.Context(), "on-call", false); err != nil {
		t.Fatal(err)
	}
	b.step("", "/login", "was revoked")

	b.do(chromedp.Navigate(otherHome + "usage"))
	b.step("", "/usage", "page_us")
}
