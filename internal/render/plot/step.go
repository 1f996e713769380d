package plot

import "github.com/distributed-median-tracker/dmt/window"

// MaxPoints is the usual limit on the number of time steps in a chart. More steps would be less
// than three pixels apart at the default size.
const MaxPoints = 300

// roundSteps are the step widths that Step prefers, because they are natural units of time.
var roundSteps = [...]window.Width{
	1, 5, 10, 30, 60, 300, 600, 1800, 3600, 3 * 3600, 6 * 3600, 12 * 3600,
	window.Day, 2 * window.Day, 5 * window.Day, 10 * window.Day, 30 * window.Day, 90 * window.Day, 365 * window.Day,
}

// Step chooses the step width for a chart of span. It returns the shortest round multiple of base
// that needs no more steps than the limit. The span must not be relative to the present. Both base
// and limit must be positive.
func Step(span window.Span, base window.Width, limit int) window.Width {
	fits := func(w window.Width) bool { return w%base == 0 && Steps(span, w) <= limit }
	for _, w := range roundSteps {
		if fits(w) {
			return w
		}
	}
	// No round step fits, so try 1, 2, 5, 10, 20, ... times base. The loop ends at the latest when
	// the step exceeds the longest possible span.
	for w := base; ; w *= 10 {
		for _, times := range []window.Width{1, 2, 5} {
			if fits(w*times) || w*times > window.Width(window.MaxTime) {
				return w * times
			}
		}
	}
}

// Steps returns how many aligned steps it takes to cover span. The span must not be relative to the
// present.
func Steps(span window.Span, step window.Width) int {
	return int(span.Outward(step).Seconds() / int64(step))
}
