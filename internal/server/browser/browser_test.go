package browser

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// waitTimeout limits every wait, and allows for a busy machine.
const waitTimeout = time.Minute

// loopbackName resolves to 127.0.0.1 in the browser, which treats it as a remote site.
const loopbackName = "dmt.test"

// tab is a page that is open in a browser.
type tab struct {
	t   *testing.T
	ctx context.Context

	mu     sync.Mutex // guards the fields below
	errors []string   // errors and warnings from the browser's console
}

// openBrowser starts Chromium, or skips the test if it is not installed.
func openBrowser(t *testing.T) *tab {
	t.Helper()
	path := ""
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if found, err := exec.LookPath(name); err == nil {
			path = found
			break
		}
	}
	if path == "" {
		t.Skip("Chromium is not installed")
	}
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.UserDataDir(t.TempDir()), chromedp.DisableGPU, chromedp.WSURLReadTimeout(waitTimeout),
		chromedp.Flag("host-resolver-rules", "MAP "+loopbackName+" 127.0.0.1"), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("disable-quic", true), chromedp.Flag("disable-background-networking", true), chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-sync", true))
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	t.Cleanup(cancel)
	ctx, stop := chromedp.NewExecAllocator(ctx, options...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(ctx)
	b := &tab{t: t, ctx: ctx}
	b.do(chromedp.EmulateViewport(1100, 900))
	listened := make(chan struct{})
	go func() {
		defer close(listened)
		for m := range chromedp.Console(ctx) {
			if kind := fmt.Sprint(m.Type); kind == "error" || kind == "warning" || m.Type == chromedp.ConsoleException {
				b.mu.Lock()
				b.errors = append(b.errors, kind+": "+m.Text)
				b.mu.Unlock()
			}
		}
	}()
	t.Cleanup(func() {
		closeTab()
		<-listened
	})
	return b
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if err := chromedp.Do(b.ctx, steps...); err != nil {
		b.t.Fatal(err)
	}
}

// eval runs a script in the tab and returns its result.
func eval[T any](b *tab, script string) T {
	b.t.Helper()
	v, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](script))
	if err != nil {
		b.t.Fatalf("%s: %v", script, err)
	}
	return v
}

// await waits until a condition is true. Evaluation fails while the tab loads
// another document, so an error is reported only if it persists.
func (b *tab) await(condition string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
		ok, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool]("Boolean("+condition+")"))
		if ok {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("never true: %s (last error: %v)\n%s", condition, err, eval[string](b, "location.href + '\\n' + document.body.innerText"))
		}
	}
}

// awaitRefresh waits until the periodic refresh makes a condition true. It
// shortens the interval, which every response resets to between 10 and 60 s. It replaces only a
// timer that the page has started, so a page that stops refreshing fails the test.
func (b *tab) awaitRefresh(condition string) {
	b.t.Helper()
	const shorten = "!pendingRequest && main.dataset.refresh > 1 && refreshTimer > (window.testTimer ?? 0) && " +
		"(main.dataset.refresh = 0.2, scheduleRefresh(), window.testTimer = refreshTimer, false)"
	b.await("(" + condition + ") || (" + shorten + ")")
}

// checkConsoleClean fails the test if the console has errors.
func (b *tab) checkConsoleClean() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.errors) > 0 {
		b.t.Errorf("in the console: %s", strings.Join(b.errors, "\n"))
	}
}

// pointInChart returns the screen position at a fraction of a chart's width. Chart 0 shows the
// medians, and chart 1 is the heat map.
func (b *tab) pointInChart(graph int, part float64) (x, y float64) {
	b.t.Helper()
	box := eval[[]float64](b, fmt.Sprintf("(() => { const a = plotAreas()[%d]; a.scrollIntoView({ block: 'center' }); const b = a.getBoundingClientRect(); return [b.left, b.top, b.width, b.height] })()", graph))
	return box[0] + part*box[2], box[1] + box[3]/2
}

