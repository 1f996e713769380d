package plot

import (
	"cmp"
	"math"
	"slices"
	"unicode/utf8"
)

// labelGapPixels is the space between two labels of a horizontal axis. With less they read as one, and
// with more a phone has fewer.
const labelGapPixels = 8

// labelRow holds the labels of a horizontal axis, which neither overlap nor leave the image. Positions are in pixels
// from the start of the axis.
type labelRow struct {
	from, to float64     // the space for text
	gap      float64     // the least space between labels
	pitch    float64     // the least distance between ticks; it spaces labels of unequal lengths evenly
	labels   []axisLabel // from left to right
}

// axisLabel is the text for the tick at x. Its middle is at x+shift, which keeps it within the image.
type axisLabel struct {
	x, shift float64
	text     string
}

func (l axisLabel) halfWidth() float64 {
	return digitWidthPixels * float64(utf8.RuneCountInString(l.text)) / 2
}

// add adds a label if there is room for it, and reports whether there was.
func (r *labelRow) add(x float64, text string) bool {
	l := axisLabel{x: x, text: text}
	half := l.halfWidth()
	middle := min(max(x, r.from+half), r.to-half)
	l.shift = middle - x

	i, _ := slices.BinarySearchFunc(r.labels, x, func(other axisLabel, x float64) int { return cmp.Compare(other.x, x) })
	for k := max(0, i-1); k < min(i+1, len(r.labels)); k++ {
		other := r.labels[k]
		distance := other.x + other.shift - middle
		if k < i {
			distance = -distance
		}
		if distance < half+other.halfWidth()+r.gap || math.Abs(other.x-x) < r.pitch {
			return false
		}
	}
	r.labels = slices.Insert(r.labels, i, l)
	return true
}

// newLabelRow returns an empty row for the horizontal axis of a chart of fixed width.
func (d *svgBuilder) newLabelRow() labelRow {
	return labelRow{from: 4 - d.left, to: float64(d.opts.Width) - 4 - d.left, gap: labelGapPixels}
}

// drawLabels draws ticks and their labels below the height y. Their positions are pixels even in a fluid chart.
func (d *svgBuilder) drawLabels(labels []axisLabel, y float64) {
	for _, l := range labels {
		x := d.left + l.x
		d.printf(`<path d="M%s %sv5" %s/>`+"\n", formatPixels(x), formatPixels(y), axisLineAttrs)
		d.drawText(x+l.shift, y+18, mutedTextAttrs+` text-anchor="middle"`, l.text)
	}
}
