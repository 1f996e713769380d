package cli

import (
	"context"
	"net/http/httptrace"
	"net/textproto"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
)

// longResponseAge tells a long response from a series of failures. It exceeds a member's wait for a leader, plus the
// client's back-off. A larger value leaves a response less time to begin.
const longResponseAge = 6 * time.Second

// AllowLongResponses is for commands with large results. Their default --timeout spares a response that is under way.
func (c *Connection) AllowLongResponses(cmd *cobra.Command) {
	c.allowsLongResponses = true
	cmd.Flags().Lookup("timeout").Usage += "; unless it is set, a response may take longer"
}

// WithTimeout returns a context that is limited by --timeout.
func (c *Connection) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if !c.allowsLongResponses || c.Timeout != RequestTimeout || c.cmd.Flags().Changed("timeout") {
		return context.WithTimeout(ctx, c.Timeout)
	}

	var respondedAt atomic.Pointer[time.Time] // to the latest request
	ctx, cancel := context.WithCancelCause(httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:              func(string) { respondedAt.Store(nil) },
		GotFirstResponseByte: func() { respondedAt.Store(new(time.Now())) },

		// A progress report is not yet the response, and a member whose handler hangs sends them too.
		Got1xxResponse: func(int, textproto.MIMEHeader) error {
			respondedAt.Store(new(time.Now()))
			return nil
		},
	}))

	// If the context survives this check, the client's own limits on the time without progress remain.
	timer := time.AfterFunc(c.Timeout, func() {
		if at := respondedAt.Load(); at == nil || time.Since(*at) < longResponseAge {
			cancel(context.DeadlineExceeded)
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}
