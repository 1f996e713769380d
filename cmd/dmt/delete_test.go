package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

func TestDelete_PromptsForConfirmation(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	run := func(s cli.Streams, args ...string) (int, string) {
		t.Helper()
		code, out, stderr := runAt(t, addr, s, args...)
		return code, out + stderr
	}
	if code, out := run(cli.Streams{}, "add", "m", "5", "--node", "a"); code != cli.ExitOK {
		t.Fatal(out)
	}
	ask := func(answer string, want int, text string, args ...string) {
		t.Helper()
		s := cli.Streams{In: strings.NewReader(answer), InTerminal: true, ErrTerminal: true}
		code, out := run(s, append([]string{"delete"}, args...)...)
		if code != want || !strings.Contains(out, text) {
			t.Errorf("delete %q, answer %q: exits with %d:\n%s\nwant %d and %q", args, answer, code, out, want, text)
		}
	}
	ask("", cli.ExitFailure, "nothing was changed", "m")
	ask("no\n", cli.ExitFailure, "Delete the whole metric m? [y/N]", "m")
	ask("\n", cli.ExitFailure, "Delete m on a, b*, ", "m", "--node", "a", "--node", "b*")
	ask("\n", cli.ExitFailure, "matches 1 node: a\nDelete m on [a-c], ", "m", "--node", "[a-c]")
	ask("\n", cli.ExitFailure, "matches no node of this metric\nDelete m{*} on b*, ", "m{*}", "--node", "b*")
	if code, out := run(cli.Streams{}, "query", "m", "-o", "csv"); code != cli.ExitOK || !strings.Contains(out, ",1,1,5,5,0.5,5,") {
		t.Errorf("after no: %d, %s", code, out)
	}
	ask("y\n", cli.ExitOK, " 1     1", "m")
	if code, out := run(cli.Streams{}, "query", "m"); code != cli.ExitNoData {
		t.Errorf("after yes: %d, %s", code, out)
	}
}

// The client limits a call without a deadline to 30 s.
func TestRunRemoval_OverridesTheTimeoutOfTheClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := runRemoval(t.Context(), cli.Streams{}, nil, time.Minute, func(ctx context.Context) error {
			if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) < 24*time.Hour {
				t.Errorf("the request has the deadline %v, %v, want one that progress never reaches", deadline, ok)
			}
			return nil
		})
		if err != nil {
			t.Errorf("runRemoval = %v, want nil", err)
		}
	})
}

func TestTimeoutOfSelectorDelete_IsLongOnlyWithoutProgressReports(t *testing.T) {
	f := func(given time.Duration, status client.Status, want time.Duration) {
		t.Helper()
		if got := timeoutOfSelectorDelete(given, &status); got != want {
			t.Errorf("timeoutOfSelectorDelete(%v) at format %d with the leader %q = %v, want %v", given, status.ClusterFormat, status.LeaderID, got, want)
		}
	}

	f(time.Minute, client.Status{ClusterFormat: 8, LeaderID: "a"}, 30*time.Minute)
	f(time.Hour, client.Status{ClusterFormat: 8, LeaderID: "a"}, time.Hour)
	f(time.Minute, client.Status{ClusterFormat: 8}, time.Minute)
	f(time.Minute, client.Status{ClusterFormat: 9, LeaderID: "a"}, time.Minute)
}