// swipe simulates a touch drag from one position to another.
func (b *tab) swipe(x, y, toX, toY float64) {
	b.t.Helper()
	touch := func(kind input.DispatchTouchEventType, points ...*input.TouchPoint) {
		b.t.Helper()
		if _, err := chromedp.Call(b.ctx, input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: kind, TouchPoints: points}); err != nil {
			b.t.Fatal(err)
		}
	}
	touch(input.DispatchTouchEventTypeTouchStart, &input.TouchPoint{X: x, Y: y})
	const moves = 8
	for i := 1.0; i <= moves; i++ {
		touch(input.DispatchTouchEventTypeTouchMove, &input.TouchPoint{X: x + (toX-x)*i/moves, Y: y + (toY-y)*i/moves})
	}
	touch(input.DispatchTouchEventTypeTouchEnd)
}

// checkZoomAndGoBack waits until the page has zoomed to about a fifth of an hour, and then
// navigates back.
func (b *tab) checkZoomAndGoBack() {
	b.t.Helper()
	const seconds = "spanOf(plotAreas()[0]).to - spanOf(plotAreas()[0]).from"
	b.await("new URLSearchParams(location.search).get('from') && document.querySelector('input[name=from]').value")
	if s := eval[float64](b, seconds); s < 600 || s > 1000 {
		b.t.Errorf("a drag over a fifth of an hour shows %v s", s)
	}
	b.do(chromedp.NavigateBack())
	b.await("!new URLSearchParams(location.search).get('from') && " + seconds + " > 3000")
}

