package browser

import (
	"fmt"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
)

// startWeekOfValues stores a value for each hour of the week from Monday, 2025-12-01, except for Tuesday 03:00. The
// value is 100 times the day, from 1, plus the hour. The result is the URL of the metric's page, without a window.
func startWeekOfValues(t *testing.T) string {
	cluster := clustertest.Start(t, 1)
	r := cluster.Client().Recorder("web-1", client.RecorderOptions{})
	for hour := range 7 * 24 {
		if hour != 24+3 {
			r.AddIntAt("lat_ms", time.Date(2025, 12, 1, hour, 0, 0, 0, time.UTC), int64(100*(1+hour/24)+hour%24))
		}
	}
	if err := cluster.Client().Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	return "http://" + cluster.Addr(0) + "/metric?metric=lat_ms&tz=UTC"
}

const wholeWeek = "&from=2025-12-01&to=2025-12-08"

// touchAndLift taps a position of the screen.
func (b *tab) touchAndLift(x, y float64) {
	b.t.Helper()
	for _, p := range []input.DispatchTouchEventParams{
		{Type: input.DispatchTouchEventTypeTouchStart, TouchPoints: []*input.TouchPoint{{X: x, Y: y}}},
		{Type: input.DispatchTouchEventTypeTouchEnd},
	} {
		if _, err := chromedp.Call(b.ctx, input.DispatchTouchEvent, p); err != nil {
			b.t.Fatal(err)
		}
	}
}

func TestWeek_ShowsACellToAFinger(t *testing.T) {
	b := openBrowser(t)
	b.do(chromedp.EmulateViewport(390, 800, chromedp.EmulateMobile, chromedp.EmulateTouch), chromedp.Navigate(startWeekOfValues(t)+wholeWeek+"&week=on"))

	// cell returns a position at a fraction of a cell's width.
	cell := func(day, hour int, part float64) (x, y float64) {
		t.Helper()
		box := eval[[]float64](b, fmt.Sprintf(`(() => {
			week.scrollIntoView({ block: 'center' });
			const box = week.querySelectorAll('.dmt-cells rect')[%d].getBoundingClientRect();
			return [box.left, box.top, box.width, box.height] })()`, 24*day+hour))
		return box[0] + part*box[2], box[1] + box[3]/2
	}
	awaitTooltip := func(text string) {
		t.Helper()
		const isOnScreen = "((box) => box.left >= 0 && box.top >= 0 && box.right <= innerWidth && box.bottom <= innerHeight)(tooltip.getBoundingClientRect())"
		b.await(fmt.Sprintf("!tooltip.hidden && tooltip.textContent.startsWith(%q) && %s", text, isOnScreen))
	}

	b.touchAndLift(cell(0, 0, 0.5))
	awaitTooltip("Mon 00:00-01:00\nmedian 100 ms")
	b.touchAndLift(cell(1, 3, 0.5))
	awaitTooltip("Tue 03:00-04:00\nno values")
	b.touchAndLift(cell(6, 23, 0.5))
	awaitTooltip("Sun 23:00-24:00\nmedian 723 ms")

	// The tooltip outlasts a refresh, but not a tap elsewhere.
	eval[bool](b, "loadPage(location.href, 'stay'), true")
	b.await("!pendingRequest")
	awaitTooltip("Sun 23:00")
	x, y := cell(0, 12, 0.5)
	b.touchAndLift(x, y-40)
	b.await("tooltip.hidden && cursors[0].hidden")

	// A finger also reads a step without data.
	b.do(chromedp.Navigate(eval[string](b, "location.href.replace('2025-12-08', '2025-12-15')")))
	b.touchAndLift(b.pointInChart(0, 0.9))
	b.await("!tooltip.hidden && tooltip.textContent.endsWith('no data')")

	b.do(chromedp.EmulateReset(), chromedp.EmulateViewport(1280, 900))
	x, y = cell(2, 12, 0.5)
	b.do(chromedp.MouseEvent("mouseMoved", x, y))
	awaitTooltip("Wed 12:00-13:00\nmedian 312 ms")
	b.checkConsoleClean()
}

// With the browser's own font, each chart shows three time labels that neither touch nor leave the screen.
func TestTimeAxis_IsReadableAtAnyWidth(t *testing.T) {
	b := openBrowser(t)
	page := startWeekOfValues(t)

	const problems = `plotAreas().flatMap((area) => {
		const labels = [...area.closest('svg').querySelectorAll('g[class] > rect + text')].filter((text) => text.getBoundingClientRect().width);
		const boxes = labels.map((text) => text.getBoundingClientRect()), figure = area.closest('figure').getBoundingClientRect();
		const fit = boxes.every((box, i) => box.left >= (i ? boxes[i - 1].right + 2 : figure.left) && box.right <= figure.right + 1);
		return fit && labels.length >= 3 ? [] : [labels.map((text) => text.textContent).join()];
	})`
	for _, window := range []string{"2025-12-01&to=2026-01-01", "2025-11-08&to=2025-12-08", "2025-12-01&to=2025-12-03", "2025-01-01&to=2026-01-01"} {
		b.do(chromedp.Navigate(page + "&from=" + window))
		b.await("plotAreas().length === 2")
		for _, width := range []int64{320, 379, 380, 390, 560, 860, 1200, 1280} {
			b.do(chromedp.EmulateViewport(width, 800, chromedp.EmulateMobile))
			b.await(fmt.Sprint("innerWidth === ", width))
			if labels := eval[[]string](b, problems); len(labels) > 0 {
				t.Errorf("from=%s at %d pixels has the labels %q", window, width, labels)
			}
		}
	}
}

func TestChart_DoubleClickMarksOnce(t *testing.T) {
	b := openBrowser(t)
	b.do(chromedp.Navigate(startWeekOfValues(t) + wholeWeek))
	before := eval[int](b, "history.length")

	// The events have their own times, so the page may take long to load between them.
	click := func(part float64, afterMs int) {
		t.Helper()
		x, y := b.pointInChart(0, part)
		eval[bool](b, fmt.Sprintf(`['pointerdown', 'pointerup'].every((type) => {
			const event = new PointerEvent(type, { bubbles: true, isPrimary: true, clientX: %v, clientY: %v });
			return plotAreas()[0].dispatchEvent(Object.defineProperty(event, 'timeStamp', { value: %d }));
		})`, x, y, afterMs))
		b.await("!pendingRequest && location.search.includes('at=')")
	}
	click(0.5, 0)
	click(0.51, 200) // on another step
	if added := eval[int](b, "history.length") - before; added != 1 {
		t.Errorf("a double click adds %d entries to the history, want 1", added)
	}
	click(0.51, 2000)
	if added := eval[int](b, "history.length") - before; added != 2 {
		t.Errorf("a double click and a later click add %d entries to the history, want 2", added)
	}
}
