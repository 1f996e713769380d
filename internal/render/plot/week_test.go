package plot

import (
	"encoding/xml"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// mondayOf returns a result for each of the first hours of the week.
func mondayOf(medians ...int64) window.Answer {
	a := window.Answer{Metric: `lat_ms{a="<b>"}`, Zone: "<b>\x1b"}
	for hour, median := range medians {
		part, _ := window.Query{ByWeekday: true, ByHour: true}.WeekPartAt(4*86400 + int64(hour)*3600)
		v := sketch.Int(median)
		e := window.QuantileEstimate{Q: 0.5, Estimate: sketch.Estimate{Value: v, Lower: v, Upper: v}}
		a.Results = append(a.Results, window.Result{WeekPart: part, Count: 5000, Units: []string{""}, Estimates: []window.QuantileEstimate{e}})
	}
	return a
}

func TestWeek_DrawsEachKindOfCell(t *testing.T) {
	f := func(a window.Answer, wantLegend, wantMonday string, wantColoured int) {
		t.Helper()
		w, err := WeekOf(a, 0.5)
		if err != nil {
			t.Fatal(err)
		}

		text := w.Terminal(TerminalOptions{Width: 52})
		if !strings.Contains(text, wantLegend+"  ·") || !strings.Contains(text, "Mon "+wantMonday+"· ·") || strings.Contains(text, "\x1b") {
			t.Errorf("Terminal =\n%s\nwant %q and %q", text, wantLegend, wantMonday)
		}
		svg := w.SVG(SVGOptions{})
		if err := xml.Unmarshal(svg, new(struct{})); err != nil {
			t.Errorf("the SVG is invalid: %v", err)
		}
		if got := 168 - strings.Count(string(svg), "url(#dmt-gap)"); got != wantColoured {
			t.Errorf("the SVG has %d coloured cells, want %d", got, wantColoured)
		}
	}
	f(mondayOf(), "unknown", "", 0)
	f(mondayOf(0, 0), "median 0 ms", "▁▁▁▁", 2)
	f(mondayOf(1001, 1004), "median 1.001 s to 1.004 s", "▁▁██", 2)
	f(mondayOf(-10, 1, 10), "-10 ms to 10 ms", "▁▁▅▅██", 3)
	f(mondayOf(1, 200, 10_000), "1 ms to 10 s, log scale", "▁▁▅▅██", 3)

	// Close estimates whose intervals overlap have one colour.
	a := mondayOf(100_001, 100_002)
	for _, r := range a.Results {
		r.Estimates[0].Lower, r.Estimates[0].Upper = sketch.Int(99_800), sketch.Int(100_300)
	}
	f(a, "median 100 s", "▁▁▁▁", 2)

	a = mondayOf(10, 1001, 1004)
	a.Results[2].Count = 1
	f(a, "10 ms to 1 s", "▁▁████", 3)

	a = mondayOf(10, 10, 900)
	a.Results[2].Count = 1
	f(a, "median 10 ms, peak 900 ms", "▁▁▁▁██", 3)

	a = mondayOf(10, 20, 900)
	f(a, "10 ms to 900 ms", "▁▁▁▁██", 3)
	a.Results[2].Count = 1
	f(a, "10 ms to 20 ms, peak 900 ms", "▁▁████", 3)

	// In a small metric too, nearly empty cells set neither end, nor the kind of scale.
	small := mondayOf(0, 100, 150, 200, 90_000)
	for i, count := range []uint64{2, 20, 25, 20, 4} {
		small.Results[i].Count = count
	}
	f(small, "median 100 ms to 200 ms, low 0 ms, peak 90 s", "▁▁▁▁▅▅████", 5)
	for i, count := range []uint64{4, 5, 4, 5, 4} {
		small.Results[i].Count = count
	}
	f(small, "median 0 ms to 90 s", "▁▁▁▁▁▁▁▁██", 5)

	a.Results[0].Estimates[0].OpenBelow = true
	a.Results[1].Estimates[0].OpenAbove = true
	a.Results[2].Estimates[0].Estimate = sketch.Estimate{OpenBelow: true, OpenAbove: true}
	f(a, "20 ms", "<▁>█? ", 2)
}

func TestWeekOf_RejectsOtherResults(t *testing.T) {
	for name, change := range map[string]func([]window.Result){
		"no day":      func(r []window.Result) { r[1].WeekPart, _ = window.Query{ByHour: true}.WeekPartAt(0) },
		"no hour":     func(r []window.Result) { r[1].WeekPart, _ = window.Query{ByWeekday: true}.WeekPartAt(0) },
		"no quantile": func(r []window.Result) { r[1].Estimates = nil },
		"groups":      func(r []window.Result) { r[1] = r[0] },
	} {
		a := mondayOf(1, 2)
		change(a.Results)
		if _, err := WeekOf(a, 0.5); err == nil {
			t.Errorf("WeekOf accepts a result with %s", name)
		}
	}
}
