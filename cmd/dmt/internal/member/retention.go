package member

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/window"
)

// RetentionWarning is the message of a member whose --retention is not in force.
const RetentionWarning = "--retention differs from the cluster's retention, and applies only to a new cluster"

// lastRetentionFile holds the --retention of the last accepted start, in a data directory.
const lastRetentionFile = "last-retention"

// Retention is the flag --retention. Tiers is the result of ReadRetention(Flag).
type Retention struct {
	Flag  string
	IsSet bool
	Tiers window.Tiers
}

// CheckRetention compares r with the cluster's retention in the background, once srv has caught up. If they differ, it
// calls reject if r has changed since the last start on dir, and otherwise warn. stop ends the check.
func CheckRetention(ctx context.Context, srv *server.Server, dir string, r Retention, reject func(error), warn func(advice string)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})

	go func() {
		defer close(done)

		var setting, advice string
		if r.IsSet {
			setting = r.Tiers.String()
			if r.Flag == "standard" || r.Flag == "forever" {
				setting = r.Flag // a release may change its tiers
			}
			switch current, err := awaitRetention(ctx, srv); {
			case err != nil:
				return // the member is stopping, and reports the cause
			case !current.SameWidths(r.Tiers):
				advice = `the widths of a cluster's tiers cannot change; "dmt retention" shows them, and "dmt retention set" changes the ages`
			case !slices.Equal(current, r.Tiers):
				advice = "to change the cluster's, run: dmt retention set " + shell.Quote(r.Flag)
			}
		}

		path := filepath.Join(dir, lastRetentionFile)
		if last, err := os.ReadFile(path); err == nil && string(last) != setting && advice != "" {
			reject(cli.Usagef("%s. Start without the flag; %s", RetentionWarning, advice))
			return
		}
		if writeFile(path, setting) != nil {
			_ = os.Remove(path) // an outdated record could stop a later start
		}
		if advice != "" {
			warn(advice)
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