func TestPage_InABrowser(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 3)
	c, now := cluster.Client(), time.Now()
	add := func(metric, node string, at time.Time, values ...int64) {
		t.Helper()
		r := c.Recorder(node, client.RecorderOptions{})
		for _, v := range values {
			r.AddIntAt(metric, at, v)
		}
	}
	const hostile = `x{a="<img src=x onerror=alert(1)>"}`
	for i := range 100 {
		at := now.Add(-time.Duration(i) * 30 * time.Second)
		add("page_us", "web-1", at, 100, 110, 120)
		if i >= 40 && i < 60 {
			add("page_us", "slow", at, 900, 900, 900, 900)
		}
	}
	add(hostile, "<b>node</b>", now, 7)
	add("old", "web-1", now.Add(-100*24*time.Hour), 42)
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	leader := cluster.Leader()
	home := "http://" + cluster.Addr(leader) + "/"

	b.do(chromedp.Navigate(home), chromedp.SendKeys("input[name=q]", "PAGE"))
	b.await("document.querySelectorAll('tbody')[0].rows.length === 1 && location.search === '?q=PAGE'")
	if !eval[bool](b, "document.activeElement.name === 'q' && document.activeElement.value === 'PAGE'") {
		t.Error("a search takes the focus away")
	}
	b.do(chromedp.Click("td.name a"))
	b.await("document.querySelector('#picture[tabindex]')")

	// Hover over each chart, and zoom by dragging.
	for graph, wantText := range []string{"median 900 µs", ": 0 (0 %)"} {
		x, y := b.pointInChart(graph, 0.58)
		b.do(chromedp.MouseEvent("mouseMoved", x, y))
		b.await("!tooltip.hidden && tooltip.textContent.includes('" + wantText + "') && !cursors[1].hidden")
		if graph == 1 {
			top := eval[float64](b, "plotAreas()[1].getBoundingClientRect().top")
			b.do(chromedp.MouseEvent("mouseMoved", x, top+1))
			b.await(`/µs to \d+ µs: 4 \(57 %\)/.test(tooltip.textContent)`)
		}
		toX, _ := b.pointInChart(graph, 0.8)
		b.do(chromedp.DragAndDropXY(x, y, toX, y, 5))
		b.checkZoomAndGoBack()
	}

	// Tooltips show times in the page's zone, also where there is no data.
	b.do(chromedp.Navigate(home + "metric?metric=page_us&last=6h&tz=Asia/Tokyo"))
	x, y := b.pointInChart(0, 0.1)
	b.do(chromedp.MouseEvent("mouseMoved", x, y))
	b.await("tooltip.textContent === formatLocalTime(hoveredSpan.from) + '\\nno data' && formatLocalTime(0) === '1970-01-01 09:00:00'")
	b.do(chromedp.Navigate(home + "metric?metric=page_us"))
	x, y = b.pointInChart(0, 0.58)
	b.do(chromedp.MouseClickXY(x, y))
	b.await("document.body.innerText.includes('In the marked span')")
	if text := eval[string](b, "document.querySelector('main').innerText"); !strings.Contains(text, "slow") {
		t.Errorf("a click on the spike does not list the slow node:\n%s", text)
	}
	b.do(chromedp.Focus("#picture"), chromedp.KeyEvent("\u0303")) // chromedp's code for the right arrow key
	b.await("!tooltip.hidden")

	// Navigating back restores a submitted field, even while it has the focus.
	b.do(chromedp.Click("#edit > summary"), chromedp.SendKeys("input[name=from]", "6h\r"))
	b.await("location.search.includes('from=6h') && !pendingRequest")
	b.do(chromedp.NavigateBack())
	b.await("!location.search.includes('from=6h') && !document.querySelector('input[name=from]').value")

	// Names are escaped, and an empty window links to the existing data.
	b.do(chromedp.Navigate(home + "metric?metric=" + strings.NewReplacer(`"`, "%22", "<", "%3C", ">", "%3E", " ", "%20", "=", "%3D").Replace(hostile)))
	b.await("document.querySelector('h1').textContent.includes('<img') && !document.querySelector('img, td b')")
	b.do(chromedp.Navigate(home + "metric?metric=old"))
	b.do(chromedp.Click("nav[aria-label='Existing data'] a"))
	b.await("document.querySelector('main').innerText.includes('1 value of 1 node')")
	if eval[int](b, "performance.getEntriesByType('navigation').length") != 1 {
		t.Error("a link within the page caused a full reload")
	}

	// A page that is too expensive to refresh automatically is not refreshed when the tab becomes
	// visible either.
	if !eval[bool](b, "main.dataset.refresh = '0', document.dispatchEvent(new Event('visibilitychange')), pendingRequest === null") {
		t.Error("a page without auto-refresh was fetched again")
	}

	// On a touch screen, a horizontal swipe zooms and a vertical swipe scrolls.
	b.do(chromedp.EmulateViewport(390, 800, chromedp.EmulateMobile, chromedp.EmulateTouch), chromedp.Navigate(home+"metric?metric=page_us"))
	for graph := range 2 {
		x, y = b.pointInChart(graph, 0.8)
		toX, _ := b.pointInChart(graph, 0.58)
		b.swipe(x, y, toX, y)
		b.checkZoomAndGoBack()
	}
	x, y = b.pointInChart(0, 0.5)
	before := eval[float64](b, "scrollY")
	b.swipe(x, y, x, y-200)
	b.await(fmt.Sprintf("scrollY > %v + 100 && !new URLSearchParams(location.search).get('from')", before))

	// On a narrow screen, the page does not scroll horizontally. Only wide tables do.
	for _, page := range []string{"", "metric?metric=page_us"} {
		b.do(chromedp.EmulateViewport(390, 800, chromedp.EmulateMobile), chromedp.Navigate(home+page))
		if wide := eval[int](b, "document.documentElement.scrollWidth"); wide > 390 {
			t.Errorf("/%s is %d pixels wide on a phone", page, wide)
		}
	}
	b.do(chromedp.EmulateReset(), chromedp.EmulateViewport(1100, 900))

	// The page keeps refreshing, also during a leader failure.
	follower := cluster.Follower()
	b.do(chromedp.Navigate("http://" + cluster.Addr(follower) + "/metric?metric=page_us&last=all"))
	count := func() int {
		t.Helper()
		words := strings.Fields(eval[string](b, "[...document.querySelectorAll('main p')].find((p) => p.textContent.includes(' values of ')).textContent"))
		n, err := strconv.Atoi(words[0])
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	counted := count()
	add("page_us", "web-1", now, 100)
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh(fmt.Sprintf("document.querySelector('main').innerText.includes('%d values')", counted+1))
	b.checkConsoleClean()
	cluster.Kill(leader)
	add("page_us", "web-1", now, 100)
	if err := c.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh(fmt.Sprintf("document.querySelector('main').innerText.includes('%d values') && !notice.textContent", counted+2))
	const old = "document.querySelector('main').innerText.includes('may be out of date: no leader since')"
	if eval[bool](b, old) {
		t.Error("an election raises an alarm")
	}

	// Without a leader, the page shows the member's local data and a notice.
	cluster.Kill(cluster.Len() - leader - follower)
	b.awaitRefresh(fmt.Sprintf("%s && document.querySelector('main').innerText.includes('%d values') && !notice.textContent", old, counted+2))

	// If the member that serves the page fails, the page keeps its content and shows a notice.
	cluster.Kill(follower)
	b.awaitRefresh("notice.textContent.includes('is not responding') && plotAreas()[0]")
}

