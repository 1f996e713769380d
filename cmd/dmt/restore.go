package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

type restoreArgs struct {
	file, dir string
	raftfsm.RestoreOptions
}

func newRestoreCmd(s cli.Streams) *cobra.Command {
	a := &restoreArgs{}
	cmd := &cobra.Command{
		Use:   "restore FILE --dir DIR",
		Short: "Create a cluster from a backup",
		Long: `Restore creates DIR as the data directory of a one-member cluster with the contents of
the backup. To add members, start this one, then start the others with empty directories
and --join.

The cluster keeps its ID, so existing clients continue to work. They send their pending
batches, and batches that are already in the backup are counted once. To run a copy
alongside the original cluster, use --new-cluster; each cluster then rejects the other's
clients.

Every page and record of the backup is verified first. If the backup is corrupt or DIR
already contains a member, nothing is changed. To finish an interrupted restore, repeat
the command; if DIR was empty before, no member can start there until then. A backup
from an earlier release is not modified, but DIR gets the current layout, which that
release cannot open.

The log clock jumps from the time of the backup to the present. Data that is then past
its retention expires a day later, or after "dmt clock accept". Use "dmt retention set"
to keep it longer.

Tokens return to their state in the backup, so a token revoked since then is valid
again. Restore lists the valid tokens.

A running cluster cannot be restored in place. Stop all members, restore one with
--force, delete the directories of the others, and let them rejoin.`,
		Example: "  dmt restore dmt-2026-11-23.db --dir dmt-data\n  dmt restore dmt-2026-11-23.db --dir drill --new-cluster",
		Args:    cli.ExactArgs("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.RequireFlag(cmd, "dir"); err != nil {
				return err
			}
			a.file = args[0]
			return runRestore(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "", "data `directory` to create")
	f.StringVar(&a.ID, "id", "", "member `name` (default: the name of the replaced member, or a random one)")
	f.BoolVar(&a.NewCluster, "new-cluster", false, "give the cluster a new ID")
	f.BoolVar(&a.Force, "force", false, "overwrite an existing member in the directory")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRestore(ctx context.Context, s cli.Streams, a *restoreArgs) error {
	lines := cli.ProgressLines{Streams: s}
	a.Progress = func(n uint64) { lines.Update(a.file, cli.WithThousands(n)+" records checked") }
	a.Logger = cli.ProgressLogger(s)
	cli.AnnounceConversion(s, a.file)
	r, err := raftfsm.Restore(ctx, a.file, a.dir, a.RestoreOptions)
	if errors.Is(err, raftfsm.ErrNotEmpty) {
		return cli.Failuref("%w; use another directory, or --force to overwrite it", err)
	}
	if err != nil {
		return cli.DirError(err)
	}
	if r.Again {
		cli.Notef(s.Err, "an earlier restore into %s was interrupted; started over", a.dir)
	}
	cli.Notef(s.Err, "%s", validTokensWarning(r.Tokens, "the backup", time.Now()))
	var t cli.Table
	t.Add("member", r.ID)
	t.Add("cluster", r.State.Cluster.ID)
	t.Add("holds", fmt.Sprintf("everything up to log entry %d, of %s", r.State.Index, time.UnixMilli(r.State.ClockMs).Local().Format("2006-01-02 15:04:05 -0700")))
	if err := t.WriteFields(s); err != nil {
		return err
	}
	_, err = fmt.Fprint(s.Out, cli.Printable(fmt.Sprintf(`
next:
  1. dmt serve --dir %s --addr HOST:PORT
  2. for each other member, with an empty directory: dmt serve --dir NEW --join HOST:PORT
  3. dmt verify --addr HOST:PORT
`, shell.Quote(a.dir))))
	return err
}

// validTokensWarning returns a warning that lists the valid tokens after a restore or recovery.
// Both operations return the cluster to an earlier state, and so may revive revoked tokens.
// restorePoint is a phrase that describes the time of that state.
func validTokensWarning(list []storage.Token, restorePoint string, now time.Time) string {
	const reset = `"dmt token reset --dir DIR" creates an admin token`
	if len(list) == 0 {
		return fmt.Sprintf("warning: this cluster has no tokens and requires none, even if some were created after %s; %s", restorePoint, reset)
	}
	valid := func(expiresMs int64) bool { return expiresMs == 0 || now.UnixMilli() < expiresMs }
	var names []string
	for _, t := range list {
		if valid(t.ExpiresMs) && slices.ContainsFunc(t.Secrets, func(s storage.Secret) bool { return valid(s.ExpiresMs) }) {
			names = append(names, fmt.Sprintf("%s (%s)", t.Name, t.Role))
		}
	}
	if len(names) == 0 {
		return fmt.Sprintf("warning: all tokens have expired, and those created after %s are gone; %s", restorePoint, reset)
	}
	return fmt.Sprintf("warning: these tokens are valid, even if they were revoked or rotated after %s: %s\n"+
		"Revoke or rotate such tokens again. Newer tokens and secrets are gone; %s.", restorePoint, strings.Join(names, ", "), reset)
}
