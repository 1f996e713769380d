package querycmd

import (
	"bytes"
	"context"
	"errors"
	"image"
	"image/png"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/query/widening"
	"github.com/distributed-median-tracker/dmt/internal/render/plot"
	"github.com/distributed-median-tracker/dmt/internal/render/plot/raster"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// AutoStep is the value of --step that derives the step from the span.
	AutoStep = "auto"

	// Columns is the default width of a text plot if the terminal's width is unknown.
	Columns = 80
)

// Picture holds the flags for drawing a result in the terminal or as an image file.
type Picture struct {
	Save  string // image file name; empty to draw in the terminal
	Scale string // auto, linear or log

	// Rows is true if --height also sets the number of terminal rows to draw. Otherwise --height
	// applies only to image files.
	Rows bool
	// Data is true if the result is printed as JSON or CSV instead of being drawn. The plot's width
	// then does not limit the number of steps.
	Data bool

	width, height int
}

// Flags declares --save, --scale, --width and --height.
func (p *Picture) Flags(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&p.Save, "save", "", "write an image to this `file` (.svg or .png), or SVG to stdout with -")
	cli.ChoiceVar(cmd, &p.Scale, "scale", "scale of the value axis", "auto", "linear", "log")
	f.IntVar(&p.width, "width", 0, "width in columns (default: the terminal's, or 80), or in SVG pixels (default 900; doubled for PNG)")
	height := "image height in SVG pixels (default 360)"
	if p.Rows {
		height = "height in rows (default 15), or in SVG pixels (default 360)"
	}
	f.IntVar(&p.height, "height", 0, height)
}

// Check validates the flags and sets the default width.
func (p *Picture) Check(s cli.Streams) error {
	if p.Save == "" && !p.Data && os.Getenv("DMT_OUT") != "" {
		return cli.Usagef("DMT_OUT is set, but no image would be saved: set DMT_SAVE instead, or unset DMT_OUT")
	}

	switch ext := strings.ToLower(filepath.Ext(p.Save)); {
	case p.Save == "", p.Save == fileops.Stream, ext == ".svg", ext == ".png":
	default:
		return cli.BadFlagf("save", "%q: the file name must end in .svg or .png", p.Save)
	}
	width, height := [2]int{plot.MinColumns, plot.MaxColumns}, [2]int{plot.MinRows, plot.MaxRows}
	if p.Save != "" {
		width, height = [2]int{plot.MinWidth, plot.MaxWidth}, [2]int{plot.MinHeight, plot.MaxHeight}
	}
	switch {
	case p.width != 0 && (p.width < width[0] || p.width > width[1]):
		return cli.BadFlagf("width", "%d is not in %d..%d", p.width, width[0], width[1])
	case p.height != 0 && p.Save == "" && !p.Rows:
		return cli.Usagef("--height applies only to images: in a terminal, each bin takes one line")
	case p.height != 0 && (p.height < height[0] || p.height > height[1]):
		return cli.BadFlagf("height", "%d is not in %d..%d", p.height, height[0], height[1])
	case p.width == 0 && p.Save == "":
		p.width = terminalColumns(s)
	}
	return nil
}

// terminalColumns returns the width of the terminal, clamped to the range that text plots support.
// It returns a default if stdout is not a terminal.
func terminalColumns(s cli.Streams) int {
	if f, ok := s.Out.(*os.File); ok && s.OutTerminal {
		if w, _, err := term.GetSize(int(f.Fd())); err == nil { // on error, use the default width
			return min(max(w, plot.MinColumns), plot.MaxColumns)
		}
	}
	return Columns
}

// SetPlotStep copies the --step of a plot over time to its request, where AutoStep is empty.
func SetPlotStep(r *dmtv1.QueryRequest, step string) error {
	if calendar, err := window.ParseCalendarStep(step); err == nil && calendar != 0 {
		return cli.BadFlagf("step", `calendar %ss cannot be drawn: use a duration such as 1d, or "dmt query --step %[1]s"`, calendar)
	}
	if step != AutoStep {
		r.Step = step
	}
	return nil
}

// ReadPlotQuery parses the request for a plot over time. Its span is absolute, because the automatic step must
// be chosen for the same span that is queried.
func ReadPlotQuery(t *cli.Times, r *dmtv1.QueryRequest, now time.Time) (window.Query, error) {
	q, err := t.ReadQuery(r, now)
	if err != nil {
		return q, err
	}
	if _, err := t.Zone(); err != nil { // an automatic step may have whole days
		return q, err
	}

	q.Span, err = q.Span.At(now)
	return q, err
}

// Query runs the range query for a plot, and returns the result and the step that was used. If
// q.Step is 0, it chooses a step that fits the plot. If q has no start time, it queries only the
// time that has data.
func (p *Picture) Query(ctx context.Context, c *client.Client, q window.Query) (window.Answer, window.Width, error) {
	if q.Span.IsAll() || q.Span.From == window.MinTime {
		covered, err := coveredSpan(ctx, c, q)
		if err != nil {
			return window.Answer{Unmatched: covered.Unmatched, Warnings: covered.Warnings}, 0, err
		}
		q.Span = covered.Span
	}
	auto := q.Step == 0
	if auto {
		q.Step = plot.Step(q.Span, window.TenSeconds, p.maxPoints()).Duration()
	}
	if err := p.checkFits(q); err != nil {
		return window.Answer{}, 0, err
	}
	answer, err := c.Query(ctx, q)
	if base, ok := finestBucketWidthFromError(err); auto && ok {
		q.Step = plot.Step(q.Span, base, p.maxPoints()).Duration()
		answer, err = c.Query(ctx, q)
	}
	if auto { // the user has asked for no step
		answer.Warnings = slices.DeleteFunc(answer.Warnings, widening.IsStepWarning)
	}
	if errors.Is(err, client.ErrNoData) {
		err = NoData(answer, err)
	}
	return answer, window.Width(q.Step / time.Second), err
}

