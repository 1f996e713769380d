package main

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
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

func TestChanges_ExitsWith7AfterAnOmission(t *testing.T) {
	for warning, want := range map[string]int{
		"b was not examined: too large":                                                        cli.ExitPartial,
		"b was not examined: unknown metric \"b\": all of its values are quarantined":          cli.ExitOK,
		"b was examined only as a whole: too many":                                             cli.ExitPartial,
		"for lack of time, some names were not searched for stopped or failing services: wait": cli.ExitPartial,
		"the labels of only the first 9 changes were searched, for lack of time":               cli.ExitOK,
	} {
		if got := cli.ExitCode(searchError(window.ChangesQuery{}, window.Changes{Names: 1, Warnings: []string{warning}})); got != want {
			t.Errorf("after the warning %q, the exit code is %d, want %d", warning, got, want)
		}
	}
}
