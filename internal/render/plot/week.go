package plot

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/guptarohit/asciigraph"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Week shows one quantile for each hour of the week, as 7 rows of 24 cells.
type Week struct {
	Title window.Metric

	answer   window.Answer
	quantile float64
	unit     Unit
	cells    [7][24]weekCell // from Monday

	lowest, highest sketch.Estimate // the ends of the colour scale
	low, peak       sketch.Estimate // of all cells
}

// minScaleValues is the number of values with which a cell may set an end of the colour scale; half of the cells' mean
// suffices too. With fewer, one slow request at night makes all other cells pale. With more, a slow but quiet hour no
// longer stands out.
const minScaleValues = 10

type weekCell struct {
	sketch.Estimate
	part  window.WeekPart
	count uint64 // 0 for an empty cell
}

// hasColour is false without values, and for histograms without buckets, whose estimate is no measurement.
func (c weekCell) hasColour() bool { return c.count > 0 && (!c.OpenBelow || !c.OpenAbove) }

// mark returns the sign for an interval with an open end, or "".
func (c weekCell) mark() string {
	switch {
	case c.OpenBelow && c.OpenAbove:
		return "?"
	case c.OpenAbove:
		return ">"
	case c.OpenBelow:
		return "<"
	}
	return ""
}

// WeekOf builds a Week from the result of a query by weekday and hour, which has the quantile and no groups.
func WeekOf(a window.Answer, quantile float64) (*Week, error) {
	w := &Week{Title: a.Metric, answer: a, quantile: quantile, unit: CommonUnit(a.Metric.Name(), a.AllUnits())}

	var coloured []weekCell
	var values uint64 // in those cells
	for _, r := range a.Results {
		day, hasDay := r.WeekPart.Weekday()
		hour, hasHour := r.WeekPart.Hour()
		e, hasQuantile := r.Quantile(quantile)
		c := &w.cells[(day+6)%7][hour]
		if !hasDay || !hasHour || !hasQuantile || c.count > 0 {
			return nil, fmt.Errorf("plot %s: want one result with the quantile %v per weekday and hour", display.EscapeUnprintable(string(a.Metric)), quantile)
		}

		*c = weekCell{e, r.WeekPart, r.Count}
		if c.hasColour() {
			coloured = append(coloured, *c)
			values += c.count
		}
	}

	if len(coloured) == 0 {
		coloured = append(coloured, weekCell{Estimate: sketch.Estimate{OpenBelow: true, OpenAbove: true}})
	}
	slices.SortFunc(coloured, func(a, b weekCell) int {
		return RankEstimate(a.Estimate, Unit{}).Compare(RankEstimate(b.Estimate, Unit{}))
	})

	w.low, w.peak = coloured[0].Estimate, coloured[len(coloured)-1].Estimate

	enough := min(minScaleValues, values/uint64(len(coloured))/2) // the fullest cell has that many
	coloured = slices.DeleteFunc(coloured, func(c weekCell) bool { return c.count < enough })
	w.lowest, w.highest = coloured[0].Estimate, coloured[len(coloured)-1].Estimate
	return w, nil
}

// colourScale returns a function that gives a cell one of some levels, from 0 on, and the text of the legend.
func (w *Week) colourScale(s Scale, levels int) (levelOf func(weekCell) int, legend string) {
	ends := []float64{w.lowest.Float64(), w.highest.Float64()}
	axis := newValueAxis(ends, s, 1)
	bottom, top := axis.heightOf(ends[0]), axis.heightOf(ends[1]) // the round ends of the axis would waste colours

	// Close ends get more digits only if they certainly differ.
	format := display.Brief
	if w.lowest.Upper.Cmp(w.highest.Lower) < 0 && format(w.lowest) == format(w.highest) {
		format = display.Value
	}
	legend = format(w.lowest)
	if highest := format(w.highest); highest != legend {
		legend += " to " + highest
	} else {
		bottom = top // one number has one colour
	}
	if low := format(w.low); low != format(w.lowest) {
		legend += ", low " + low
	}
	if peak := format(w.peak); peak != format(w.highest) {
		legend += ", peak " + peak
	}

	legend = display.QuantileName(w.quantile) + " " + w.unit.Format(legend)
	if axis.isLogarithmic {
		legend += ", log scale"
	}
	return func(c weekCell) int {
		// The axis may have no place for a cell beyond its ends.
		if c.Float64() > ends[1] && format(c.Estimate) != format(w.highest) {
			return levels - 1
		}
		value := min(max(c.Float64(), ends[0]), ends[1])

		share := max(axis.heightOf(value)-bottom, 0) / max(top-bottom, 1e-9)
		return min(int(min(share, 1)*float64(levels)), levels-1)
	}, legend
}

