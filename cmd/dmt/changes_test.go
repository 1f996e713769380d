package main

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestChanges_AdvisesALongerWindowThanTheGivenOne(t *testing.T) {
	const day = int64(window.Day)
	for seconds, want := range map[int64]string{
		3600:      "such as --last 1d.",
		day:       "such as --last 7d.",
		30 * day:  "such as --last 90d.",
		365 * day: "needs a longer window.",
	} {
		if got := new(changesArgs).adviseLongerWindow(window.Span{To: seconds}); !strings.HasSuffix(got, want) {
			t.Errorf("advice for %d s = %q, want it to end with %q", seconds, got, want)
		}
	}
}
