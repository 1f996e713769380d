package member

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/window"
)

// RetentionWarning is the message of a member whose --retention is not in force.
const RetentionWarning = "--retention differs from the cluster's retention, and applies only to a new cluster"

// CheckRetention waits in the background until srv has caught up. If the cluster's retention then differs from
// tiers, which are the result of ReadRetention(flag), it calls warn with the next step. stop ends the check.
func CheckRetention(ctx context.Context, srv *server.Server, flag string, tiers window.Tiers, warn func(advice string)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})

	go func() {
		defer close(done)

		switch current, err := awaitRetention(ctx, srv); {
		case err != nil: // the member is stopping, and reports the cause
		case !current.SameWidths(tiers):
			warn(`the widths of a cluster's tiers cannot change; "dmt retention" shows them, and "dmt retention set" changes the ages`)
		case !slices.Equal(current, tiers):
			warn("to change the cluster's, run: dmt retention set " + shell.Quote(flag))
		}
	}()

	return func() {
		cancel()
		<-done
	}
}

// awaitRetention returns the tiers of the cluster. The member's own state may lack a recent change.
func awaitRetention(ctx context.Context, srv *server.Server) (window.Tiers, error) {
	if err := srv.WaitReady(ctx); err != nil {
		return nil, err
	}

	for srv.Node().CatchUp(ctx, window.Linearizable) != nil { // as during an election
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	tiers, _, _, err := srv.Node().Store().Retention(nil)
	return tiers, err
}
