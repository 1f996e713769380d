package datacmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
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

// NewCompact returns the command "dmt compact".
func NewCompact(s cli.Streams) *cobra.Command {
	a := &compactArgs{}
	cmd := &cobra.Command{
		Use:   "compact",
		Short: "Reclaim unused disk space, and erase the names of deleted data",
		Long: `Compact rewrites a member's state file and Raft log without their free space. It compacts the
member at --addr, or with --all every member in turn.

It also erases the names of the metrics, label sets and nodes whose values have all been
deleted, and counts the deleted names that must stay. For that, it waits for running deletes,
truncates the log after any delete, and removes the file state.db.damaged that a repair has
left. If a member may still hold erased names, because there is no leader or a member is
absent, the command says so, and fails with --all.

Queries and writes continue, but the member does not flush until the copy is complete. A
leader whose memory buffer fills up in that time rejects writes temporarily. The copy
needs free disk space equal to the data in the file, on top of --min-free-disk. The command
waits as long as the member makes progress. If it gives up or is interrupted, the member
continues.

Disk space rarely needs a compaction. Free space is reused, and a member compacts its file at
startup if more than half of it is free. The reported sizes omit the unwritten end of the
state file, so "ls -l" may show about 16 MiB more.

With --dir, compact works on a stopped member, and erases no names. Like "dmt serve", it
migrates a directory of an older layout; the release that wrote it cannot use it afterwards.`,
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

	compact := compactMembers
	if a.dir != "" {
		compact = compactDir
	}
	files, err := compact(ctx, s, a)
	if len(files) == 0 {
		return err
	}

	t := cli.Table{Header: []string{"member", "file", "bytes_before", "bytes_after", "took"}}
	var list []proto.Message
	for _, f := range files {
		took := time.Duration(f.GetTookMs()) * time.Millisecond
		t.Add(f.GetId(), f.GetFile(), a.Bytes(f.GetBytesBefore()), a.Bytes(f.GetBytesAfter()), took.String())
		list = append(list, f)
	}
	if writeErr := a.WriteList(s.Out, t, "compacted", list); writeErr != nil {
		return writeErr
	}
	return err
}

// compactDir compacts a stopped member, and returns a result for each file.
func compactDir(ctx context.Context, s cli.Streams, a *compactArgs) ([]*dmtv1.CompactResponse, error) {
	var r raftfsm.DirCompaction
	err := a.stall.RunOffline(ctx, s, func(ctx context.Context, op *cli.Operation) (err error) {
		defer op.WatchDir(a.dir)()

		// Migrate the file here, to show progress. raftfsm.CompactDir would migrate it silently.
		if raftfsm.NeedsMigration(a.dir) {
			if err := storage.Migrate(ctx, stateFile(a.dir), cli.ProgressLogger(s)); err != nil {
				return dirError(err)
			}
		}

		if r, err = raftfsm.CompactDir(a.dir); err != nil {
			return dirError(err)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}

	cli.Notef(s.Err, `the names of deleted data stay; to erase them, start the member and run "dmt compact --all"`)
	describe := func(file string, c raftfsm.Compaction) *dmtv1.CompactResponse {
		return &dmtv1.CompactResponse{Id: r.ID, File: file, Done: true, BytesBefore: c.Before, BytesAfter: c.After, TookMs: c.Took.Milliseconds()}
	}
	return []*dmtv1.CompactResponse{describe("state", r.State), describe("log", r.Log)}, nil
}

// compactMembers compacts the first member in --addr, or with --all every member, and returns a result for each
// file. A failure on one member does not stop the others.
func compactMembers(ctx context.Context, s cli.Streams, a *compactArgs) (files []*dmtv1.CompactResponse, _ error) {
	addrs, err := listMembersToCompact(ctx, s, a)
	if err != nil {
		return nil, err
	}

	var failures []error
	fail := func(addr string, err error) { failures = append(failures, fmt.Errorf("member at %s: %w", addr, err)) }
	var doneAddrs []string
	var results []*dmtv1.CompactResponse
	for _, addr := range addrs {
		res, err := compactMember(ctx, s, a, addr, 0)
		if err != nil {
			fail(addr, err)
			if ctx.Err() != nil {
				break
			}
			continue
		}

		doneAddrs = append(doneAddrs, addr)
		results = append(results, res)
		cli.Notef(s.Err, "%s: %s", res.GetId(), formatSizeChange(res.GetBytesBefore(), res.GetBytesAfter()))
		if size := res.GetDamagedBytesRemoved(); size > 0 {
			cli.Notef(s.Err, "%s: removed group-0/state.db.damaged (%s)", res.GetId(), cli.Size(size))
		}
	}

	// A snapshot or a repair from a member that was compacted later brings the names back.
	for i, res := range results {
		if len(addrs) == 1 || len(failures) > 0 || res.GetErasure() == nil {
			continue
		}
		if now, err := compactMember(ctx, s, a, doneAddrs[i], res.GetRun()); err != nil {
			fail(doneAddrs[i], err)
		} else {
			res.Incomplete = now.GetIncomplete()
		}
	}

	noteErasure(s.Err, results)
	for _, res := range results {
		files = append(files, res)
		if log := res.GetLog(); log != nil {
			res.Log = nil // it has a row of its own
			files = append(files, log)
		}

		if res.GetIncomplete() == "" {
			continue
		}
		incomplete := fmt.Errorf("%s may still hold deleted names: %s", res.GetId(), res.GetIncomplete())
		if a.all {
			failures = append(failures, incomplete)
		} else {
			cli.Notef(s.Err, "warning: %v", incomplete)
		}
	}

	if a.all && len(failures) > 0 && ctx.Err() == nil {
		failures = append(failures, errors.New(`deleted names may stay on disk until "dmt compact --all" succeeds`))
	}
	return files, errors.Join(failures...)
}

// listMembersToCompact returns their addresses. The leader comes last, so that it keeps its leadership for as long as
// possible.
func listMembersToCompact(ctx context.Context, s cli.Streams, a *compactArgs) (addrs []string, _ error) {
	if !a.all {
		if len(a.Addrs) > 1 {
			cli.Notef(s.Err, "compacting only %s; use --all to compact every member", a.Addrs[0])
		}
		return a.Addrs[:1], nil
	}

	err := a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, cancel := context.WithTimeout(ctx, a.stall.Timeout)
		defer cancel()
		st, err := c.WriteStatus(ctx)
		if err != nil {
			return err
		}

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
	return addrs, err
}

// compactMember compacts the member at addr, and shows its progress. With the run of an earlier result, it only
// fetches that result again.
func compactMember(ctx context.Context, s cli.Streams, a *compactArgs, addr string, run uint64) (*dmtv1.CompactResponse, error) {
	at := a.Connection
	at.Addrs = []string{addr}

	var done *dmtv1.CompactResponse
	err := a.stall.Run(ctx, s, func(ctx context.Context, op *cli.Operation) error {
		return at.WithClient(ctx, func(ctx context.Context, c *client.Client) (err error) {
			done, err = clienthook.Of(c).Compact(ctx, run, compactionReporter(op, addr))
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return done, nil
}

// noteErasure prints how many names the compactions have erased, and which deleted names stay.
func noteErasure(w io.Writer, results []*dmtv1.CompactResponse) {
	// Each compaction begins with an erasure for the whole cluster. A name that one of them has kept is on that member.
	var total dmtv1.Erasure
	for _, res := range results {
		e := res.GetErasure()
		total.LabelSets += e.GetLabelSets()
		total.Nodes += e.GetNodes()
		total.KeptLabelSetsWithValues = max(total.KeptLabelSetsWithValues, e.GetKeptLabelSetsWithValues())
		total.KeptNodesWithValues = max(total.KeptNodesWithValues, e.GetKeptNodesWithValues())
		total.KeptQuarantined = max(total.KeptQuarantined, e.GetKeptQuarantined())
		total.KeptWritten = max(total.KeptWritten, e.GetKeptWritten())
	}

	if total.LabelSets+total.Nodes > 0 {
		cli.Notef(w, "erased the names of %s and %s", cli.Count(total.LabelSets, "label set"), cli.Count(total.Nodes, "node"))
	}

	noteKept := func(count uint64, noun, cause string) {
		if count > 0 {
			cli.Notef(w, "kept %s %s, and compact again", cli.Count(count, noun), cause)
		}
	}
	noteKept(total.KeptLabelSetsWithValues, "label set", "with values outside a delete; to erase a name, delete it without a window or --node")
	noteKept(total.KeptNodesWithValues, "node", "with values outside a delete; to erase a name, delete the node in every metric without a window")
	noteKept(total.KeptQuarantined, "deleted name", `that a quarantine holds; find it with "dmt quarantine", end it with "dmt release"`)
	noteKept(total.KeptWritten, "deleted name", "that a sender still uses; to erase it, stop the sender, delete it without a window")
}

// compactionReporter returns a callback that reports a change in the member's state as progress.
func compactionReporter(op *cli.Operation, addr string) func(*dmtv1.CompactResponse) {
	var previous *dmtv1.CompactResponse
	return func(r *dmtv1.CompactResponse) {
		switch {
		case r.GetBytesCopied() != previous.GetBytesCopied():
			op.Report(addr, cli.Size(r.GetBytesCopied())+" copied")
		case r.GetNamesErased() != previous.GetNamesErased():
			op.Report(addr, cli.Count(r.GetNamesErased(), "name")+" erased")
		case r.GetRemovalBacklog() != previous.GetRemovalBacklog():
			op.Report(addr, "waiting for deletes, "+cli.Count(r.GetRemovalBacklog(), "label set")+" left")
		}
		previous = r
	}
}

// formatSizeChange formats a file's size before and after compaction.
func formatSizeChange(before, after int64) string {
	return fmt.Sprintf("%s before, %s after", cli.Size(before), cli.Size(after))
}
