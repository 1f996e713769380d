package querycmd

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/plot"
	"github.com/distributed-median-tracker/dmt/internal/plot/raster"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// AutoStep is what --step says when the step follows from the span.
	AutoStep = "auto"

	// Columns is how wide a picture is where no terminal says it.
	Columns = 80
)

// Picture is how an answer is drawn: in the terminal, or into a file.
type Picture struct {
	Save  string // empty: in the terminal
	Scale string // auto, linear or log

	// Rows says that a picture in the terminal can have any height.
	Rows bool
	// Data says that the answer is written instead, which has room for any number of steps.
	Data bool

	width, height int
}

// Flags declares --save, --scale, --width and --height.
func (p *Picture) Flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&p.Save, "save", "", "write a picture to this `file`, x.svg or x.png, or an SVG to - for stdout")
	cli.Renamed(cmd, "out", "save")
	cli.ChoiceVar(cmd, &p.Scale, "scale", "how values are spaced", "auto", "linear", "log")
	f.IntVar(&p.width, "width", 0, "columns (default: those of the terminal, else 80); of an SVG pixels (default 900), of which a PNG has twice as many")
	height := "of an SVG: pixels (default 360)"
	if p.Rows {
		height = "rows (default 15), of an SVG pixels (default 360)"
	}
	f.IntVar(&p.height, "height", 0, height)
}

// Check refuses what cannot be drawn, and fills in the width.
func (p *Picture) Check(s cli.Streams) error {
	switch ext := strings.ToLower(filepath.Ext(p.Save)); {
	case p.Save == "", p.Save == "-", ext == ".svg", ext == ".png":
	default:
		return cli.Usagef("--save: %q: pictures are written as SVG or PNG: name it x.svg or x.png", p.Save)
	}
	width, height := [2]int{plot.MinColumns, plot.MaxColumns}, [2]int{plot.MinRows, plot.MaxRows}
	if p.Save != "" {
		width, height = [2]int{plot.MinWidth, plot.MaxWidth}, [2]int{plot.MinHeight, plot.MaxHeight}
	}
	switch {
	case p.width != 0 && (p.width < width[0] || p.width > width[1]):
		return cli.Usagef("--width: %d is not in %d..%d", p.width, width[0], width[1])
	case p.height != 0 && p.Save == "" && !p.Rows:
		return cli.Usagef("--height is of an SVG: in a terminal each bin has its line")
	case p.height != 0 && (p.height < height[0] || p.height > height[1]):
		return cli.Usagef("--height: %d is not in %d..%d", p.height, height[0], height[1])
	case p.width == 0 && p.Save == "":
		p.width = terminalColumns(s)
	}
	return nil
}

// terminalColumns returns how wide a picture for the terminal is.
func terminalColumns(s cli.Streams) int {
	if f, ok := s.Out.(*os.File); ok && s.OutTerminal {
		if w, _, err := term.GetSize(int(f.Fd())); err == nil { // else as in a pipe
			return min(max(w, plot.MinColumns), plot.MaxColumns)
		}
	}
	return Columns
}

// Query asks q, whose step may be 0 for auto and whose span may be open: then it is the one
// in which there is data. It returns the step of the answer too.
func (p *Picture) Query(ctx context.Context, c *client.Client, q window.Query) (window.Answer, window.Width, error) {
	if q.Span.IsAll() || q.Span.From == window.MinTime {
		covered, err := coveredSpan(ctx, c, q)
		if err != nil {
			return window.Answer{Unmatched: covered.Unmatched}, 0, err
		}
		q.Span = covered.Span
	}
	auto := q.Step == 0
	if auto {
		q.Step = plot.Step(q.Span, window.TenSeconds, p.points()).Duration()
	}
	if err := p.fits(q); err != nil {
		return window.Answer{}, 0, err
	}
	answer, err := c.Query(ctx, q)
	if base, ok := coarser(err); auto && ok {
		q.Step = plot.Step(q.Span, base, p.points()).Duration()
		answer, err = c.Query(ctx, q)
	}
	if errors.Is(err, client.ErrNoData) {
		err = NoData(answer)
	}
	return answer, window.Width(q.Step / time.Second), err
}

// coveredSpan returns an answer whose Span is the part of an endless span in which there is data.
func coveredSpan(ctx context.Context, c *client.Client, q window.Query) (window.Answer, error) {
	asked := q.Span
	q.Span, q.Step, q.Quantiles = window.All(), 0, nil
	answer, err := c.Query(ctx, q)
	if errors.Is(err, client.ErrNoData) {
		return answer, NoData(answer)
	}
	if err != nil || asked.IsAll() {
		return answer, err
	}
	if answer.Span = answer.Span.Intersect(asked); answer.Span.Empty() {
		answer.Asked = asked
		return answer, NoData(answer)
	}
	return answer, nil
}

// points is how many steps a picture has room for.
func (p *Picture) points() int {
	if p.Save != "" || p.Data {
		return plot.MaxPoints
	}
	return min(plot.MaxPoints, p.width-plot.Margin)
}

// fits refuses steps for which the picture is too narrow: it draws every one.
func (p *Picture) fits(q window.Query) error {
	points, room := plot.Steps(q.Span, window.Width(q.Step/time.Second)), p.width-plot.Margin
	if p.Save != "" || p.Data || points <= room {
		return nil
	}
	return cli.Usagef("--step: %s makes %d points, and there is room for %d: use a step of %v, or --width %d, or --save x.svg",
		window.FormatDuration(q.Step), points, room, plot.Step(q.Span, window.TenSeconds, room), points+plot.Margin)
}

// coarser returns the finest bucket of a cluster that refused a step because it
// is no multiple of it.
func coarser(err error) (window.Width, bool) {
	var refused *client.RefusedError
	if !errors.As(err, &refused) || refused.Field != "step" || refused.Reason != window.ReasonRange {
		return 0, false
	}
	d, err := window.ParseDuration(refused.Limit)
	return window.Width(d / time.Second), err == nil && d >= time.Second && d%time.Second == 0
}

// Drawing is what package plot draws.
type Drawing interface {
	Terminal(o plot.TerminalOptions) string
	SVG(o plot.SVGOptions) []byte
}

// Draw draws d where --save says, with the scale, zone and colour of o. On stderr it says
// which file it wrote, and what is in it.
func (p *Picture) Draw(s cli.Streams, d Drawing, o plot.TerminalOptions, what string) error {
	if p.Save == "" {
		o.Width, o.Height = p.width, p.height
		_, err := s.Out.Write([]byte(d.Terminal(o)))
		return err
	}
	picture := d.SVG(plot.SVGOptions{Width: p.width, Height: p.height, Scale: o.Scale, Zone: o.Zone})
	if p.Save == "-" {
		_, err := s.Out.Write(picture)
		return err
	}
	if strings.EqualFold(filepath.Ext(p.Save), ".png") {
		var err error
		if picture, err = raster.PNG(picture); err != nil {
			return err
		}
	}
	if err := os.WriteFile(p.Save, picture, 0o644); err != nil {
		return err
	}
	cli.Say(s.Err, "wrote %s%s", p.Save, what)
	return nil
}
