package plot

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestTerminal_Golden(t *testing.T) {
	checkGolden(t, "day.txt", []byte(daySeries(t).Terminal(TerminalOptions{Width: 100})))
	checkGolden(t, "decades.txt", []byte(decadesSeries(t).Terminal(TerminalOptions{})))
	checkGolden(t, "one.txt", []byte(singlePointSeries(t).Terminal(TerminalOptions{Width: 50, Height: 7})))
}

func TestTerminal_GapsStayEmpty(t *testing.T) {
	// Every third step has no data, so its columns must be blank.
	s := buildSeries(t, "m", "2026-11-23 10:00:00", 10, 12, func(i int) []sketch.Number {
		if i%3 == 1 {
			return nil
		}
		return []sketch.Number{sketch.Int(int64(i))}
	})
	body := strings.Split(s.Terminal(TerminalOptions{Width: 60}), "\n")[1:]
	axis := 0
	for !strings.Contains(body[axis], "└") {
		axis++
	}
	left := utf8.RuneCountInString(body[axis][:strings.Index(body[axis], "└")]) + 1
	width := (60 - left) / 12
	for _, line := range body[:axis] {
		for i, r := range []rune(line) {
			if column := i - left; column >= 0 && column/width%3 == 1 && r != ' ' {
				t.Errorf("%q in column %d, which has no data:\n%s", r, column, strings.Join(body, "\n"))
			}
		}
	}
	for step := range 12 {
		drawn := false
		for _, line := range body[:axis] {
			for i, r := range []rune(line) {
				drawn = drawn || i >= left && (i-left)/width == step && r != ' '
			}
		}
		if drawn != (step%3 != 1) {
			t.Errorf("step %d is drawn: %v\n%s", step, drawn, strings.Join(body, "\n"))
		}
	}
}

func TestTerminal_FitsWidthAndEscapesControlCharacters(t *testing.T) {
	for _, s := range []Series{decadesSeries(t), hostileSeries(t), singlePointSeries(t)} {
		for _, width := range []int{80, 100, 200} {
			text := s.Terminal(TerminalOptions{Width: width, Zone: time.UTC})
			for line := range strings.Lines(text) {
				picture := strings.ContainsAny(line, "┤┼└")
				if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); picture && n > width {
					t.Errorf("a line of %d characters, want %d:\n%s", n, width, text)
				}
			}
			if strings.ContainsAny(text, "\x00\x1b\u202e") || !utf8.ValidString(text) {
				t.Errorf("output has control characters or invalid UTF-8: %q", text)
			}
		}
	}
	if text := singlePointSeries(t).Terminal(TerminalOptions{Colour: true}); !strings.Contains(text, "\x1b[") {
		t.Error("no colours although Colour is set")
	}
}
