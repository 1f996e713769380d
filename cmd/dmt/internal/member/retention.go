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
	Warn  func(advice string) // reports RetentionWarning
}

// check compares r with the cluster's retention, once srv has caught up. If they differ, it returns an error if r has
// changed since the last start on dir, and otherwise warns.
func (r Retention) check(ctx context.Context, srv *server.Server, dir string) error {
	var setting, advice string
	if r.IsSet {
		setting = r.Tiers.String()
		if r.Flag == "standard" || r.Flag == "forever" {
			setting = r.Flag // a release may change its tiers
		}
		switch current, err := awaitRetention(ctx, srv); {
		case err != nil:
			return ctx.Err() // otherwise the member is stopping or damaged, and reports that itself
		case !current.SameWidths(r.Tiers):
			advice = `the widths of a cluster's tiers cannot change; "dmt retention" shows them, and "dmt retention set" changes the ages`
		case !slices.Equal(current, r.Tiers):
			advice = "to change the cluster's, run: dmt retention set " + shell.Quote(r.Flag)
		}
	}

	path := filepath.Join(dir, lastRetentionFile)
	if last, err := os.ReadFile(path); err == nil && string(last) != setting && advice != "" {
		return cli.Usagef("%s. Start without the flag; %s", RetentionWarning, advice)
	}
	if writeFile(path, setting) != nil {
		_ = os.Remove(path) // an outdated record could stop a later start
	}
	if advice != "" {
		r.Warn(advice)
	}
	return nil
}

// awaitRetention returns the tiers of the cluster. The member's own state may lack a recent change.
func awaitRetention(ctx context.Context, srv *server.Server) (window.Tiers, error) {
	for srv.Node().CatchUp(ctx, window.Linearizable) != nil { // as during an election
		select {
		case <-time.After(time.Second):
		case <-srv.Done():
			return nil, srv.Err()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	tiers, _, _, err := srv.Node().Store().Retention(nil)
	return tiers, err
}
