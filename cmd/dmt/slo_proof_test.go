package main

import (
	"encoding/json"
	"fmt"
	"regexp"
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

// A verdict on the whole window needs a proof for any choice of the values in the buckets that its ends cut.
func TestSLO_IsUndecidedIfItsEndsCouldTipIt(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	const hour, day = int64(window.Hour), int64(window.Day)
	first := window.Day.Floor(time.Now().Unix()) - 140*day

	run := func(format string, args ...any) (code int, out, stderr string) {
		return runAt(t, addr, cli.Streams{}, strings.Fields(fmt.Sprintf(format, args...))...)
	}
	add := func(metric, node string, days int64, values string) {
		if code, _, stderr := run("add %s %s --node %s --at %d", metric, values, node, first+days*day+hour); code != cli.ExitOK {
			t.Fatal(stderr)
		}
	}
	add(`m{status="200"}`, "a", 0, "1 1 1 1")
	add(`m{status="200"}`, "a", 10, "1 1 1 1 9 9")
	add(`m{status="500"}`, "a", 30, "1 1")
	add(`m{status="200"}`, "b", 30, "9")

	// The remedy of an undecided verdict must give one.
	remedy := regexp.MustCompile(`could tip the verdict; replace it with (.*)`)
	f := func(span, flags string, want int) {
		t.Helper()
		code, _, stderr := run("slo m --at-most 5 %s %s", span, flags)
		found := remedy.FindStringSubmatch(stderr)
		if code != want || (found != nil) != (want == cli.ExitUndecided) {
			t.Fatalf("%s %s: exit code %d, want %d\n%s", span, flags, code, want, stderr)
		}
		if found == nil {
			return
		}
		if code, _, stderr := run("slo m --at-most 5 %s %s", found[1], flags); code > cli.ExitFailure {
			t.Errorf("%s %s: exit code %d, want a verdict\n%s", found[1], flags, code, stderr)
		}
	}
	between := func(from, to int64) string { return fmt.Sprintf("--from %d --to %d", first+from, first+to) }

	// From 4 of 6 to 8 of 10 values are good.
	f(between(hour, 30*day), "--node a --objective 66%", cli.ExitOK)
	f(between(hour, 30*day), "--node a --objective 67%", cli.ExitUndecided)
	f(between(hour, 30*day), "--node a --objective 81%", cli.ExitFailure)
	f(between(hour, 30*day), "--objective 80%", cli.ExitOK) // the fleet has finer buckets

	// From 8 of 12 to 8 of 10 values are fast and have not failed.
	const failed = ` --failed status="500"`
	f(between(0, 30*day+hour), "--node a --objective 66%"+failed, cli.ExitOK)
	f(between(0, 30*day+hour), "--node a --objective 80%"+failed, cli.ExitUndecided)
	f(between(0, 30*day+hour), "--node a --objective 81%"+failed, cli.ExitFailure)

	// Local days move to those of UTC. In New York, the answer then lacks a part of the last one.
	date := func(days int64) string { return time.Unix(first+days*day, 0).UTC().Format(time.DateOnly) }
	local := "--tz America/New_York --from " + date(-1) + " --to " + date(30)
	f(local, "--node a --objective 66%"+failed, cli.ExitOK)
	f(local, "--node a --objective 67%"+failed, cli.ExitUndecided)
	f(local, "--node a --objective 83%", cli.ExitUndecided)
	f(local, "--node a --objective 84%", cli.ExitFailure)
	f(local, "--by node --objective 50%", cli.ExitUndecided) // b has a value only there

	// All time has no ends.
	f("", "--node a --objective 83%", cli.ExitOK)
}
