package plot

import (
	"bytes"
	"encoding/xml"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
)

// Bounds of an SVG, in pixels. Smaller ones have no room for their labels.
const (
	MinWidth  = 320
	MaxWidth  = 10_000
	MinHeight = 160
	MaxHeight = 10_000
)

// SVGOptions tune an SVG. The zero value is right for a report.
type SVGOptions struct {
	// Width and Height are in pixels and kept within the bounds above. 0 means
	// 900 and 360.
	Width, Height int
	// Fluid makes a picture for an HTML page that fills the available width, and has no title
	// or caption. Width is ignored. It applies to a Series and a Heatmap.
	Fluid bool
	// Labels is how many characters the value axis has room for at least, so that pictures
	// below each other have one time axis.
	Labels int
	// Scale is that of the values.
	Scale Scale
	// NoTail leaves p99 out, beside which the median of a heavy tail looks flat.
	NoTail bool
	// Zone is that of the times. Nil means UTC.
	Zone *time.Location
	// Steps adds an area for each step that has data, with its times and what is said of
	// it, for a page that shows figures under the pointer.
	Steps bool
	// Marked is a part of the time that is pointed out, if it is not empty.
	Marked window.Span
	// ID begins the ids of the elements, which must differ between the pictures
	// of one page: letters, digits and dashes. Empty means "dmt".
	ID string
}

// style colours a picture, for light and for dark surroundings. A page around
// it can set the variables itself. Programs that know no variables take the
// attributes of the elements, which are the light colours.
const style = `.dmt-plot{--dmt-back:#ffffff;--dmt-text:#1f2328;--dmt-quiet:#59636e;--dmt-grid:#d8dee4;--dmt-gap:#818b98;--dmt-band:#54aeff;--dmt-median:#0550ae;--dmt-tail:#bc4c00}
@media (prefers-color-scheme:dark){.dmt-plot{--dmt-back:#0d1117;--dmt-text:#e6edf3;--dmt-quiet:#9198a1;--dmt-grid:#30363d;--dmt-gap:#9198a1;--dmt-band:#388bfd;--dmt-median:#a5d6ff;--dmt-tail:#ffa657}}
.dmt-back{fill:var(--dmt-back)}.dmt-text{fill:var(--dmt-text)}.dmt-quiet{fill:var(--dmt-quiet)}.dmt-grid{stroke:var(--dmt-grid)}.dmt-gap{stroke:var(--dmt-gap)}
.dmt-band{fill:var(--dmt-band)}.dmt-certain{fill:var(--dmt-median)}.dmt-median{stroke:var(--dmt-median)}.dmt-tail{stroke:var(--dmt-tail)}`

// The looks of the parts, shared by picture and legend. The certified interval
// has an edge, because it is often thinner than a pixel.
const (
	bandLook    = `class="dmt-band" fill="#54aeff" fill-opacity="0.25"`
	certainLook = `class="dmt-certain" fill="#0550ae" fill-opacity="0.35"`
	medianLook  = `class="dmt-median" fill="none" stroke="#0550ae" stroke-width="1.6" stroke-linejoin="round"`
	tailLook    = `class="dmt-tail" fill="none" stroke="#bc4c00" stroke-width="1.2" stroke-linejoin="round" stroke-dasharray="4 2"`
	textLook    = `class="dmt-text" fill="#1f2328"`
	quietLook   = `class="dmt-quiet" fill="#59636e"`
	gridLook    = `class="dmt-grid" stroke="#d8dee4"`
	gapLook     = `class="dmt-gap" stroke="#818b98"`
)

// How wide characters are, about: digits at most, and running text.
const character, narrow = 7.0, 6.2

