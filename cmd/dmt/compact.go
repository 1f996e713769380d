package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
)

type compactArgs struct {
	cli.RequestFlags
	dir string
	all bool
}

func newCompactCmd(s cli.Streams) *cobra.Command {
	a := &compactArgs{}
	cmd := &cobra.Command{
		Use:   "compact",
		Short: "Reclaim unused disk space from a member's state file",
		Long: `Compact rewrites a member's state file without its free space. It compacts the member at
--addr, or with --all every member in turn.

Queries and writes continue, but the member does not flush until the copy is complete. A
leader whose memory buffer fills up in that time rejects writes temporarily. The copy
needs free disk space equal to the data in the file, on top of --min-free-disk.

Compaction is rarely needed. Free space is reused, and a member compacts its file at
startup if more than half of it is free.

With --dir, compact works on a stopped member and also compacts its Raft log, which
cannot be done online. Like "dmt serve", it migrates a directory from an earlier
release; that release cannot use the directory afterwards.`,
		Example: "  dmt compact --all\n  dmt compact --addr 127.0.0.1:7171\n  dmt compact --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runCompact(cmd.Context(), s, a) },
	}
	a.RequestFlags.Flags(cmd)
	a.UseLongTimeout(cmd)
	cmd.Flags().StringVar(&a.dir, "dir", "", "compact this data `directory` of a stopped member")
	cmd.Flags().BoolVar(&a.all, "all", false, "compact every member in turn")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runCompact(ctx context.Context, s cli.Streams, a *compactArgs) error {
	if a.dir != "" && a.all {
		return cli.Usagef("--dir: cannot be combined with --all, which is for running members")
	}
	t := cli.Table{Header: []string{"member", "file", "bytes_before", "bytes_after", "took"}}
	var list []proto.Message
	add := func(member, file string, c raftfsm.Compaction) {
		t.Add(member, file, a.Bytes(c.Before), a.Bytes(c.After), fmt.Sprint(c.Took.Round(time.Millisecond)))
		list = append(list, &dmtv1.CompactResponse{Id: member, File: file, Done: true, BytesBefore: c.Before, BytesAfter: c.After, TookMs: c.Took.Milliseconds()})
	}
	var err error
	if a.dir != "" {
		err = compactDir(ctx, s, a, add)
	} else {
		err = compactMembers(ctx, s, a, add)
	}
	if len(list) == 0 {
		return err
	}
	if writeErr := a.WriteList(s.Out, t, "compacted", list); writeErr != nil {
		return writeErr
	}
	return err
}

func compactDir(ctx context.Context, s cli.Streams, a *compactArgs, add func(member, file string, c raftfsm.Compaction)) error {
	// Migrate the file here, to show progress. raftfsm.CompactDir would migrate it silently.
	if raftfsm.NeedsMigration(a.dir) {
		if err := storage.Migrate(ctx, stateFile(a.dir), cli.ProgressLogger(s)); err != nil {
			return cli.DirError(err)
		}
	}
	r, err := raftfsm.CompactDir(a.dir)
	if err != nil {
		return cli.DirError(err)
	}
	add(r.ID, "state", r.State)
	add(r.ID, "log", r.Log)
	return nil
}

// compactMembers compacts the first member in --addr, or with --all every member. The leader comes
// last, so that it keeps its leadership for as long as possible.
func compactMembers(ctx context.Context, s cli.Streams, a *compactArgs, add func(member, file string, c raftfsm.Compaction)) error {
	addrs := a.Addrs[:1]
	if a.all {
		err := a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
			st, err := c.Status(ctx)
			if err != nil {
				return err
			}
			addrs = nil
			for _, m := range st.Members {
				if !m.Leader {
					addrs = append(addrs, m.Address)
				}
			}
			if st.LeaderAddress != "" {
				addrs = append(addrs, st.LeaderAddress)
			}
			return nil
		})
		if err != nil {
			return err
		}
	} else if len(a.Addrs) > 1 {
		cli.Notef(s.Err, "compacting only %s; use --all to compact every member", addrs[0])
	}
	var failed error // a failure on one member does not stop the others
	for _, addr := range addrs {
		at := a.Connection
		at.Addrs = []string{addr}
		err := at.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
			done, err := c.Compact(ctx)
			if err == nil {
				add(done.ID, "state", raftfsm.Compaction{Before: done.Before, After: done.After, Took: done.Took})
				cli.Notef(s.Err, "%s: %s", done.ID, formatSizeChange(done.Before, done.After))
			}
			return err
		})
		if err != nil {
			failed = errors.Join(failed, fmt.Errorf("member at %s: %w", addr, err))
		}
		if ctx.Err() != nil {
			break
		}
	}
	return failed
}

// formatSizeChange formats a file's size before and after compaction.
func formatSizeChange(before, after int64) string {
	return fmt.Sprintf("%s before, %s after", cli.Size(before), cli.Size(after))
}
