package browser

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

func TestUsagePage_IsLinkedAndShowsPatternsAsText(t *testing.T) {
	b := openBrowser(t)
	base := "http://" + clustertest.Start(t, 1).Addr(0)
	body := `{"metric":"lat{route=\"/\"}","node":"web-1","values":[1]}`
	res, err := http.Post(base+"/dmt.v1.Tracker/AddValues", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()

	b.do(chromedp.Navigate(base))
	eval[bool](b, `(document.querySelector('a[href="./usage"]').click(), true)`)
	b.await("document.querySelector('#usage td:last-child')?.textContent == 'route (1)'")
	eval[bool](b, `(document.querySelector('#usage a').click(), true)`)
	b.await(`!!document.querySelector('a[href="./usage?pattern=lat"]')`)

	const pattern = `"><img src=x>&#`
	b.do(chromedp.Navigate(base + "/usage?pattern=" + url.QueryEscape(pattern)))
	b.await(fmt.Sprintf("document.querySelector('h1').textContent == %q && !document.querySelector('img')", "Usage of "+pattern))
	b.checkConsoleClean()
}

func TestUsagePage_SortsAndExplainsAnInvalidPattern(t *testing.T) {
	b := openBrowser(t)
	base := "http://" + clustertest.Start(t, 1).Addr(0)
	for _, metric := range []string{`a`, `b{k=\"1\"}`, `b{k=\"2\"}`} {
		body := `{"metric":"` + metric + `","node":"web-1","values":[1]}`
		res, err := http.Post(base+"/dmt.v1.Tracker/AddValues", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
	}

	b.do(chromedp.Navigate(base + "/usage?sort=name"))
	eval[bool](b, `(document.querySelector('a[href$="sort=live_series"]').click(), true)`)
	b.await("document.querySelector('#usage td').textContent == 'b'")

	eval[bool](b, `(document.querySelector('[name=pattern]').value = '[', document.querySelector('#search button').click(), true)`)
	b.await(`document.querySelector('main > .bad')?.textContent.includes('[ without ]') && !document.querySelector('table')`)
	b.await(`document.querySelector('[name=pattern]').value == '[' && !document.getElementById('notice').textContent`)
}
