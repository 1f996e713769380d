package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/term"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// watchView renders the successive results of "dmt watch".
type watchView struct {
	w, notesOut  io.Writer
	output       *cli.Output
	query        window.Query
	isTerminal   bool // redraw the screen for each result
	drawsPlot    bool // draw a plot instead of a table
	now          func() time.Time
	terminalSize func() (columns, rows int)

	shownResultCount int
	sparklineValues  []float64 // recent values of the first quantile, for the sparkline
	// notes on the time that the previous result covered, which are not repeated
	previousCalendarNotes []string
	previousWarnings      []string
	showedIntervalNotes   bool // the previous result had notes about wide intervals or inexact extremes
}

// maxHistory is the number of results shown in the sparkline.
const maxHistory = 60

func newWatchView(s cli.Streams, a *watchArgs, q window.Query) *watchView {
	v := &watchView{w: s.Out, notesOut: s.Err, output: &a.Output, query: q, now: time.Now}
	v.isTerminal = s.OutTerminal && a.Format == "table"
	v.terminalSize = func() (int, int) {
		if f, ok := s.Out.(*os.File); ok {
			if columns, rows, err := term.GetSize(int(f.Fd())); err == nil {
				return columns, rows
			}
		}
		return querycmd.Columns, 24
	}
	return v
}

// plotFits reports whether the terminal has a column for every step of the query. Calendar steps
// are never drawn.
func (v *watchView) plotFits() bool {
	span, err := v.query.Span.At(v.now())
	if err != nil || span.IsAll() || !v.isTerminal || v.query.Step < time.Second {
		return false
	}
	longest := map[window.CalendarStep]window.Width{
		window.Daily: window.Day, window.Monthly: 31 * window.Day, window.Quarterly: 92 * window.Day, window.Yearly: 366 * window.Day,
	}
	if length, ok := longest[v.query.Period.Unit()]; ok { // a later period may be longer
		span.To = span.From + int64(length+window.Hour)
	}

	columns, _ := v.terminalSize()
	return plot.Steps(span, window.Width(v.query.Step/time.Second)) <= columns-plot.Margin
}

// show renders one result.
func (v *watchView) show(u client.Update) error {
	v.shownResultCount++
	if v.isTerminal {
		return v.draw(u)
	}
	calendarNotes := v.output.CalendarNotes(u.Answer)
	for _, note := range calendarNotes {
		if !slices.Contains(v.previousCalendarNotes, note) {
			cli.Notef(v.notesOut, "%s", note)
		}
	}
	v.previousCalendarNotes = calendarNotes

	// The warning of a widened window quotes spans that move with the present.
	isSame := func(a, b string) bool { return a == b || widening.IsWarning(a) && widening.IsWarning(b) }
	if !slices.EqualFunc(u.Warnings, v.previousWarnings, isSame) {
		v.previousWarnings = u.Warnings
		querycmd.WarnSenders(v.notesOut, u.Warnings)
	}
	// print the notes only when they first appear, since their percentages change with every result
	if notes := v.wideIntervalNotes(u); v.showedIntervalNotes != (notes != "") {
		v.showedIntervalNotes = notes != ""
		for line := range strings.Lines(notes) {
			cli.Notef(v.notesOut, "%s", strings.TrimSuffix(line, "\n"))
		}
	}
	switch {
	case v.output.Format == "csv":
		t := querycmd.Table(v.output, u.Answer)
		if v.shownResultCount == 1 {
			return t.WriteCSV(v.w)
		}
		return t.WriteRows(v.w)
	case v.output.Format == "table" && v.shownResultCount > 1:
		if _, err := io.WriteString(v.w, "\n"); err != nil {
			return err
		}
	}
	return v.output.Write(v.w, querycmd.Table(v.output, u.Answer), updateToProto(u))
}

// wideIntervalNotes returns the notes about wide intervals and inexact extremes in a result.
func (v *watchView) wideIntervalNotes(u client.Update) string {
	var notes querycmd.CoarseNotes
	var b strings.Builder
	notes.Add(u.Results)
	notes.Write(&b, v.output)
	return b.String()
}

