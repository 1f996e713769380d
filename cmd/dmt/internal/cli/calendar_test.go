package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestCalendarNotes_DescribeUnusualResults(t *testing.T) {
	day := window.Span{From: 0, To: int64(window.Day)}
	f := func(span window.Span, c window.Calendar, want string) {
		t.Helper()
		o := Output{Format: "csv"}
		notes := o.CalendarNotes(window.Answer{Span: span, Zone: "UTC", Calendar: &c})
		if got := strings.Join(notes, "\n"); !strings.Contains(got, want) {
			t.Errorf("the notes are %q, want %q in them", got, want)
		}
	}

	f(day, window.Calendar{Step: window.Weekly, Widened: true}, "warning: some results do not follow the calendar")
	f(window.Span{}, window.Calendar{Period: "2026-11"}, "2026-11 in UTC: covers no time")
	f(day, window.Calendar{Except: slices.Repeat([]window.Span{day}, maxNotedExceptions+2)}, " and 2 more: covers")
}

func TestCalendarNotes_DoNotRepeatTheFlags(t *testing.T) {
	day := window.Span{From: 0, To: int64(window.Day)}
	f := func(o Output, asked window.Span, c window.Calendar, want int) {
		t.Helper()
		c.CoveredSeconds = 3600
		if notes := o.CalendarNotes(window.Answer{Asked: asked, Span: day, Calendar: &c}); len(notes) != want {
			t.Errorf("the notes for %+v are %q, want %d", c, notes, want)
		}
	}
	f(Output{}, day, window.Calendar{Period: "1970-01-01", Step: window.Weekly, Hours: []string{"Thu"}, Except: []window.Span{{From: 0, To: 60}}}, 0)
	f(Output{}, day, window.Calendar{Hours: []string{"Thu", "Fri"}}, 1)
	f(Output{}, window.Span{From: 60, To: day.To}, window.Calendar{Period: "1970-01-01"}, 1)
	f(Output{Times: Times{hasRelativeCalendar: true}}, day, window.Calendar{Period: "1970-01-01"}, 1)
}