// SVG returns the picture as a document, or as a part of an HTML page.
func (s Series) SVG(o SVGOptions) []byte {
	o = o.withDefaults()
	d := &drawing{Series: s, o: o, axis: s.axis(o)}
	d.frame()
	d.head(s.summary(o))
	d.gaps()
	d.mark()
	d.grid()
	open := false
	d.stretched(func() {
		d.curves()
		open = d.arrows()
	})
	d.titles()
	swatches := []swatch{{"median", lineShape + medianLook}, {"certified interval", boxShape + certainLook}, {"p25 to p75", boxShape + bandLook}, {"p99", lineShape + tailLook}}
	if o.Fluid {
		swatches[1].name = "interval" // the width may be that of a phone
	}
	if o.NoTail {
		swatches = swatches[:3]
	}
	if open {
		swatches = slices.Insert(swatches, 1, swatch{"no upper bound", arrowShape + quietLook})
	}
	d.inLegend(func() { d.legend(swatches...) })
	d.steps("", func(i int) (string, string) { return s.readout(i), "" })
	d.WriteString("</svg>\n")
	return d.Bytes()
}

// axis returns the value axis, with units.
func (s Series) axis(o SVGOptions) axis {
	a := newAxis(s.values(!o.NoTail), o.Scale, o.Height/50)
	for i, t := range a.ticks {
		a.ticks[i].label = s.Unit.Format(t.label)
	}
	return a
}

// Labels returns the length of the longest label of the value axis: see SVGOptions.Labels.
func (s Series) Labels(o SVGOptions) int { return longestLabel(s.axis(o.withDefaults()).ticks) }

func longestLabel(ticks []tick) (longest int) {
	for _, t := range ticks {
		longest = max(longest, utf8.RuneCountInString(t.label))
	}
	return longest
}

// withDefaults fills in what is 0 and keeps the size within its bounds.
func (o SVGOptions) withDefaults() SVGOptions {
	if o.Width == 0 {
		o.Width = 900
	}
	if o.Fluid {
		o.Width = fluidWidth
	}
	if o.Height == 0 {
		o.Height = 360
	}
	if o.Zone == nil {
		o.Zone = time.UTC
	}
	if o.ID == "" {
		o.ID = "dmt"
	}
	o.Width, o.Height = min(max(o.Width, MinWidth), MaxWidth), min(max(o.Height, MinHeight), MaxHeight)
	return o
}

// frame finds the part inside the axes, given the labels of the value axis.
func (d *drawing) frame() {
	labels := character * float64(max(d.o.Labels, longestLabel(d.axis.ticks)))
	if d.o.Fluid {
		d.margin, d.left, d.right, d.top, d.bottom = 14+labels, 0, fluidWidth, 26, float64(d.o.Height)-24
		return
	}
	d.left, d.right = 18+labels, float64(d.o.Width)-18
	d.top, d.bottom = 56, float64(d.o.Height)-46
}

// title writes the name of the metric.
func (d *drawing) title() {
	d.text(12, 22, textLook+` font-size="15" font-weight="600"`, shortened(clean(d.Metric), (d.o.Width-24)/9))
}

// titles writes the title and the caption, which a fluid picture leaves to its page.
func (d *drawing) titles() {
	if !d.o.Fluid {
		d.title()
		d.text(12, float64(d.o.Height)-10, quietLook, d.caption())
	}
}

// drawing is an SVG on its way.
type drawing struct {
	bytes.Buffer
	Series
	o                        SVGOptions
	axis                     axis
	left, right, top, bottom float64 // of the part inside the axes
	margin                   float64 // left of a fluid picture, for its labels
}

// x returns where a time is.
func (d *drawing) x(unix int64) float64 {
	part := float64(unix-d.Span.From) / float64(max(1, d.Span.Seconds()))
	return d.left + float64(part*(d.right-d.left))
}

// y returns where a value is.
func (d *drawing) y(v float64) float64 {
	return d.bottom - float64(d.axis.at(v)*(d.bottom-d.top))
}

// px writes a coordinate: a tenth of a pixel is nothing that anybody sees.
func px(v float64) string { return strconv.FormatFloat(v, 'f', 1, 64) }

