package raster

import (
	"fmt"
	"image"
	"math"
	"strconv"
	"strings"

	"golang.org/x/image/vector"
)

// point is a position in SVG coordinates, and polyline is a sequence of points joined by straight
// segments.
type (
	point    struct{ x, y float64 }
	polyline []point
)

func distance(a, b point) float64 { return math.Hypot(b.x-a.x, b.y-a.y) }

// parsePath parses SVG path data. It supports the commands M, L, H, V and Z, and the relative l, h
// and v.
func parsePath(d string) ([]polyline, error) {
	var lines []polyline
	for len(d) > 0 {
		command := d[0]
		end := strings.IndexFunc(d[1:], func(r rune) bool { return r >= 'A' })
		arguments := d[1:]
		if end >= 0 {
			arguments, d = d[1:1+end], d[1+end:]
		} else {
			d = ""
		}
		var numbers []float64
		for _, field := range strings.Fields(arguments) {
			v, err := strconv.ParseFloat(field, 64)
			if err != nil {
				return nil, fmt.Errorf("path argument %q is not a number", field)
			}
			numbers = append(numbers, v)
		}
		var err error
		if lines, err = applyPathCommand(lines, command, numbers); err != nil {
			return nil, err
		}
	}
	return lines, nil
}

// applyPathCommand executes one SVG path command, extending lines.
func applyPathCommand(lines []polyline, command byte, numbers []float64) ([]polyline, error) {
	want := map[byte]int{'M': 2, 'L': 2, 'l': 2, 'H': 1, 'V': 1, 'h': 1, 'v': 1, 'Z': 0}
	if n, known := want[command]; !known || len(numbers) != n || len(lines) == 0 && command != 'M' {
		return nil, fmt.Errorf("path command %c with %d arguments is unsupported or misplaced", command, len(numbers))
	}
	if command == 'M' {
		return append(lines, polyline{{numbers[0], numbers[1]}}), nil
	}
	last := &lines[len(lines)-1]
	at := (*last)[len(*last)-1]
	switch command {
	case 'L':
		at = point{numbers[0], numbers[1]}
	case 'l':
		at = point{at.x + numbers[0], at.y + numbers[1]}
	case 'H':
		at.x = numbers[0]
	case 'V':
		at.y = numbers[0]
	case 'h':
		at.x += numbers[0]
	case 'v':
		at.y += numbers[0]
	case 'Z':
		at = (*last)[0]
	}
	*last = append(*last, at)
	return lines, nil
}

func parseDashes(text string) ([]float64, error) {
	var dashes []float64
	for _, field := range strings.Fields(text) {
		v, err := strconv.ParseFloat(field, 64)
		if err != nil || v <= 0 {
			return nil, fmt.Errorf("stroke-dasharray %q is not a list of positive numbers", text)
		}
		dashes = append(dashes, v)
	}
	return dashes, nil
}

// splitIntoDashes cuts polylines into dashes. As in stroke-dasharray, dashes gives the lengths of
// the dashes and gaps alternately.
func splitIntoDashes(lines []polyline, dashes []float64) []polyline {
	if len(dashes) == 0 {
		return lines
	}
	var out []polyline
	for _, l := range lines {
		i, left := 0, dashes[0]
		dash := polyline{l[0]}
		for k := 1; k < len(l); k++ {
			from, to := l[k-1], l[k]
			for length := distance(from, to); length > left; length = distance(from, to) {
				from = point{from.x + (to.x-from.x)*left/length, from.y + (to.y-from.y)*left/length}
				if i%2 == 0 {
					out = append(out, append(dash, from))
				}
				i++
				left, dash = dashes[i%len(dashes)], polyline{from}
			}
			left -= distance(from, to)
			dash = append(dash, to)
		}
		if i%2 == 0 {
			out = append(out, dash)
		}
	}
	return out
}

// strokeOutlines returns the polygons that make up a stroke of the given width: a rectangle per
// segment and a disc at each joint. All have the same winding direction, so that overlaps are not
// painted darker.
func strokeOutlines(lines []polyline, width float64) []polyline {
	var out []polyline
	half := width / 2
	for _, l := range lines {
		for i := 1; i < len(l); i++ {
			a, b := l[i-1], l[i]
			length := distance(a, b)
			if length == 0 {
				continue
			}
			x, y := -(b.y-a.y)/length*half, (b.x-a.x)/length*half
			out = append(out, polyline{{a.x + x, a.y + y}, {a.x - x, a.y - y}, {b.x - x, b.y - y}, {b.x + x, b.y + y}})
			if i < len(l)-1 && half > 0.5 {
				out = append(out, discPolygon(b, half))
			}
		}
	}
	return out
}

func discPolygon(at point, radius float64) polyline {
	const corners = 12
	l := make(polyline, corners)
	for i := range l {
		sin, cos := math.Sincos(2 * math.Pi * float64(i) / corners)
		l[i] = point{at.x + radius*cos, at.y + radius*sin}
	}
	return l
}

// pixelBounds returns the bounding box of the polylines in PNG pixels.
func pixelBounds(lines []polyline) image.Rectangle {
	var r image.Rectangle
	for _, l := range lines {
		for _, p := range l {
			x, y := p.x*pixelRatio, p.y*pixelRatio
			r = r.Union(image.Rect(int(math.Floor(x)), int(math.Floor(y)), int(math.Ceil(x))+1, int(math.Ceil(y))+1))
		}
	}
	return r
}

func rasterize(lines []polyline, bounds image.Rectangle) *vector.Rasterizer {
	r := vector.NewRasterizer(bounds.Dx(), bounds.Dy())
	for _, l := range lines {
		for i, p := range l {
			x, y := float32(p.x*pixelRatio)-float32(bounds.Min.X), float32(p.y*pixelRatio)-float32(bounds.Min.Y)
			if i == 0 {
				r.MoveTo(x, y)
			} else {
				r.LineTo(x, y)
			}
		}
		r.ClosePath()
	}
	return r
}
