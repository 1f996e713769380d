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
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// watchView shows the answers of a watch.
type watchView struct {
	w, notes io.Writer
	output   *cli.Output
	query    window.Query
	terminal bool // shows the newest in place
	picture  bool // as a plot
	now      func() time.Time
	size     func() (columns, rows int)

	shown    int
	history  []float64 // of the first estimate
	utcUntil int64     // as the last answer had it
	units    []string  // that the last answer merged
	coarse   bool      // the last answer had notes about coarse values
}

// maxHistory is how many answers the line of the history has room for.
const maxHistory = 60

func newWatchView(s cli.Streams, a *watchArgs, q window.Query) *watchView {
	v := &watchView{w: s.Out, notes: s.Err, output: &a.Output, query: q, now: time.Now}
	v.terminal = s.OutTerminal && a.Format == "table"
	v.size = func() (int, int) {
		if f, ok := s.Out.(*os.File); ok {
			if columns, rows, err := term.GetSize(int(f.Fd())); err == nil {
				return columns, rows
			}
		}
		return querycmd.Columns, 24
	}
	return v
}

// fits says whether every step of the question has its column in a picture.
func (v *watchView) fits() bool {
	span, err := v.query.Span.At(v.now())
	if err != nil || span.IsAll() || !v.terminal || v.query.Step < time.Second {
		return false
	}
	columns, _ := v.size()
	return plot.Steps(span, window.Width(v.query.Step/time.Second)) <= columns-plot.Margin
}

// show writes one answer.
func (v *watchView) show(u client.Update) error {
	v.shown++
	if v.terminal {
		return v.draw(u)
	}
	if u.UTCUntil != v.utcUntil { // it moves on by a day at a time
		v.utcUntil = u.UTCUntil
		v.output.NoteZone(v.notes, u.Answer)
	}
	if !slices.Equal(u.Units, v.units) {
		v.units = u.Units
		querycmd.WarnUnits(v.notes, u.Answer)
	}
	if notes := v.coarseNotes(u); v.coarse != (notes != "") { // their shares change with every answer
		v.coarse = notes != ""
		for line := range strings.Lines(notes) {
			cli.Say(v.notes, "%s", strings.TrimSuffix(line, "\n"))
		}
	}
	switch {
	case v.output.Format == "csv":
		t := querycmd.Table(v.output, u.Answer)
		if v.shown == 1 {
			return t.WriteCSV(v.w)
		}
		return t.WriteRows(v.w)
	case v.output.Format == "table" && v.shown > 1:
		if _, err := io.WriteString(v.w, "\n"); err != nil {
			return err
		}
	}
	return v.output.Write(v.w, querycmd.Table(v.output, u.Answer), updateToProto(u))
}

// coarseNotes returns the lines about the coarse values of an answer.
func (v *watchView) coarseNotes(u client.Update) string {
	var notes querycmd.CoarseNotes
	var b strings.Builder
	notes.Add(u.Results)
	notes.Write(&b, v.output)
	return b.String()
}

// draw renews the screen in one write, so that it does not flicker.
func (v *watchView) draw(u client.Update) error {
	columns, rows := v.size()
	var b bytes.Buffer
	b.WriteString("\x1b[H\x1b[J") // to the upper left corner, and clear from there
	fmt.Fprintf(&b, "%s  %s\n", cli.Cell(string(u.Metric)), v.head(u))
	if v.output.NoteZone(&b, u.Answer); u.UTCUntil != 0 {
		rows -= 2 // that line is longer than most terminals are wide
	}
	querycmd.WarnUnmatched(&b, u.Unmatched)
	rows -= len(u.Unmatched)
	if querycmd.WarnUnits(&b, u.Answer); len(u.Units) > 1 {
		rows -= 2 // this line wraps too
	}
	if notes := v.coarseNotes(u); notes != "" {
		b.WriteString(notes)
		rows -= 1 + len(notes)/max(1, columns)
	}
	var err error
	if v.picture {
		err = v.plot(&b, u, columns, rows)
	} else {
		err = v.table(&b, u, rows)
	}
	if err != nil {
		return err
	}
	_, err = v.w.Write(b.Bytes())
	return err
}

// head says when the answer came and what it is about.
func (v *watchView) head(u client.Update) string {
	text := fmt.Sprintf("%s values, answered %s, index %d", cli.Grouped(u.Answer.Count()), v.output.Time(v.now().Unix()), u.AppliedIndex)
	if u.Gap {
		text += ", gap before it"
	}
	return text
}

// table shows as many results as there is room for, the newest ones.
func (v *watchView) table(b *bytes.Buffer, u client.Update, rows int) error {
	t := querycmd.Table(v.output, u.Answer)
	if len(u.Results) == 1 && len(u.Results[0].Estimates) > 0 && hasLevel(u.Results[0].Estimates[0].Estimate) {
		v.history = append(v.history, u.Results[0].Estimates[0].Float64())
		v.history = v.history[max(0, len(v.history)-maxHistory):]
	}
	room := max(1, rows-5) // head, header, history, cursor, one to spare
	if left := len(t.Rows) - room; left > 0 {
		fmt.Fprintf(b, "(%d rows before these)\n", left)
		t.Rows = t.Rows[left:]
	}
	if len(t.Rows) == 0 {
		b.WriteString("no data in the window\n")
	}
	if err := t.WriteText(b); err != nil {
		return err
	}
	if len(v.history) > 1 {
		fmt.Fprintf(b, "%s  q%v of the last %d answers, %v to %v\n", sparkline(v.history), v.query.Quantiles[0],
			len(v.history), slices.Min(v.history), slices.Max(v.history))
	}
	return nil
}

// hasLevel reports whether e belongs in the history. Above the last bucket, its value is
// only a lower bound.
func hasLevel(e sketch.Estimate) bool { return !e.Empty && !e.OpenAbove }

func (v *watchView) plot(b *bytes.Buffer, u client.Update, columns, rows int) error {
	series, err := plot.FromAnswer(u.Answer, window.Width(v.query.Step/time.Second))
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

// sparkline draws values as a line of blocks, the least lowest.
func sparkline(values []float64) string {
	blocks := []rune("▁▂▃▄▅▆▇█")
	least, most := slices.Min(values), slices.Max(values)
	var b strings.Builder
	for _, v := range values {
		i := len(blocks) / 2
		if most > least {
			i = int((v/2 - least/2) / (most/2 - least/2) * float64(len(blocks)-1)) // halves do not overflow
		}
		b.WriteRune(blocks[i])
	}
	return b.String()
}