func (d *drawing) put(format string, args ...any) { fmt.Fprintf(&d.Buffer, format, args...) }

// escape writes text from outside.
func (d *drawing) escape(s string) {
	// A buffer takes everything.
	_ = xml.EscapeText(&d.Buffer, []byte(s))
}

func (d *drawing) text(x, y float64, look, text string) { d.textAt(px(x), y, look, text) }

func (d *drawing) textAt(x string, y float64, look, text string) {
	d.put(`<text x="%s" y="%s" %s>`, x, px(y), look)
	d.escape(text)
	d.WriteString("</text>\n")
}

// head begins the document: a description for readers, colours, the ground.
func (d *drawing) head(description string) {
	size, css := fmt.Sprintf(`viewBox="0 0 %d %d" width="%d"`, d.o.Width, d.o.Height, d.o.Width), style
	if d.o.Fluid {
		size = fmt.Sprintf(`style="margin-left:%spx;width:calc(100%% - %[1]spx);overflow:visible"`, px(d.margin))
		css += "\n" + fluidStyle
	}
	d.put(`<svg xmlns="http://www.w3.org/2000/svg" class="dmt-plot" %s height="%d" role="img" aria-labelledby="%s-title %s-desc" font-family="system-ui,-apple-system,'Segoe UI',Roboto,'DejaVu Sans',sans-serif" font-size="12">`+"\n",
		size, d.o.Height, d.o.ID, d.o.ID)
	d.put(`<title id="%s-title">`, d.o.ID)
	d.escape(clean(d.Metric))
	d.put("</title>\n"+`<desc id="%s-desc">`, d.o.ID)
	d.escape(description)
	d.put("</desc>\n<style>%s</style>\n", css)
	d.put(`<defs><pattern id="%s-gap" width="7" height="7" patternUnits="userSpaceOnUse" patternTransform="rotate(45)"><path d="M0 0V7" %s stroke-opacity="0.35"/></pattern></defs>`+"\n", d.o.ID, gapLook)
	if !d.o.Fluid {
		d.put(`<rect width="%d" height="%d" class="dmt-back" fill="#ffffff"/>`+"\n", d.o.Width, d.o.Height)
	}
}

// caption returns the line at the bottom: as much as fits, all of it is in the
// description.
func (d *drawing) caption() string {
	fits := int(float64(d.o.Width-24) / narrow)
	if all := d.Series.caption(d.o.Zone); len(all) <= fits {
		return all
	}
	const layout = "2006-01-02 15:04"
	from, to := time.Unix(d.Span.From, 0).In(d.o.Zone), time.Unix(d.Span.To, 0).In(d.o.Zone)
	return shortened(from.Format(layout)+" to "+to.Format(layout+" -0700"), fits)
}

// gaps shades where there is no data, and says so where there is room.
func (d *drawing) gaps() {
	for _, gap := range d.Series.gaps() {
		from, to := d.x(gap.From), d.x(gap.To)
		d.put(`<rect x="%s" y="%s" width="%s" height="%s" fill="url(#%s-gap)"/>`+"\n", d.across(from), px(d.top), d.across(to-from), px(d.bottom-d.top), d.o.ID)
		if to-from > 60 && (!d.o.Fluid || to-from > fluidWidth/5) {
			d.textAt(d.across((from+to)/2), (d.top+d.bottom)/2, quietLook+` text-anchor="middle"`, "no data")
		}
	}
}

// values draws a line for each round value.
func (d *drawing) values() {
	for _, t := range d.axis.ticks {
		y := d.bottom - float64(t.at*(d.bottom-d.top))
		d.rule(y, gridLook)
		d.text(d.left-8, y+4, quietLook+` text-anchor="end"`, t.label)
	}
}

// rule draws a line along the whole time axis.
func (d *drawing) rule(y float64, look string) {
	d.stretched(func() { d.put(`<path d="M%s %sH%s" %s/>`+"\n", px(d.left), px(y), px(d.right), look) })
}

