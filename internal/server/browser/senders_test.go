package browser

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

func TestSendersPage_ShowsNamesAsText(t *testing.T) {
	b := openBrowser(t)
	base := "http://" + clustertest.Start(t, 1).Addr(0)
	const name = `<img src=x>&"#`
	send := func(metric string) {
		t.Helper()
		body := fmt.Sprintf(`{"metric":%q,"node":%q,"values":[1]}`, metric, name)
		res, err := http.Post(base+"/dmt.v1.Tracker/AddValues", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
	}
	send(name)
	b.do(chromedp.Navigate(base))
	eval[bool](b, `(document.querySelector('a[href="./senders"]').click(), true)`)
	b.await(fmt.Sprintf("document.querySelector('#senders a')?.textContent == %q && !document.querySelector('img')", name))
	send("second name")
	b.awaitRefresh("document.querySelectorAll('#senders td:first-child a').length == 2")
	eval[bool](b, `(document.querySelector('#senders a').click(), true)`)
	b.await(fmt.Sprintf("document.querySelector('h1').textContent == %q", "Senders of "+name))
	b.await("document.querySelectorAll('#senders td:first-child a').length == 1 && !document.querySelector('img')")

	b.do(chromedp.Navigate(base + "/senders"))
	eval[bool](b, `(document.querySelector('#senders td:last-child a').click(), true)`)
	b.await(fmt.Sprintf("document.querySelector('h1').textContent == %q", "Senders on "+name))
	b.await("document.querySelectorAll('#senders td:first-child a').length == 2 && !document.querySelector('img')")
	b.checkConsoleClean()
}
