package plot

import "github.com/distributed-median-tracker/dmt/window"

// MaxPoints is the usual limit on the number of points for Step. More points would be less than
// three pixels apart in a chart of the default size.
const MaxPoints = 300

// roundSteps are the step widths that Step prefers, because they are natural units of time.
var roundSteps = [...]window.Width{
	1, 5, 10, 30, 60, 300, 600, 1800, 3600, 3 * 3600, 6 * 3600, 12 * 3600,
	window.Day, 2 * window.Day, 5 * window.Day, 10 * window.Day, 30 * window.Day, 90 * window.Day, 365 * window.Day,
}

// Step returns the shortest round step that is a multiple of base and divides span into at most
// limit points. The span must be absolute, and base and limit must be positive.
func Step(span window.Span, base window.Width, limit int) window.Width {
	fits := func(w window.Width) bool { return w%base == 0 && Steps(span, w) <= limit }
	for _, w := range roundSteps {
		if fits(w) {
			return w
		}
	}
	// The span is too long for the round steps, or base divides none of them. Try 1, 2, 5, 10, 20,
	// ... times base. The loop ends because a span covers at most 10,000 years, and a step longer
	// than the span divides it into at most two parts.
	for w := base; ; w *= 10 {
		for _, times := range []window.Width{1, 2, 5} {
			if fits(w*times) || w*times > window.Width(window.MaxTime) {
				return w * times
			}
		}
	}
}

// Steps returns the number of aligned steps that cover an absolute span.
func Steps(span window.Span, step window.Width) int {
	return int(span.Outward(step).Seconds() / int64(step))
}
