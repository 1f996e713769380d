package demo

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// screen prints the demo's output. On a terminal it also keeps a progress line at the bottom.
type screen struct {
	w           io.Writer
	isTerminal  bool
	lastDrawnAt time.Time // time of the last redraw of the progress line
}

func newScreen(s cli.Streams) *screen { return &screen{w: s.Out, isTerminal: s.OutTerminal} }

// printf prints over the progress line. Write errors are ignored, because the exit code also
// carries the verdict.
func (s *screen) printf(format string, args ...any) {
	if s.isTerminal {
		_, _ = fmt.Fprintf(s.w, "\r%40s\r", "") // the console of Windows 10 would print an escape sequence
	}
	_, _ = fmt.Fprintf(s.w, format, args...)
}

// drawProgress redraws the progress line, at most ten times a second.
func (s *screen) drawProgress(elapsed time.Duration, values uint64) {
	if !s.isTerminal || time.Since(s.lastDrawnAt) < 100*time.Millisecond {
		return
	}
	s.lastDrawnAt = time.Now()
	// write errors are ignored, as in printf
	_, _ = fmt.Fprintf(s.w, "\r%6.1f s  %12s  streaming", elapsed.Seconds(), cli.WithThousands(values))
}

func (s *screen) printHeader() {
	s.printf("%8s  %12s  %10s  %-21s  %10s  %-6s  %s\n", "TIME", "VALUES", "MEDIAN", "CERTIFIED INTERVAL", "EXACT", "INSIDE", "BYTES PER NODE AND BUCKET")
}

func (s *screen) row(elapsed time.Duration, count uint64, e sketch.Estimate, exact sketch.Number, inside bool, sent, raw uint64) {
	verdict := "yes"
	if !inside {
		verdict = "NO"
	}

	// An Estimate rounds its bounds outward, and prints them after its value.
	_, interval, _ := strings.Cut(fmt.Sprintf("%.2f", sketch.Estimate{Lower: e.Lower, Upper: e.Upper}), " ")
	s.printf("%6.1f s  %12s  %10.2f  %-21s  %10.1f  %-6s  %d sent, %d raw\n",
		elapsed.Seconds(), cli.WithThousands(count), e.Float64(), interval, exact.Float64(), verdict, sent, raw)
}
