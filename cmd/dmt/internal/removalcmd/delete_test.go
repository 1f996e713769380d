package removalcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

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

func TestRunRemoval_SaysThatAnInterruptedCommandMayTakeEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		err := runRemoval(ctx, cli.Streams{}, nil, time.Minute, func(ctx context.Context) error {
			interrupt()
			return ctx.Err()
		})

		// run would replace the text of an error that wraps the cancellation.
		if cli.ExitCode(err) != cli.ExitFailure || errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "may still take effect") {
			t.Errorf("runRemoval = %v, want a failure that says that the command may still take effect", err)
		}
	})
}

func TestPrintAffectedCounts_ShowsNoUnknownCountAsZeroInATable(t *testing.T) {
	for format, want := range map[string]string{"table": `- +- +-\n$`, "csv": `,0,0,0\n$`} {
		var out strings.Builder
		s := cli.Streams{Out: &out, Err: io.Discard}
		err := printAffectedCounts(s, &cli.Output{Format: format}, "deleted", "m", &dmtv1.DeleteResponse{Uncounted: true}, nil)
		if err != nil || !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("the %s is %q, %v, want it to match %q", format, &out, err, want)
		}
	}
}

// A leader of 0.11.0 would take one label set without a word.
func TestCheckFurtherLabels_RejectsThemOrWarnsOfAFailedCount(t *testing.T) {
	sel, _ := window.ParseSelector("pay")
	f := func(matchedByStar int, countErr error, wantErr, wantWarning string) {
		t.Helper()
		count := func(_ context.Context, selector string) (found window.LabelSetMatch, _ error) {
			found.Visible.Matched = map[string]int{"pay": matchedByStar, "pay{only}": 1}[selector]
			return found, countErr
		}

		var warning strings.Builder
		err := checkFurtherLabels(t.Context(), cli.Streams{Err: &warning}, count, sel)
		if !strings.Contains(fmt.Sprint(err), wantErr) || !regexp.MustCompile(wantWarning).MatchString(warning.String()) {
			t.Errorf("checkFurtherLabels = %v, and prints %q; want %q and %q", err, &warning, wantErr, wantWarning)
		}
	}
	f(1, nil, "<nil>", `^$`)
	f(2, nil, "write 'pay{*}' to include them", `^$`)
	f(2, errors.New("too slow"), "<nil>", `warning: cannot check .* 'pay\{\*\}': too slow`)
}
