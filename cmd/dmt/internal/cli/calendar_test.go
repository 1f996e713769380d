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
