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
	cli.Asker
	dir string
	all bool
}

func newCompactCmd(s cli.Streams) *cobra.Command {
	a := &compactArgs{}
	cmd := &cobra.Command{
		Use:   "compact",
		Short: "Give back the disk space that a database file no longer needs",
		Long: `Compact copies what the database file of a member holds into a new file, which
takes its place. It compacts the member at --addr, with --all every member of the
cluster, one after another. Questions and writes go on meanwhile; a member writes
nothing else to its file until the copy is done, and a leader refuses values for a
while if more come in than it holds in memory. The copy needs as much free disk as
the file holds, beside what every member must have free anyway.

It is rarely needed: freed space is used again, and a member that starts with a
file that is more than half empty compacts it.

With --dir compact does the same for a member that does not run, and to its log,
which cannot be compacted otherwise. It migrates a directory of an earlier release,
as "dmt serve" does: that release cannot start on it afterwards.`,
		Example: "  dmt compact --all\n  dmt compact --addr 127.0.0.1:7171\n  dmt compact --dir dmt-data",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runCompact(cmd.Context(), s, a) },
	}
	a.Asker.Flags(cmd)
	a.Slow(cmd)
	cmd.Flags().StringVar(&a.dir, "dir", "", "compact the files in this data `directory` of a member that does not run")
	cmd.Flags().BoolVar(&a.all, "all", false, "compact every member, one after another")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runCompact(ctx context.Context, s cli.Streams, a *compactArgs) error {
	if a.dir != "" && a.all {
		return cli.Usagef("--dir: is for one member that does not run, --all for those that do")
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
	if raftfsm.NeedsMigration(a.dir) { // CompactDir would do it in silence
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

// compactMembers compacts one member, or all of them: the leader last, so that it is
// the one that leads for as long as it can.
func compactMembers(ctx context.Context, s cli.Streams, a *compactArgs, add func(member, file string, c raftfsm.Compaction)) error {
	addrs := a.Addrs[:1]
	if a.all {
		err := a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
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
		cli.Say(s.Err, "compacting %s only; --all is for all members", addrs[0])
	}
	var failed error // one that does not answer keeps no other from it
	for _, addr := range addrs {
		at := a.Connection
		at.Addrs = []string{addr}
		err := at.Ask(ctx, func(ctx context.Context, c *client.Client) error {
			done, err := c.Compact(ctx)
			if err == nil {
				add(done.ID, "state", raftfsm.Compaction{Before: done.Before, After: done.After, Took: done.Took})
				cli.Say(s.Err, "%s: %s", done.ID, shrunk(done.Before, done.After))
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

// shrunk writes how a number of bytes shrank.
func shrunk(before, after int64) string {
	return fmt.Sprintf("%s before, %s after", cli.Size(before), cli.Size(after))
}