// caption returns two lines: the zone of the hours, and the window, whose times are shown in zone.
func (w *Week) caption(zone *time.Location) []string {
	a := &w.answer
	format := func(t int64) string { return time.Unix(t, 0).In(zone).Format("2006-01-02 15:04 -0700") }
	return []string{
		"hours in " + display.EscapeUnprintable(a.Zone) + ", " + formatCount(a.Count(), "value"),
		format(a.Span.From) + " to " + format(a.Span.To),
	}
}

func weekdayLabel(row int) string { return time.Weekday((row + 1) % 7).String()[:3] }

// The levels of a cell in a terminal. The bars need no colours, and the colours suit light and dark backgrounds.
var (
	weekBars    = []rune("▁▂▃▄▅▆▇█")
	weekColours = []asciigraph.AnsiColor{222, 221, 214, 208, 202, 197, 161, 126}
)

// Terminal renders the week as lines of text.
func (w *Week) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	width := min((o.Width-len("Mon "))/24, 4)
	levelOf, legend := w.colourScale(o.Scale, len(weekBars))

	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s %s  · no values\n", display.EscapeUnprintable(string(w.Title)), string(weekBars), legend)
	for row := range w.cells {
		line := weekdayLabel(row) + " "
		for _, c := range w.cells[row] {
			text := fmt.Sprintf("%-*s", width, cmp.Or(c.mark(), "·"))
			if c.hasColour() {
				text = c.mark() + strings.Repeat(string(weekBars[levelOf(c)]), width-len(c.mark()))
				if o.Colour {
					text = weekColours[levelOf(c)].String() + text + asciigraph.Default.String()
				}
			}
			line += text
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}

	b.WriteString("    00")
	for hour := 3; hour < 24; hour += 3 {
		fmt.Fprintf(&b, "%*.2d", 3*width, hour)
	}
	return b.String() + "\n" + strings.Join(w.caption(o.Zone), "\n") + "\n"
}

// SVG renders the week as a standalone document or for embedding in HTML. Empty cells are hatched.
func (w *Week) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	o.MinLabelWidth = len("Mon ")
	levelOf, legend := w.colourScale(o.Scale, heatLevels)
	caption := strings.Join(w.caption(o.Zone), ", ")

	d := &svgBuilder{Series: Series{Metric: string(w.Title)}, opts: o}
	d.computePlotArea()
	d.writeHeader("Heatmap by weekday and hour: " + legend + "; " + caption + ".")
	d.writeHeatStyle()
	d.drawHeatLegend(2, legend)
	if !o.Fluid {
		d.drawTitle()
		d.drawText(12, float64(o.Height)-10, mutedTextAttrs, truncateRunes(caption, int(float64(o.Width-24)/textCharWidthPixels)))
	}

	const centred = ` text-anchor="middle"`
	width, height := (d.right-d.left)/24, (d.bottom-d.top)/7
	x := func(hour float64) string { return d.formatX(d.left + float64(hour*width)) }
	for hour := 0.0; hour < 24; hour += 3 {
		d.drawTextAt(x(hour+0.5), d.bottom+16, mutedTextAttrs+centred, fmt.Sprintf("%02.0f", hour))
	}

	for row := range w.cells {
		top := d.top + float64(float64(row)*height)
		baseline := top + height/2 + 4
		d.drawText(d.left-8, baseline, mutedTextAttrs+` text-anchor="end"`, weekdayLabel(row))

		for hour, c := range w.cells[row] {
			fill, ink := `fill="url(#`+o.ID+`-gap)"`, textAttrs
			if c.hasColour() {
				fill = heatCellAttrs(1 + levelOf(c))
				if levelOf(c) >= heatLevels/2 {
					ink = `class="dmt-back" fill="#ffffff"`
				}
			}

			d.printf(`<rect x="%s" y="%.1f" width="%s" height="%.1f" %s><title>`, x(float64(hour)), top, d.formatX(width*0.95), height-1.5, fill)
			d.writeEscaped(w.tooltip(c))
			d.WriteString("</title></rect>\n")
			if c.mark() != "" {
				d.drawTextAt(x(float64(hour)+0.5), baseline, ink+centred, c.mark())
			}
		}
	}
	d.WriteString("</svg>\n")
	return d.Bytes()
}

func (w *Week) tooltip(c weekCell) string {
	if c.count == 0 {
		return "no values"
	}
	estimate := w.unit.Format(display.Value(c.Estimate) + "\ncertainly " + display.Range(c.Estimate))
	return fmt.Sprintf("%v\n%s %s\n%s", c.part, display.QuantileName(w.quantile), estimate, formatCount(c.count, "value"))
}