// draw redraws the screen in one write, to avoid flicker.
func (v *watchView) draw(u client.Update) error {
	columns, rows := v.terminalSize()
	var b bytes.Buffer
	b.WriteString("\x1b[H\x1b[J") // move the cursor to the top left and clear the screen
	fmt.Fprintf(&b, "%s  %s\n", cli.Cell(string(u.Metric)), v.headline(u))
	for _, note := range v.output.CalendarNotes(u.Answer) {
		cli.Notef(&b, "%s", note)
		rows -= 1 + len(note)/max(1, columns)
	}
	querycmd.WarnUnmatched(&b, u.Unmatched)
	querycmd.WarnSenders(&b, u.Warnings)
	rows -= len(u.Unmatched)
	for _, warning := range u.Warnings {
		rows -= 1 + len("warning: "+warning)/max(1, columns)
	}
	if notes := v.wideIntervalNotes(u); notes != "" {
		b.WriteString(notes)
		rows -= 1 + len(notes)/max(1, columns)
	}
	var err error
	if v.drawsPlot {
		err = v.drawPlot(&b, u, columns, rows)
	} else {
		err = v.drawTable(&b, u, rows)
	}
	if err != nil {
		return err
	}
	_, err = v.w.Write(b.Bytes())
	return err
}

// headline returns the top line of the screen: the value count, the current time and the applied
// index.
func (v *watchView) headline(u client.Update) string {
	text := fmt.Sprintf("%s values, updated %s, index %d", cli.WithThousands(u.Answer.Count()), v.output.Time(v.now().Unix()), u.AppliedIndex)
	if u.Gap {
		text += ", after a gap"
	}
	return text
}

// drawTable draws as many of the newest rows as fit on the screen, and the sparkline.
func (v *watchView) drawTable(b *bytes.Buffer, u client.Update, rows int) error {
	t := querycmd.Table(v.output, u.Answer)
	if len(u.Results) == 1 && len(u.Results[0].Estimates) > 0 && isPlottable(u.Results[0].Estimates[0].Estimate) {
		v.sparklineValues = append(v.sparklineValues, u.Results[0].Estimates[0].Float64())
		v.sparklineValues = v.sparklineValues[max(0, len(v.sparklineValues)-maxHistory):]
	}
	capacity := max(1, rows-5) // reserve lines for the headline, header, sparkline, cursor and a margin
	if left := len(t.Rows) - capacity; left > 0 {
		fmt.Fprintf(b, "(%d earlier rows)\n", left)
		t.Rows = t.Rows[left:]
	}
	if len(t.Rows) == 0 {
		b.WriteString("no data in the window\n")
	}
	if err := t.WriteText(b); err != nil {
		return err
	}
	if len(v.sparklineValues) > 1 {
		fmt.Fprintf(b, "%s  q%v of the last %d results, %v to %v\n", sparkline(v.sparklineValues), v.query.Quantiles[0],
			len(v.sparklineValues), slices.Min(v.sparklineValues), slices.Max(v.sparklineValues))
	}
	return nil
}

// isPlottable reports whether e belongs in the sparkline. An estimate with an open upper end does
// not, because its value is only a lower bound.
func isPlottable(e sketch.Estimate) bool { return !e.Empty && !e.OpenAbove }

func (v *watchView) drawPlot(b *bytes.Buffer, u client.Update, columns, rows int) error {
	series, err := plot.SeriesOf(u.Answer, window.Width(v.query.Step/time.Second))
	if err != nil {
		return err
	}
	series.Zone = v.query.Zone
	b.WriteString(series.Terminal(plot.TerminalOptions{
		Width:  min(max(columns, plot.MinColumns), plot.MaxColumns),
		Height: min(max(rows-8, plot.MinRows), plot.MaxRows),
		Zone:   v.output.Location(), Colour: os.Getenv("NO_COLOR") == "",
	}))
	return nil
}

// sparkline draws values as block characters, scaled from their minimum to their maximum.
func sparkline(values []float64) string {
	blocks := []rune("▁▂▃▄▅▆▇█")
	least, most := slices.Min(values), slices.Max(values)
	var b strings.Builder
	for _, v := range values {
		i := len(blocks) / 2
		if most > least {
			// halving avoids overflow in the subtraction
			i = int((v/2 - least/2) / (most/2 - least/2) * float64(len(blocks)-1))
		}
		b.WriteRune(blocks[i])
	}
	return b.String()
}
