package plot

import (
	"fmt"
	"math"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// sparkWidth and sparkHeight are the size of a sparkline in its own coordinates, which are whole numbers.
const sparkWidth, sparkHeight = 240, 48

// Sparkline is a chart without axes, for a table cell. Its scale includes zero, so that noise looks flat.
type Sparkline struct {
	Span   window.Span
	Points []LinePoint
	Marked window.Span // highlighted unless it is empty
}

// SVG returns an element for an HTML page, which sets its size and colour. It is "" without points.
func (s Sparkline) SVG() string {
	if len(s.Points) == 0 {
		return ""
	}

	var b strings.Builder
	fmt.Fprintf(&b, `<svg class="spark" viewBox="0 0 %d %d" preserveAspectRatio="none" aria-hidden="true">`, sparkWidth, sparkHeight)
	if marked := s.Marked.Intersect(s.Span); !marked.Empty() {
		from, to := s.timeToX(marked.From), s.timeToX(marked.To)
		fmt.Fprintf(&b, `<rect x="%d" width="%d" height="%d"/>`, from, to-from, sparkHeight)
	}
	fmt.Fprintf(&b, `<path d="%s"/></svg>`, s.path())
	return b.String()
}

func (s Sparkline) timeToX(unix int64) int64 {
	return min(max(sparkWidth*(unix-s.Span.From)/max(1, s.Span.Seconds()), 0), sparkWidth)
}

// path returns the line, which is interrupted at steps without a point.
func (s Sparkline) path() string {
	var lo, hi float64 // halved, so that their difference cannot overflow
	for _, p := range s.Points {
		lo, hi = min(lo, p.Float64()/2), max(hi, p.Float64()/2)
	}

	var path strings.Builder
	for i, p := range s.Points {
		y := sparkHeight
		if hi > lo {
			y = int(math.Round((hi - p.Float64()/2) / (hi - lo) * sparkHeight))
		}

		from, to := s.timeToX(p.Span.From), s.timeToX(p.Span.To)
		if i == 0 || s.Points[i-1].Span.To != p.Span.From {
			fmt.Fprintf(&path, "M%d %d", from, y)
		}
		fmt.Fprintf(&path, "L%d %d", (from+to)/2, y)
	}
	return path.String()
}
