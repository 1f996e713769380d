package cli

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptrace"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spf13/cobra"
)

func TestWithTimeout_OnlyTheDefaultSparesALongResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Each event lasts four seconds: q is a request, r a request with a response, p a progress report,
		// and a dot is none of them.
		f := func(events string, want error, args ...string) {
			t.Helper()
			c, cmd := new(Connection), new(cobra.Command)
			c.Flags(cmd)
			c.AllowLongResponses(cmd)
			Must(cmd.ParseFlags(args))
			ctx, cancel := c.WithTimeout(t.Context())
			defer cancel()

			trace := httptrace.ContextClientTrace(ctx)
			for _, event := range events {
				if trace != nil && (event == 'q' || event == 'r') {
					trace.GetConn("")
				}
				if trace != nil && event == 'r' {
					trace.GotFirstResponseByte()
				}
				if event == 'p' && trace.Got1xxResponse != nil {
					trace.Got1xxResponse(http.StatusProcessing, nil)
				}
				time.Sleep(4 * time.Second)
			}
			if err := context.Cause(ctx); !errors.Is(err, want) {
				t.Errorf("after %q with %q: %v, want %v", events, args, err, want)
			}
		}
		f("rqr.........", nil)
		f("r...", context.DeadlineExceeded, "--timeout", "15s")
		f("rq..", context.DeadlineExceeded)
		f("rp..........", nil)
		f("rppp", context.DeadlineExceeded)
		f("rrrr", context.DeadlineExceeded)
	})
}
