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
	stall cli.StallLimit
	dir   string
	all   bool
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
needs free disk space equal to the data in the file, on top of --min-free-disk. The command
waits as long as the copy grows. If it gives up or is interrupted, the member continues.

Compaction is rarely needed. Free space is reused, and a member compacts its file at
startup if more than half of it is free. The reported sizes omit the unwritten end of a
file, so "ls -l" may show about 16 MiB more.

With --dir, compact works on a stopped member and also compacts its Raft log, which
cannot be done online. Like "dmt serve", it migrates a directory of an older
layout; the release that wrote it cannot use it afterwards.`,
		Example: "  dmt compact --all\n  dmt compact --addr 127.0.0.1:7171\n  dmt compact --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runCompact(cmd.Context(), s, a) },
	}
	a.RequestFlags.Flags(cmd)
	a.RemoveDefaultTimeout(cmd)
	a.stall.Flags(cmd)
	cmd.Flags().StringVar(&a.dir, "dir", "", "compact this data `directory` of a stopped member")
	cmd.Flags().BoolVar(&a.all, "all", false, "compact every member in turn")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runCompact(ctx context.Context, s cli.Streams, a *compactArgs) error {
	if a.dir != "" && a.all {
		return cli.BadFlagf("dir", "cannot be combined with --all, which is for running members")
	}
	if err := a.stall.Validate(); err != nil {
		return err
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
	var r raftfsm.DirCompaction
	err := a.stall.RunOffline(ctx, s, func(ctx context.Context, op *cli.Operation) (err error) {
		defer op.WatchDir(a.dir)()

		// Migrate the file here, to show progress. raftfsm.CompactDir would migrate it silently.
		if raftfsm.NeedsMigration(a.dir) {
			if err := storage.Migrate(ctx, stateFile(a.dir), cli.ProgressLogger(s)); err != nil {
				return cli.DirError(err)
			}
		}

		if r, err = raftfsm.CompactDir(a.dir); err != nil {
			return cli.DirError(err)
		}
		return nil
	})
	if err != nil {
		return err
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
			ctx, cancel := context.WithTimeout(ctx, a.stall.Timeout)
			defer cancel()
			st, err := c.WriteStatus(ctx)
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
		if done, err := compactMember(ctx, s, a, addr); err != nil {
			failed = errors.Join(failed, fmt.Errorf("member at %s: %w", addr, err))
		} else {
			add(done.ID, "state", raftfsm.Compaction{Before: done.Before, After: done.After, Took: done.Took})
			cli.Notef(s.Err, "%s: %s", done.ID, formatSizeChange(done.Before, done.After))
		}
		if ctx.Err() != nil {
			break
		}
	}
	return failed
}

// compactMember compacts the member at addr, and shows its progress.
func compactMember(ctx context.Context, s cli.Streams, a *compactArgs, addr string) (client.Compaction, error) {
	at := a.Connection
	at.Addrs = []string{addr}

	var done client.Compaction
	err := a.stall.Run(ctx, s, func(ctx context.Context, op *cli.Operation) error {
		return at.WithClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
			done, err = c.CompactWithProgress(ctx, compactionReporter(op, addr))
			return err
		})
	})
	if err != nil {
		return client.Compaction{}, err
	}
	return done, nil
}

// compactionReporter returns a callback that reports a change in the size of the copy as progress.
func compactionReporter(op *cli.Operation, addr string) func(copiedBytes int64) {
	var previous int64
	return func(copiedBytes int64) {
		if copiedBytes != previous {
			op.Report(addr, cli.Size(copiedBytes)+" copied")
		}
		previous = copiedBytes
	}
}

// formatSizeChange formats a file's size before and after compaction.
func formatSizeChange(before, after int64) string {
	return fmt.Sprintf("%s before, %s after", cli.Size(before), cli.Size(after))
}
