package main

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestQuarantine_PromptsForConfirmation(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	ask := func(answer string, want int, text string, args ...string) {
		t.Helper()
		s := cli.Streams{In: strings.NewReader(answer), InTerminal: true, ErrTerminal: true}
		code, out, stderr := runAt(t, addr, s, args...)
		if code != want || !strings.Contains(out+stderr, text) {
			t.Errorf("%q, answer %q: exits with %d:\n%s%s\nwant %d and %q", args, answer, code, out, stderr, want, text)
		}
	}
	ask("", cli.ExitOK, "counted", "add", "m", "5", "--node", "a")
	ask("no\n", cli.ExitFailure, "Quarantine m on a, b*, ", "quarantine", "m", "--node", "a", "--node", "b*")
	ask("", cli.ExitOK, ",1,1,5,5,0.5,5,", "query", "m", "-o", "csv")
	ask("\n", cli.ExitFailure, "matches 1 node: a\nQuarantine m on ?, ", "quarantine", "m", "--node", "?")
	ask("y\n", cli.ExitOK, " 1     1", "quarantine", "m")
	ask("\n", cli.ExitFailure, "matches 1 node: a\nRelease m on ?, ", "release", "m", "--node", "?")
	ask("", cli.ExitNoData, "quarantined", "query", "m")
	ask("\n", cli.ExitFailure, "Release m on every node, ", "release", "m")
	ask("yes\n", cli.ExitOK, " 1     1", "release", "m")
	ask("", cli.ExitOK, ",1,1,5,5,0.5,5,", "query", "m", "-o", "csv")
}