// coveredSpan finds the part of the query's window that has data, and returns it in Answer.Span. It
// is used for queries without a start time.
func coveredSpan(ctx context.Context, c *client.Client, q window.Query) (window.Answer, error) {
	requested := q.Span
	q.Span, q.Step, q.Quantiles = window.All(), 0, nil
	answer, err := c.Query(ctx, q)
	if err != nil && !errors.Is(err, client.ErrNoData) {
		return answer, err
	}
	if !requested.IsAll() {
		answer.Span = answer.Span.Intersect(requested)
	}
	if err == nil && !answer.Span.Empty() {
		return answer, nil
	}

	// Only a query of the window itself tells whether its values have expired.
	allTimeErr := err
	if !requested.IsAll() {
		q.Span = requested
		if answer, err = c.Query(ctx, q); err != nil && !errors.Is(err, client.ErrNoData) {
			return answer, err
		}
	}
	return answer, cli.WithHintOf(NoData(answer, allTimeErr), err)
}

// maxPoints returns the number of steps that fit in the output.
func (p *Picture) maxPoints() int {
	if p.Save != "" || p.Data {
		return plot.MaxPoints
	}
	return min(plot.MaxPoints, p.width-plot.Margin)
}

// checkFits returns a usage error if the query has too many steps for a text plot, which needs one
// column per step.
func (p *Picture) checkFits(q window.Query) error {
	points, capacity := plot.Steps(q.Span, window.Width(q.Step/time.Second)), p.width-plot.Margin
	if p.Save != "" || p.Data || points <= capacity {
		return nil
	}
	return cli.BadFlagf("step", "%s yields %d points, but only %d fit: use a step of %v, or --width %d, or --save x.svg",
		window.FormatDuration(q.Step), points, capacity, plot.Step(q.Span, window.TenSeconds, capacity), points+plot.Margin)
}

// finestBucketWidthFromError extracts the width of the base bucket from an error. The cluster
// reports that width when it rejects a step that is not a multiple of it.
func finestBucketWidthFromError(err error) (window.Width, bool) {
	var refused *client.RefusedError
	if !errors.As(err, &refused) || refused.Field != "step" || refused.Reason != window.ReasonRange {
		return 0, false
	}
	d, err := window.ParseDuration(refused.Limit)
	return window.Width(d / time.Second), err == nil && d >= time.Second && d%time.Second == 0
}

// Drawing is a plot that can be rendered as text or SVG.
type Drawing interface {
	Terminal(o plot.TerminalOptions) string
	SVG(o plot.SVGOptions) []byte
}

// DrawOptions returns the options of Draw for a plot of quantiles.
func (p *Picture) DrawOptions(s cli.Streams, zone *time.Location) plot.TerminalOptions {
	// A --scale other than linear or log selects plot.Auto.
	scale := map[string]plot.Scale{"linear": plot.Linear, "log": plot.Log}[p.Scale]
	return plot.TerminalOptions{Scale: scale, Zone: zone, Colour: s.OutTerminal && os.Getenv("NO_COLOR") == ""}
}

// Draw renders the plot to stdout or to the --save file. The options o supply the scale, the time
// zone and the colour. After writing a file, Draw prints its name to stderr, followed by
// noteSuffix.
func (p *Picture) Draw(s cli.Streams, d Drawing, o plot.TerminalOptions, noteSuffix string) error {
	if p.Save == "" {
		o.Width, o.Height = p.width, p.height
		_, err := s.Out.Write([]byte(d.Terminal(o)))
		return err
	}
	picture := d.SVG(plot.SVGOptions{Width: p.width, Height: p.height, Scale: o.Scale, Zone: o.Zone})
	if p.Save == fileops.Stream {
		_, err := s.Out.Write(picture)
		return err
	}
	if strings.EqualFold(filepath.Ext(p.Save), ".png") {
		var err error
		if picture, err = raster.PNG(picture); err != nil {
			return err
		}
	}

	// A picture that is drawn again and again keeps the readers that its owner has given it.
	file := fileops.Output{Path: p.Save, Kind: "a picture of dmt", IsKind: p.isPicture, InPlace: true}
	if err := file.WriteBytes(picture); err != nil {
		return cli.Failure{Err: err}
	}
	cli.Notef(s.Err, "wrote %s%s", p.Save, noteSuffix)
	return nil
}

// isPicture reports whether the --save file, which begins with head, is the SVG or PNG of a plot.
func (p *Picture) isPicture(head []byte) bool {
	// Cameras and editors put further chunks before the pixels. raster.PNG writes none, and uses 8-bit RGB.
	isBare := len(head) > 41 && string(head[24:26]) == "\x08\x02" && string(head[37:41]) == "IDAT"
	if !isBare {
		return bytes.Contains(head, []byte(`class="dmt-plot"`))
	}

	file, err := os.Open(p.Save)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }() // the file was only read

	decoded, err := png.Decode(file)
	picture, ok := decoded.(*image.RGBA)
	if err != nil || !ok {
		return false
	}

	// A plot has a white margin at the top, and its title and labels have two particular greys.
	const white, titleGrey, labelGrey = "\xff", "\x1f\x23\x28\xff", "\x59\x63\x6e\xff"
	hasMargin := len(bytes.TrimLeft(picture.Pix[:picture.Stride], white)) == 0
	return hasMargin && bytes.Contains(picture.Pix, []byte(titleGrey)) && bytes.Contains(picture.Pix, []byte(labelGrey))
}