// grid draws the axes: a line for each round value and a notch for each round
// time.
func (d *drawing) grid() {
	d.values()
	d.rule(d.bottom, gapLook)
	if d.o.Fluid {
		d.fluidTimes()
		return
	}
	for _, t := range timeTicks(d.Span, d.o.Zone, int(d.right-d.left)/80) {
		x := d.x(t.unix)
		d.put(`<path d="M%s %sv5" %s/>`+"\n", px(x), px(d.bottom), gapLook)
		// Labels at the ends stay inside the picture.
		half := character * float64(len(t.label)) / 2
		x = min(max(x, half+4), float64(d.o.Width)-half-4)
		d.text(x, d.bottom+18, quietLook+` text-anchor="middle"`, t.label)
	}
}

// curves draws the points. Each step stands at its middle; the first and the
// last of a run reach to the ends of their steps, so that one alone is seen.
func (d *drawing) curves() {
	for _, run := range d.runs() {
		d.band(run, bandLook, func(p Point) (float64, float64) { return p.Lower.Float64(), p.Upper.Float64() })
		d.band(run, certainLook, Point.certain)
		if !d.o.NoTail {
			d.line(run, tailLook, func(p Point) float64 { return p.Tail.Float64() })
		}
		d.line(run, medianLook, func(p Point) float64 { return p.Median.Float64() })
	}
}

// arrows marks each step whose highest quantile is open above, and reports whether there is one.
func (d *drawing) arrows() bool {
	var path strings.Builder
	for _, p := range d.Points {
		if top := p.top(!d.o.NoTail); top.OpenAbove {
			x, y := (d.x(p.Span.From)+d.x(p.Span.To))/2, d.y(top.Float64())
			fmt.Fprintf(&path, "M%s %sH%sL%s %sZ", px(x-3), px(y-3), px(x+3), px(x), px(y-9))
		}
	}
	if path.Len() > 0 {
		d.put(`<path d="%s" %s/>`+"\n", path.String(), quietLook)
	}
	return path.Len() > 0
}

func (d *drawing) line(run []Point, look string, value func(Point) float64) {
	d.put(`<path d="M%s" %s/>`+"\n", strings.Join(d.trace(run, value), "L"), look)
}

func (d *drawing) band(run []Point, look string, values func(Point) (lower, upper float64)) {
	lower := d.trace(run, func(p Point) float64 { lower, _ := values(p); return lower })
	upper := d.trace(run, func(p Point) float64 { _, upper := values(p); return upper })
	slices.Reverse(lower)
	d.put(`<path d="M%sZ" %s/>`+"\n", strings.Join(append(upper, lower...), "L"), look)
}

// trace returns the corners of a curve.
func (d *drawing) trace(run []Point, value func(Point) float64) []string {
	corners := make([]string, 0, len(run)+2)
	corner := func(x float64, p Point) { corners = append(corners, px(x)+" "+px(d.y(value(p)))) }
	last := run[len(run)-1]
	corner(d.x(run[0].Span.From), run[0])
	for _, p := range run {
		corner((d.x(p.Span.From)+d.x(p.Span.To))/2, p)
	}
	corner(d.x(last.Span.To), last)
	return corners
}

// The shapes of a legend, which begin at an x.
const (
	lineShape  = `<path d="M%s 38h20" `
	boxShape   = `<rect x="%s" y="32" width="20" height="11" `
	arrowShape = `<path d="M%s 42h10l-5 -9Z" `
)

// swatch is a shape and its look, with what it stands for.
type swatch struct{ name, shape string }

// legend names the parts below the title, as many as fit into the width.
func (d *drawing) legend(swatches ...swatch) {
	x := 12.0
	for _, s := range swatches {
		wide := 26 + narrow*float64(len(s.name))
		if x+wide > float64(d.o.Width) {
			return
		}
		d.put(s.shape+"/>\n", px(x))
		d.text(x+26, 42, quietLook, s.name)
		x += wide + 18
	}
}