func TestRefresh_KeepsFocusAndInput(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 3)
	leader, follower := cluster.Leader(), cluster.Follower()
	home := "http://" + cluster.Addr(leader) + "/"
	check := func(event, want string) {
		t.Helper()
		got := eval[string](b, "((e) => e.name ? e.name + '=' + e.value : e.id || e.getAttribute('href') || e.nodeName)(document.activeElement)")
		if got != want {
			t.Errorf("focus after %s is on %q, want %q", event, got, want)
		}
	}

	b.do(chromedp.Navigate(home+"metric?metric=page_us"), chromedp.Click("#edit > summary"), chromedp.SendKeys("input[name=node]", "web"))
	cluster.Client().Recorder("web-1", client.RecorderOptions{}).AddIntAt("page_us", time.Now().Add(-time.Minute), 100)
	if err := cluster.Client().Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.awaitRefresh("plotAreas()[0]")
	check("the first value", "node=web")
	eval[bool](b, "history.replaceState(null, '', location.href + '&p99=1'), refresh(), true")
	b.await("document.querySelector('input[name=p99]')")
	check("a new hidden field", "node=web")

	const alarm = "main.innerText.includes('Alarm: unreachable')"
	b.do(chromedp.Navigate(home), chromedp.SendKeys("input[name=q]", "page"))
	b.await("location.search === '?q=page'")
	cluster.Kill(follower)
	b.awaitRefresh(alarm)
	check("a new alarm", "q=page")

	b.do(chromedp.Focus("td.name a"))
	cluster.Restart(follower)
	b.awaitRefresh("!" + alarm)
	check("the end of an alarm", "./metric?metric=page_us")

	b.do(chromedp.Navigate(home+"metric?metric=page_us"), chromedp.Focus("#picture"))
	cluster.Kill(follower)
	cluster.Kill(cluster.Len() - leader - follower)
	b.awaitRefresh("main.innerText.includes('may be out of date')")
	check("the loss of the quorum", "picture")
}

func TestFilters_InABrowser(t *testing.T) {
	b := openBrowser(t)
	cluster := clustertest.Start(t, 1)
	r := cluster.Client().Recorder("n", client.RecorderOptions{})
	for i := range 70 {
		r.AddInts(fmt.Sprintf(`lat{route="/r%02d"}`, i), []int64{1})
	}
	r.AddInts(`lat{route="z \"<b>&ü"}`, []int64{5, 6})
	if err := cluster.Client().Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	b.do(chromedp.EmulateViewport(2000, 900), chromedp.Navigate("http://"+cluster.Addr(0)+"/metric?metric=lat{*}"))
	b.await("plotAreas().length === 2 && plotAreas().every((a) => a.getBoundingClientRect().width > 1800)")

	// The menu stays open while its search updates the page, and closes when a value is chosen.
	b.do(chromedp.Click("#filter-route summary"), chromedp.SendKeys("input[name=find]", "<b"))
	b.await("document.querySelectorAll('details[open] a').length === 1 && document.activeElement.value === '<b' && !pendingRequest")
	b.do(chromedp.Click("details[open] a"))
	b.await("main.innerText.includes('between 5 and 6') && !document.querySelector('details[open]')")
	if got, want := eval[string](b, "document.forms.query.metric.value"), `lat{route="z \"<b>&ü"}`; got != want {
		t.Errorf("selector after a click = %s, want %s", got, want)
	}
	b.do(chromedp.Click("#filter-route summary"), chromedp.Click("#heading > h1"))
	b.await("!document.querySelector('details[open]')")

	// Escape closes a menu, but not the form.
	b.do(chromedp.Click("#edit > summary"), chromedp.Click("#windows summary"), chromedp.KeyEvent("\u001b"))
	b.await("edit.open && !windows.open")

	b.do(chromedp.Click("#edit > summary"), chromedp.EmulateViewport(390, 844))
	b.await("picture.getBoundingClientRect().bottom < 844")
	b.checkConsoleClean()
}
