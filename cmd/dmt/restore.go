package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/shell"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

type restoreArgs struct {
	file, dir string
	raftfsm.RestoreOptions
}

func newRestoreCmd(s cli.Streams) *cobra.Command {
	a := &restoreArgs{}
	cmd := &cobra.Command{
		Use:   "restore FILE --dir DIR",
		Short: "Make a cluster of a backup",
		Long: `Restore makes DIR the data directory of a member that is a cluster of its own and
holds all that the backup does. The cluster gets as many members as you like: start
this one, then others with empty directories and --join.

It keeps the id of the cluster, so that clients go on with it: what they could not
send they send now, and what the backup holds already is counted once. For a copy
beside a cluster that is still in use, take --new-cluster: clients of the one are
refused by the other.

The backup is checked first, every page and record. One that is damaged, or a
directory that holds a member, is refused, and nothing is changed. A restore that
was interrupted is done again with the same command; where DIR held no member, none
is started there before. A backup of an earlier release stays as it is, but DIR gets
the current layout, which that release cannot open.

The clock of the cluster jumps from the backup's to the present. What is past its
retention by then expires a day later, or with "dmt clock accept"; "dmt retention set"
keeps it for longer.

Tokens return to their state in the backup, so a token that was revoked since is
valid again. Restore lists the valid ones.

A cluster that runs is not restored in place: stop all its members, restore one of
them with --force, delete the directories of the others and let them join.`,
		Example: "  dmt restore dmt-2026-11-23.db --dir dmt-data\n  dmt restore dmt-2026-11-23.db --dir drill --new-cluster",
		Args:    cli.Exactly("FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.Required(cmd, "dir"); err != nil {
				return err
			}
			a.file = args[0]
			return runRestore(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "", "data `directory` to make")
	f.StringVar(&a.ID, "id", "", "`name` of the member (default: that of the member it replaces, or a random one)")
	f.BoolVar(&a.NewCluster, "new-cluster", false, "give the cluster an id of its own")
	f.BoolVar(&a.Force, "force", false, "delete the member that the directory holds")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runRestore(ctx context.Context, s cli.Streams, a *restoreArgs) error {
	lines := cli.ProgressLines{Streams: s}
	a.Progress = func(n uint64) { lines.Say(a.file, cli.Grouped(n)+" records checked") }
	a.Logger = cli.ProgressLogger(s)
	cli.AnnounceConversion(s, a.file)
	r, err := raftfsm.Restore(ctx, a.file, a.dir, a.RestoreOptions)
	if errors.Is(err, raftfsm.ErrNotEmpty) {
		return cli.Failuref("%w; take another directory, or --force to delete what it holds", err)
	}
	if err != nil {
		return cli.DirError(err)
	}
	if r.Again {
		cli.Say(s.Err, "a restore into %s was interrupted; this one has begun anew", a.dir)
	}
	cli.Say(s.Err, "%s", tokenWarning(r.Tokens, "the backup", time.Now()))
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
