package browser

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// cutOffScript lists the texts that end beyond the right edge of the screen, in the elements that %q selects.
const cutOffScript = `[...document.querySelectorAll(%q)].filter((element) => {
	const text = document.createRange();
	text.selectNodeContents(element);
	return text.getBoundingClientRect().right > document.documentElement.clientWidth;
}).map((element) => element.textContent)`

func TestPages_FitNarrowScreens(t *testing.T) {
	b := openBrowser(t)
	base := "http://" + clustertest.Start(t, 1).Addr(0)

	long := strings.Repeat("long", 15)
	for _, metric := range []string{long + `{job="` + long + `"}`, "invalid name"} {
		body := fmt.Sprintf(`{"metric":%q,"node":%q,"values":[1,123456789012345]}`, metric, long)
		res, err := http.Post(base+"/dmt.v1.Tracker/AddValues", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
	}

	f := func(width int64, path, awaited, checked string) {
		t.Helper()
		b.do(chromedp.EmulateViewport(width, 800), chromedp.Navigate(base+path))
		b.await(fmt.Sprintf("document.querySelector(%q)", awaited))
		if cut := eval[[]string](b, fmt.Sprintf(cutOffScript, checked)); len(cut) > 0 {
			t.Errorf("at %d pixels, %s cuts off %q", width, path, cut)
		}
	}

	const texts = "h1, h2, p, th, td, nav a"
	metric := "?metric=" + long + "%7B*%7D"
	f(360, "/senders", "#senders .explained", texts)
	f(360, "/usage", "#usage td", texts)
	f(360, "/cluster", "#members td", texts)
	f(360, "/", "#metrics td", texts)
	f(360, "/changes", "#changes", texts)
	f(360, "/metric"+metric+"&by=job", "#groups td", texts)
	f(360, "/metric"+metric+"&node=other"+long, "p.bad", texts)
	f(360, "/metric"+metric+"&week=on", "#week svg", texts+", #week text")
	f(360, "/explain"+metric+"&last=1h", "h1", texts)

	// On a tablet the table scrolls sideways, but its advice does not.
	f(800, "/senders", "#senders .explained", ".explained + tr td")
}
