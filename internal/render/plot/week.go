package plot

import (
	"cmp"
	"fmt"
	"math"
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

		*c = weekCell{e, r.Count}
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

// weekScale gives the cells of a week their colours.
type weekScale struct {
	*Week
	axis        valueAxis
	bottom, top float64 // heights of the lowest and the highest cell; the round ends of the axis would waste colours
	format      func(sketch.Estimate) string
}

func (w *Week) colourScale(scale Scale) weekScale {
	ends := []float64{w.lowest.Float64(), w.highest.Float64()}
	s := weekScale{Week: w, axis: newValueAxis(ends, scale, 1), format: display.Brief}
	s.bottom, s.top = s.axis.heightOf(ends[0]), s.axis.heightOf(ends[1])

	// Close ends get more digits only if they certainly differ.
	if w.lowest.Upper.Cmp(w.highest.Lower) < 0 && !s.hasRange() {
		s.format = display.Value
	}
	if !s.hasRange() {
		s.bottom = s.top // one number has one colour
	}
	return s
}

// hasRange reports whether the ends of the scale are shown as different numbers.
func (s weekScale) hasRange() bool { return s.format(s.lowest) != s.format(s.highest) }

// levelOf gives a cell one of some levels, from 0 on.
func (s weekScale) levelOf(c weekCell, levels int) int {
	// The axis may have no place for a cell beyond its ends.
	lowest, highest := s.lowest.Float64(), s.highest.Float64()
	if c.Float64() > highest && s.format(c.Estimate) != s.format(s.highest) {
		return levels - 1
	}
	value := min(max(c.Float64(), lowest), highest)

	share := max(s.axis.heightOf(value)-s.bottom, 0) / max(s.top-s.bottom, 1e-9)
	return min(int(min(share, 1)*float64(levels)), levels-1)
}

// legend returns the quantile with the ends of the scale, and then the notes, if any.
func (s weekScale) legend() (ends string, notes []string) {
	ends = s.format(s.lowest)
	if s.hasRange() {
		ends += " to " + s.format(s.highest)
	}
	if low := s.format(s.low); low != s.format(s.lowest) {
		notes = append(notes, "low "+s.unit.Format(low))
	}
	if peak := s.format(s.peak); peak != s.format(s.highest) {
		notes = append(notes, "peak "+s.unit.Format(peak))
	}
	if s.axis.isLogarithmic {
		notes = append(notes, "log scale")
	}
	return display.QuantileName(s.quantile) + " " + s.unit.Format(ends), notes
}

// labelAt returns the value at the end of one of some equal parts of the scale; part 0 gives its start.
func (s weekScale) labelAt(part, parts int) string {
	lowest, highest := s.lowest.Float64(), s.highest.Float64()
	share := float64(part) / float64(parts)

	var text string
	switch {
	case part == 0:
		text = s.format(s.lowest)
	case part == parts:
		text = s.format(s.highest)
	case s.axis.isLogarithmic:
		v := math.Pow(math.Abs(lowest), 1-share) * math.Pow(math.Abs(highest), share)
		exponent := int(math.Floor(math.Log10(v))) - 1
		text = s.roundLabel(math.Copysign(v, lowest), exponent)
	default:
		// Rounding moves a label by less than a colour, which is a 24th of the scale.
		exponent := int(math.Floor(math.Log10(max((highest/2-lowest/2)/10, 1e-300))))
		text = s.roundLabel(float64((1-share)*lowest)+float64(share*highest), exponent)
	}
	return s.unit.Format(text)
}

// roundLabel formats v with its digits down to the place 10^exponent.
func (weekScale) roundLabel(v float64, exponent int) string {
	v = timesPowerOfTen(math.Round(timesPowerOfTen(v, -exponent)), exponent)
	return valueAxis{hi: v}.tickLabel(v, exponent)
}

// The colour bar below the week. A wider one would not fit a small phone, and a narrower one has fewer labels.
const (
	weekBarPixels       = 9 * heatLevels
	weekBarHeightPixels = 40 // with its labels
)

// barLabels returns as many evenly spaced labels for the colour bar as fit, up to five.
func (s weekScale) barLabels(axis labelRow) []axisLabel {
	for parts := 4; ; parts-- {
		row := axis
		for part := range parts + 1 {
			row.add(float64(weekBarPixels*part/parts), s.labelAt(part, parts))
		}
		if len(row.labels) == parts+1 || parts == 1 {
			return row.labels
		}
	}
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
	scale := w.colourScale(o.Scale)
	ends, notes := scale.legend()
	legend := strings.Join(append([]string{ends}, notes...), ", ")

	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s %s  · no values\n", display.EscapeUnprintable(string(w.Title)), string(weekBars), legend)
	for row := range w.cells {
		line := weekdayLabel(row) + " "
		for _, c := range w.cells[row] {
			text := fmt.Sprintf("%-*s", width, cmp.Or(c.mark(), "·"))
			if c.hasColour() {
				level := scale.levelOf(c, len(weekBars))
				text = c.mark() + strings.Repeat(string(weekBars[level]), width-len(c.mark()))
				if o.Colour {
					text = weekColours[level].String() + text + asciigraph.Default.String()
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
	scale := w.colourScale(o.Scale)
	ends, notes := scale.legend()
	legend := strings.Join(append([]string{ends}, notes...), ", ")
	caption := strings.Join(w.caption(o.Zone), ", ")

	d := &svgBuilder{Series: Series{Metric: string(w.Title)}, opts: o}
	d.computePlotArea()
	d.writeHeader("Heatmap by weekday and hour: " + legend + "; " + caption + ".")
	d.writeHeatStyle()

	// A bar with labels shows the ends, which leaves room for the notes on a phone. A flat image has no bar.
	if scale.hasRange() && d.bottom-d.top-weekBarHeightPixels >= 7*minLabelSpacingPixels {
		legend = strings.Join(append([]string{"colour: " + display.QuantileName(w.quantile)}, notes...), ", ")
		d.bottom -= weekBarHeightPixels
		y := int(d.bottom) + 30
		d.drawColourBar(int(d.left), y, weekBarPixels)
		d.drawLabels(scale.barLabels(labelRow{from: -38, to: weekBarPixels + 28, gap: labelGapPixels}), float64(y+11))
	}
	d.drawInLegendCoordinates(func() { d.drawText(12, 42, mutedTextAttrs, legend) })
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

	// The web UI's script shows the title of the cell that is nearest to the pointer.
	d.WriteString(`<g class="dmt-cells">` + "\n")
	for row := range w.cells {
		top := d.top + float64(float64(row)*height)
		baseline := top + height/2 + 4
		d.drawText(d.left-8, baseline, mutedTextAttrs+` text-anchor="end"`, weekdayLabel(row))

		for hour, c := range w.cells[row] {
			fill, ink := `fill="url(#`+o.ID+`-gap)"`, textAttrs
			if c.hasColour() {
				level := scale.levelOf(c, heatLevels)
				fill = heatCellAttrs(1 + level)
				if level >= heatLevels/2 {
					ink = `class="dmt-back" fill="#ffffff"`
				}
			}

			d.printf(`<rect x="%s" y="%.1f" width="%s" height="%.1f" %s><title>`, x(float64(hour)), top, d.formatX(width*0.95), height-1.5, fill)
			d.writeEscaped(w.tooltip(row, hour))
			d.WriteString("</title></rect>\n")
			if c.mark() != "" {
				d.drawTextAt(x(float64(hour)+0.5), baseline, ink+centred, c.mark())
			}
		}
	}
	d.WriteString("</g></svg>\n")
	return d.Bytes()
}

func (w *Week) tooltip(row, hour int) string {
	c := w.cells[row][hour]
	when := fmt.Sprintf("%s %02d:00-%02d:00", weekdayLabel(row), hour, hour+1)
	if c.count == 0 {
		return when + "\nno values"
	}
	estimate := w.unit.Format(display.Value(c.Estimate) + "\ncertainly " + display.Range(c.Estimate))
	return fmt.Sprintf("%s\n%s %s\n%s", when, display.QuantileName(w.quantile), estimate, formatCount(c.count, "value"))
}
