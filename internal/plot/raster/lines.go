package raster

import (
	"fmt"
	"image"
	"math"
	"strconv"
	"strings"

	"golang.org/x/image/vector"
)

// point is one of the SVG, line goes straight from one to the next.
type (
	point struct{ x, y float64 }
	line  []point
)

func distance(a, b point) float64 { return math.Hypot(b.x-a.x, b.y-a.y) }

// parsePath reads M, L, H, V and Z, and l, h and v.
func parsePath(d string) ([]line, error) {
	var lines []line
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
				return nil, fmt.Errorf("path: %q is no number", field)
			}
			numbers = append(numbers, v)
		}
		var err error
		if lines, err = step(lines, command, numbers); err != nil {
			return nil, err
		}
	}
	return lines, nil
}

// step carries out one command of a path.
func step(lines []line, command byte, numbers []float64) ([]line, error) {
	want := map[byte]int{'M': 2, 'L': 2, 'l': 2, 'H': 1, 'V': 1, 'h': 1, 'v': 1, 'Z': 0}
	if n, known := want[command]; !known || len(numbers) != n || len(lines) == 0 && command != 'M' {
		return nil, fmt.Errorf("path: %c with %d numbers", command, len(numbers))
	}
	if command == 'M' {
		return append(lines, line{{numbers[0], numbers[1]}}), nil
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
			return nil, fmt.Errorf("stroke-dasharray: %q", text)
		}
		dashes = append(dashes, v)
	}
	return dashes, nil
}

// dashed cuts lines into dashes, which are as long as the first, third … number, with
// gaps between them as long as the others.
func dashed(lines []line, dashes []float64) []line {
	if len(dashes) == 0 {
		return lines
	}
	var out []line
	for _, l := range lines {
		i, left := 0, dashes[0]
		dash := line{l[0]}
		for k := 1; k < len(l); k++ {
			from, to := l[k-1], l[k]
			for length := distance(from, to); length > left; length = distance(from, to) {
				from = point{from.x + (to.x-from.x)*left/length, from.y + (to.y-from.y)*left/length}
				if i%2 == 0 {
					out = append(out, append(dash, from))
				}
				i++
				left, dash = dashes[i%len(dashes)], line{from}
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

// stroked returns the outlines of lines of some width: a rectangle for each piece and
// a disc where two meet. All go round the same way, so that where they overlap the
// line is no darker.
func stroked(lines []line, width float64) []line {
	var out []line
	half := width / 2
	for _, l := range lines {
		for i := 1; i < len(l); i++ {
			a, b := l[i-1], l[i]
			length := distance(a, b)
			if length == 0 {
				continue
			}
			x, y := -(b.y-a.y)/length*half, (b.x-a.x)/length*half
			out = append(out, line{{a.x + x, a.y + y}, {a.x - x, a.y - y}, {b.x - x, b.y - y}, {b.x + x, b.y + y}})
			if i < len(l)-1 && half > 0.5 {
				out = append(out, disc(b, half))
			}
		}
	}
	return out
}

func disc(at point, radius float64) line {
	const corners = 12
	l := make(line, corners)
	for i := range l {
		sin, cos := math.Sincos(2 * math.Pi * float64(i) / corners)
		l[i] = point{at.x + radius*cos, at.y + radius*sin}
	}
	return l
}

// boundsOf is where lines are in the PNG.
func boundsOf(lines []line) image.Rectangle {
	var r image.Rectangle
	for _, l := range lines {
		for _, p := range l {
			x, y := p.x*density, p.y*density
			r = r.Union(image.Rect(int(math.Floor(x)), int(math.Floor(y)), int(math.Ceil(x))+1, int(math.Ceil(y))+1))
		}
	}
	return r
}

func rasterize(lines []line, bounds image.Rectangle) *vector.Rasterizer {
	r := vector.NewRasterizer(bounds.Dx(), bounds.Dy())
	for _, l := range lines {
		for i, p := range l {
			x, y := float32(p.x*density)-float32(bounds.Min.X), float32(p.y*density)-float32(bounds.Min.Y)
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
