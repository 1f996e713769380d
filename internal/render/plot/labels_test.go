package plot

import (
	"fmt"
	"math"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

var labelPattern = regexp.MustCompile(`<text x="([\d.]+)(%?)"[^>]*?(?: dx="([-\d.]+)")?>([^<]*)<`)

// drawnTimeLabels returns the time labels that a screen shows, with their middles in pixels from the left of the image.
// A file has the width of the screen.
func drawnTimeLabels(span window.Span, zone *time.Location, screen int, isFluid bool) (labels []axisLabel, imageWidth float64) {
	d := &svgBuilder{Series: Series{Span: span}, opts: SVGOptions{Fluid: isFluid, Width: screen, Zone: zone, MinLabelWidth: len("500 ms")}.withDefaults()}
	d.computePlotArea()
	d.drawAxes()

	markup, imageWidth := d.String(), float64(screen)
	if isFluid {
		imageWidth -= 2 * min(max(16, 0.02*imageWidth), 32) // the margins of the web UI
		for i, group := range strings.Split(markup, "<g ")[1:] {
			if screen >= fluidTickSets[i].minScreenPixels {
				markup = group
			}
		}
	}

	for _, m := range labelPattern.FindAllStringSubmatch(markup, -1) {
		x, _ := strconv.ParseFloat(m[1], 64)
		if m[2] == "%" {
			x = d.cssLeftMarginPixels + x/100*(imageWidth-d.cssLeftMarginPixels)
		}
		dx, _ := strconv.ParseFloat(m[3], 64) // 0 if absent
		labels = append(labels, axisLabel{x: x + dx, text: m[4]})
	}
	return labels, imageWidth
}

// Any window of ten seconds or more has three time labels that neither overlap nor leave the image, and a wide
// screen has more. Only the smallest phones may have two. No time of day recurs without a date in between.
func TestTimeAxis_HasEnoughLabelsAtAnyWidth(t *testing.T) {
	zones := []*time.Location{time.UTC}
	for _, name := range []string{"Europe/Zurich", "America/Santiago", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Kiritimati"} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Skip("no time zones on this machine:", err)
		}
		zones = append(zones, zone)
	}

	r := rand.New(rand.NewPCG(1, 2))
	for i := range 20_000 {
		from := parseUnix("2024-01-01 00:00:00") + r.Int64N(4*365*86400)
		span := window.Span{From: from, To: from + int64(10*math.Pow(10, 8*r.Float64()))}
		zone, isFluid := zones[r.IntN(len(zones))], r.IntN(4) > 0
		screen := []int{320, 380, 390, 560, 860, 1200, 320 + r.IntN(2240)}[i%7]

		labels, width := drawnTimeLabels(span, zone, screen, isFluid)
		what := fmt.Sprintf("%v from %v at %d pixels, fluid %t: %v", time.Duration(span.Seconds())*time.Second, time.Unix(from, 0).In(zone), screen, isFluid, labels)
		want := max(3, screen/400)
		if screen < 380 {
			want = 2
		}
		if len(labels) < want {
			t.Fatalf("%s, want at least %d labels", what, want)
		}

		end := 0.0
		for k, l := range labels {
			if l.x-l.halfWidth() < end-0.2 || l.x+l.halfWidth() > width+0.2 {
				t.Fatalf("%s: %s has no room", what, l.text)
			}
			if k > 0 && l.text == labels[k-1].text && span.Seconds() > 86400 {
				t.Fatalf("%s: %s recurs", what, l.text)
			}
			end = l.x + l.halfWidth() + 7
		}
	}
}

func TestTimeAxis_ShowsTheWeeksOfAMonthOnAPhone(t *testing.T) {
	f := func(from, to, want string) {
		t.Helper()
		labels, _ := drawnTimeLabels(window.Span{From: parseUnix(from), To: parseUnix(to)}, time.UTC, 390, true)
		var texts []string
		for _, l := range labels {
			texts = append(texts, l.text)
		}
		if got := strings.Join(texts, ", "); got != want {
			t.Errorf("labels from %s to %s = %s, want %s", from, to, got, want)
		}
	}
	f("2026-12-01 00:00:00", "2027-01-01 00:00:00", "Dec 7, Dec 14, Dec 21, Dec 28")
	f("2026-12-09 15:00:00", "2027-01-08 15:00:00", "Dec 14, Dec 21, Dec 28, Jan 4")
	f("2026-11-01 00:00:00", "2027-01-01 00:00:00", "Nov 9, Nov 23, Dec 7, Dec 21")
}

func TestTimeTicks_PassAMidnightThatIsSkipped(t *testing.T) {
	santiago, err := time.LoadLocation("America/Santiago")
	if err != nil {
		t.Skip("no time zones on this machine:", err)
	}
	f := func(limit int, want string) {
		t.Helper()
		var labels []string
		for _, tick := range timeTicks(window.Span{From: parseUnix("2026-09-05 00:00:00"), To: parseUnix("2026-09-08 00:00:00")}, santiago, limit) {
			labels = append(labels, tick.label)
		}
		if got := strings.Join(labels, ", "); got != want {
			t.Errorf("ticks = %s, want %s", got, want)
		}
	}
	f(3, "Sep 5, Sep 6, Sep 7")
	f(6, "Sep 5, 12:00, 01:00, 13:00, Sep 7, 12:00")
}

func TestWeek_LabelsItsColours(t *testing.T) {
	f := func(a window.Answer, want string) {
		t.Helper()
		w, err := WeekOf(a, 0.5)
		if err != nil {
			t.Fatal(err)
		}
		for _, o := range []SVGOptions{{Fluid: true}, {Width: MinWidth}} {
			var texts []string
			for _, m := range labelPattern.FindAllStringSubmatch(string(w.SVG(o)), -1) {
				texts = append(texts, m[4])
			}
			if got := strings.Join(texts, "|"); !strings.HasPrefix(got, want+"|") {
				t.Errorf("texts with %+v = %s, want %s first", o, got, want)
			}
		}
	}
	f(mondayOf(7, 7), "median 7 ms")
	f(mondayOf(100, 200), "100 ms|125 ms|150 ms|175 ms|200 ms|colour: median")
	f(mondayOf(1, 2), "1 ms|1.25 ms|1.5 ms|1.75 ms|2 ms|colour: median")
	f(mondayOf(-10, 10), "-10 ms|-5 ms|0 ms|5 ms|10 ms|colour: median")
	f(mondayOf(1, 10_000), "1 ms|10 ms|100 ms|1 s|10 s|colour: median, log scale")
	f(mondayOf(-10_000, -1), "-10 s|-1 s|-100 ms|-10 ms|-1 ms|colour: median, log scale")
	f(mondayOf(1001, 1004), "1.001 s|1.002 s|1.003 s|1.004 s|colour: median")
}
