package cli

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestExitCode_ClassifiesErrors(t *testing.T) {
	f := func(err error, want int) {
		t.Helper()
		if got := ExitCode(err); got != want {
			t.Errorf("exitCode(%v) = %d, want %d", err, got, want)
		}
	}
	f(nil, ExitOK)
	f(errors.New("disk"), ExitFailure)
	f(Usagef("flag"), ExitUsage)
	f(fmt.Errorf("at: %w", &window.InputError{Field: "at"}), ExitUsage)
	f(&client.RefusedError{Reason: window.ReasonNotAligned}, ExitUsage)
	f(client.ErrNoData, ExitNoData)
	f(fmt.Errorf("m: %w", client.ErrUnknownMetric), ExitNoData)
	f(NoDataError("none"), ExitNoData)
	f(fmt.Errorf("%w: nobody", client.ErrUnavailable), ExitUnavailable)
	f(&client.UnsentError{Err: context.DeadlineExceeded}, ExitUnavailable)
	f(&client.RefusedError{Reason: "too_new"}, ExitRefused)
	f(&client.RefusedError{Reason: api.ReasonNeedsCredentials}, ExitRefused)
	denied := api.Error(connect.CodeUnauthenticated, api.ErrorDetail{Reason: api.ReasonBadToken}, "who?")
	f(&client.UnsentError{Err: fmt.Errorf("%w; last try: %w", context.DeadlineExceeded, denied)}, ExitRefused)
	f(Failuref("3 broken: %w", &client.RefusedError{Reason: "too_new"}), ExitFailure)
}
