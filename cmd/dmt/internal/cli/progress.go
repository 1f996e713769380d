package cli

import (
	"io"
	"time"

	"github.com/schollz/progressbar/v3"
)

// Bar is a progress bar for a number of bytes or steps. It draws nothing unless stderr is a terminal.
type Bar struct {
	bar *progressbar.ProgressBar // nil if stderr is not a terminal
	err io.Writer
}

// NewBar returns a progress bar for total bytes. Pass -1 if the total is unknown.
func NewBar(s Streams, description string, total int64) *Bar {
	return newBar(s, description, total, true)
}

// NewStepBar returns a progress bar that shows only the share of total steps, and the remaining time.
func NewStepBar(s Streams, description string, total int64) *Bar {
	return newBar(s, description, total, false)
}

func newBar(s Streams, description string, total int64, showsBytes bool) *Bar {
	if !s.ErrTerminal {
		return &Bar{err: s.Err}
	}
	return &Bar{err: s.Err, bar: progressbar.NewOptions64(total,
		progressbar.OptionSetWriter(s.Err),
		progressbar.OptionShowBytes(showsBytes),
		progressbar.OptionThrottle(100*time.Millisecond),
		progressbar.OptionSetWidth(30),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetDescription(description),
	)}
}

// Write advances the bar by len(p). It never fails, because a drawing error should not abort the
// command.
func (b *Bar) Write(p []byte) (int, error) {
	b.Add(len(p))
	return len(p), nil
}

// Add advances the bar by n bytes or steps.
func (b *Bar) Add(n int) {
	if b.bar != nil {
		_ = b.bar.Add(n) // drawing errors are ignored, as in Write
	}
}

// Set moves the bar to a number of finished steps.
func (b *Bar) Set(steps int64) {
	if b.bar != nil {
		_ = b.bar.Set64(steps) // drawing errors are ignored, as in Write
	}
}

// Above returns a writer for messages to stderr. It erases the progress bar before each write, so
// that the bar is redrawn below the message.
func (b *Bar) Above() io.Writer {
	return writerFunc(func(p []byte) (int, error) {
		if b.bar != nil {
			_ = b.bar.Clear() // drawing errors are ignored, as in Write
		}
		return b.err.Write(p)
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// Finish removes the bar.
func (b *Bar) Finish() {
	if b.bar != nil {
		_ = b.bar.Finish() // drawing errors are ignored, as in Write
	}
}

// ProgressLines prints the progress of several tasks to stderr. Each task gets at most one line per
// Streams.ProgressInterval, and no line if it finishes within the first interval.
type ProgressLines struct {
	Streams        Streams
	startedAt      time.Time
	lastLineByTask map[string]progressLine
}

type progressLine struct {
	text string
	at   time.Time
}

// Update prints the progress of the named task, unless it is unchanged or was printed too recently.
func (p *ProgressLines) Update(name, text string) {
	now := time.Now()
	if p.lastLineByTask == nil {
		p.startedAt, p.lastLineByTask = now, make(map[string]progressLine)
	}
	old, ok := p.lastLineByTask[name]
	if !ok {
		old.at = p.startedAt
	}
	if interval := p.Streams.ProgressInterval; interval == 0 || text == old.text || now.Sub(old.at) < interval {
		return
	}
	p.lastLineByTask[name] = progressLine{text, now}
	Notef(p.Streams.Err, "%s: %s", name, text)
}
