package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window"
)

// With the standard retention, a single node has only daily buckets after 90 days.
func TestSLO_IsMetOnlyForTheRequestedTime(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	const hour, day = int64(window.Hour), int64(window.Day)
	first := window.Day.Floor(time.Now().Unix()) - 103*day

	run := func(format string, args ...any) (code int, out, stderr string) {
		return runAt(t, addr, cli.Streams{}, strings.Fields(fmt.Sprintf(format, args...))...)
	}
	for i, values := range []string{"1 1 1", "1 1 9", "9 9 9", "1 9 9"} {
		if code, _, stderr := run("add m %s --node a --at %d", values, first+int64(i)*day+hour); code != cli.ExitOK {
			t.Fatal(stderr)
		}
	}

	f := func(from, to int64, flags string, wantCode int, want string) {
		t.Helper()
		code, out, stderr := run("slo m --node a --at-most 5 --objective 60%% --json --from %d --to %d %s", first+from, first+to, flags)
		var report struct{ Verdicts []string }
		if err := json.Unmarshal([]byte(out), &report); err != nil || code != wantCode || strings.Join(report.Verdicts, " ") != want {
			t.Errorf("from %d to %d %s: exit code %d and %q, want %d and %s\n%s", from, to, flags, code, report.Verdicts, wantCode, want, stderr)
		}
	}

	// The verdict on a day holds for an hour of it only if all values agree.
	f(0, 4*day, "--step 1d", cli.ExitFailure, "met met missed missed")
	f(0, 4*day, "--step 1h", cli.ExitFailure, "met undecided missed undecided")
	f(0, 2*day, "--step 1d --tz Asia/Tokyo", cli.ExitUndecided, "met undecided")
	f(hour, 2*hour, "", cli.ExitOK, "met")
	f(day+hour, day+2*hour, "", cli.ExitUndecided, "undecided")
	f(day+12*hour, 3*day, "--step 1d", cli.ExitFailure, "undecided missed")

	// The first day expires.
	if code, _, stderr := run("retention limit m 102d --yes"); code != cli.ExitOK {
		t.Fatal(stderr)
	}
	f(0, 2*day, "", cli.ExitUndecided, "undecided")
	f(0, 2*day, "--step 1d", cli.ExitUndecided, "met")
	f(day, 2*day, "", cli.ExitOK, "met")
}
