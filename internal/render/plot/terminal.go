package plot

import (
	"cmp"
	"math"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/guptarohit/asciigraph"

	"github.com/distributed-median-tracker/dmt/internal/render/display"
)

// Limits on the size of a terminal chart, in characters.
const (
	MinColumns = 40
	MaxColumns = 2_000
	MinRows    = 5
	MaxRows    = 200
)

// Margin is the number of terminal columns that the value axis and its labels typically take. The
// chart is drawn in the remaining columns.
const Margin = 14

// TerminalOptions configure a terminal chart. The zero value suits a terminal of 80 columns.
type TerminalOptions struct {
	// Width and Height are in characters, and are clamped to MinColumns..MaxColumns and
	// MinRows..MaxRows. Height excludes the time axis and captions. The defaults are 80 and 15.
	// Steps are never merged, so a series with too many steps exceeds Width.
	Width, Height int
	// Scale is the scale of the value axis.
	Scale Scale
	// Zone is the time zone of the time labels. Nil means UTC.
	Zone *time.Location
	// Colour draws the lines in ANSI colours.
	Colour bool
}

// terminalCurve describes how one quantile line is drawn. Later curves are drawn over earlier ones.
type terminalCurve struct {
	name       string
	colour     asciigraph.AnsiColor
	charSet    asciigraph.CharSet
	quantileOf func(Point) float64
}

func terminalCurves() []terminalCurve {
	// Choose the first and last character of each line segment, so that the line covers exactly the
	// time steps that have data.
	median := asciigraph.CharSet{StartCap: " ", EndCap: "─"}
	dots, cross := asciigraph.CreateCharSet("·"), asciigraph.CreateCharSet("×")
	dots.StartCap, cross.StartCap = " ", " "
	return []terminalCurve{
		{"p99", asciigraph.DarkOrange, cross, func(p Point) float64 { return p.Tail.Float64() }},
		{"p25", asciigraph.SteelBlue, dots, func(p Point) float64 { return p.Lower.Float64() }},
		{"p75", asciigraph.SteelBlue, dots, func(p Point) float64 { return p.Upper.Float64() }},
		{"median", asciigraph.DodgerBlue, median, func(p Point) float64 { return p.Median.Float64() }},
	}
}

// withDefaults replaces zero fields with their defaults and clamps the size.
func (o TerminalOptions) withDefaults() TerminalOptions {
	o.Width = cmp.Or(o.Width, 80)
	o.Height = cmp.Or(o.Height, 15)
	o.Zone = cmp.Or(o.Zone, time.UTC)
	o.Width, o.Height = min(max(o.Width, MinColumns), MaxColumns), min(max(o.Height, MinRows), MaxRows)
	return o
}

// Terminal renders the series as lines of text.
func (s Series) Terminal(o TerminalOptions) string {
	o = o.withDefaults()
	v := newValueAxis(s.axisValues(true), o.Scale, o.Height/3)
	labels, left := v.terminalRowLabels(o.Height)
	// Every step gets the same whole number of columns.
	width := max(1, (o.Width-left)/max(1, s.stepCount()))
	var lines [][]float64
	var colours []asciigraph.AnsiColor
	var charSets []asciigraph.CharSet
	for _, c := range terminalCurves() {
		lines = append(lines, s.columnHeights(width, func(p Point) float64 { return v.heightOf(c.quantileOf(p)) * float64(o.Height) }))
		charSets = append(charSets, c.charSet)
		if o.Colour {
			colours = append(colours, c.colour)
		}
	}
	body := asciigraph.PlotMany(lines,
		asciigraph.Height(o.Height), asciigraph.LowerBound(0), asciigraph.UpperBound(float64(o.Height)),
		asciigraph.YAxisValueFormatter(func(row float64) string { return labels[int(math.Round(row))] }),
		asciigraph.SeriesColors(colours...), asciigraph.SeriesChars(charSets...))
	var b strings.Builder
	b.WriteString(display.EscapeUnprintable(s.Metric) + "  " + s.terminalLegend(o.Colour) + "\n")
	b.WriteString(body + "\n")
	b.WriteString(s.terminalTimeAxis(left, width, o.Zone))
	b.WriteString(s.caption(o.Zone) + "\n")
	for _, note := range s.notes(true) {
		b.WriteString(note + "\n")
	}
	return b.String()
}

// terminalRowLabels returns the axis label of each terminal row, from bottom to top. Rows without a
// tick get a blank label. The second result is the number of columns that the labels and the axis
// take.
func (a valueAxis) terminalRowLabels(rows int) (labels []string, left int) {
	labels = make([]string, rows+1)
	for _, t := range a.ticks {
		labels[int(math.Round(t.height*float64(rows)))] = t.label
		left = max(left, utf8.RuneCountInString(t.label))
	}
	// asciigraph misaligns labels narrower than two columns.
	left = max(left, 2)
	for i, l := range labels {
		labels[i] = strings.Repeat(" ", left-utf8.RuneCountInString(l)) + l
	}
	return labels, left + 3
}

// columnHeights returns one height per terminal column, or NaN where there is no data. It appends
// one extra height, because asciigraph draws each column as a segment between two heights.
func (s Series) columnHeights(width int, height func(Point) float64) []float64 {
	list := make([]float64, s.stepCount()*width+1)
	for i := range list {
		list[i] = math.NaN()
	}

	drawn, _ := s.splitPoints()
	for _, p := range drawn {
		at := s.stepIndexOf(p) * width
		for i := range width {
			list[at+i] = height(p)
		}
	}
	list[len(list)-1] = list[len(list)-2]
	return list
}

// terminalTimeAxis returns the time axis and its labels as two lines of text.
func (s Series) terminalTimeAxis(left, width int, zone *time.Location) string {
	columns := s.stepCount() * width
	line := []rune(strings.Repeat(" ", left-1) + "└" + strings.Repeat("─", columns))
	labels := []rune(strings.Repeat(" ", left+columns+8))
	free := 0
	for _, t := range timeTicks(s.Span, zone, columns/10) {
		// Find the column that contains the tick's time.
		seconds := t.unixSeconds - s.stepBoundaries().At(t.unixSeconds).From
		column := s.stepIndexAt(t.unixSeconds)*width + min(int(seconds*int64(width)/int64(s.Step)), width-1)
		if column >= columns {
			continue
		}
		line[left+column] = '┬'
		at := max(0, left+column-len(t.label)/2)
		if at < free || at+len(t.label) > len(labels) {
			continue
		}
		copy(labels[at:], []rune(t.label))
		free = at + len(t.label) + 1
	}
	return string(line) + "\n" + strings.TrimRight(string(labels), " ") + "\n"
}

// terminalLegend returns the legend, which shows the characters used for each line.
func (s Series) terminalLegend(colour bool) string {
	paint := func(c asciigraph.AnsiColor, text string) string {
		if !colour {
			return text
		}
		return c.String() + text + asciigraph.Default.String()
	}
	return paint(asciigraph.DodgerBlue, "── median") + "  " + paint(asciigraph.SteelBlue, "·· p25 and p75") + "  " + paint(asciigraph.DarkOrange, "×× p99")
}
