// Package removalcmd implements the commands that remove or hide values, with their previews: "dmt delete",
// "dmt quarantine" and "dmt release".
package removalcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/window"
)

type deleteArgs struct {
	cli.RequestFlags
	request dmtv1.DeleteRequest
	confirmFlags
}

// NewDelete returns the command "dmt delete".
func NewDelete(s cli.Streams) *cobra.Command {
	a := &deleteArgs{}
	cmd := &cobra.Command{
		Use:   "delete METRIC|SELECTOR",
		Short: "Delete a metric's values, optionally by node or time",
		Long: `Delete permanently removes the stored values of METRIC on every member. Queries then
behave as if those values had never been sent. Values that arrive later are ingested as
usual.

--node and the window flags limit the deletion; without them the whole metric is
deleted, and its quarantines end. If METRIC also matches label sets with further labels,
end it with * to take them, as in 'paths_us{*}', or with "only" to leave them. An
exception such as env!="prod" is rejected unless each of its alternatives spares a label
set that the other conditions and --node select.

The prompt and --dry-run show the label sets, the window and the number of values that
will be deleted. Scripts can set a limit with --max-values.

Deleting a node's older values can permanently lower the resolution of all nodes. The
prompt names such spans. With --yes, the delete is rejected unless it has
--allow-coarsening.

A time without a zone is local, unless --tz names a zone. With --yes, such a time needs
--tz, unless the local zone is UTC all year.

The window must start and end on bucket boundaries. Otherwise it is rejected, and the
error suggests the nearest valid window. --align outward and --last use that window
automatically.

--node takes a name or a glob. An existing name without * or ? selects only that node.
Nodes that match a glob are listed before the prompt; --dry-run lists them and exits.
Scripts that pass names should add --node-syntax literal.

Delete asks for confirmation on a terminal; scripts must pass --yes. docs/deleting.md
explains the effect on fleet-wide results, and how far back single nodes can be deleted.`,
		Example: `  dmt delete latency_us --node web-7 --last 1h
  dmt delete latency_us --node 'canary-*' --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --yes
  dmt delete latency_us --from 2026-11-23T09:00 --to 2026-11-23T10:00
  dmt delete latency_us --node web-7 --last 10m --max-values 5000 --yes
  dmt delete latency_ms --yes
  dmt delete 'paths_us{*}' --yes`,
		Args: cli.ExactArgs("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runDelete(cmd.Context(), s, a)
		},
	}
	r := &a.request
	querycmd.WindowFlags(cmd, &a.Times, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	querycmd.AlignFlag(cmd, &r.Align, "", "strict", "outward")
	a.confirmFlags.addFlags(cmd, &r.AllowCoarsening)
	a.RequestFlags.Flags(cmd)
	return cmd
}

func runDelete(ctx context.Context, s cli.Streams, a *deleteArgs) error {
	r := &a.request
	if _, err := window.ParseSelector(r.GetMetric()); err != nil {
		return err
	}
	r.WholeMetric = clearNodePatternsIfAllMatch(r) && r.GetLast() == "" && r.GetFrom() == "" && r.GetTo() == ""

	now := time.Now()
	if err := a.resolveWindow(&a.Times, now); err != nil {
		return err
	}
	d, err := api.DeletionFromProto(r, now)
	if err != nil {
		return err
	}
	if !a.canConfirm(s) {
		return cli.Usagef("no terminal for confirmation: pass --yes to delete")
	}
	command := removal{Deletion: d, kind: clienthook.Delete, now: now}
	if proceed, err := a.confirm(ctx, s, &a.RequestFlags, &command); !proceed {
		return err
	}
	deletion := toClientDeletion(command.Deletion)
	return a.WithClient(ctx, func(_ context.Context, c *client.Client) error {
		return runRemoval(ctx, s, c, a.Timeout, func(ctx context.Context) error {
			done, matches, err := clienthook.Of(c).Delete(ctx, clienthook.Deletion(deletion))
			if err != nil {
				return err
			}
			if done.GetAside() > 0 {
				cli.Notef(s.Err, "also deleted %d quarantined values", done.GetAside())
			}
			return printAffectedCounts(s, &a.Output, "deleted", deletion.Metric, done, matches)
		})
	})
}

// removalPollInterval is the time between two requests for the progress of deletes and quarantines.
const removalPollInterval = time.Second

// runRemoval calls request, which sends a delete, quarantine or release. The cluster makes it wait for an
// earlier one of the same name, so the timeout begins again whenever the cluster has made progress.
func runRemoval(ctx context.Context, s cli.Streams, c *client.Client, timeout time.Duration, request func(context.Context) error) error {
	err := (&cli.StallLimit{Timeout: timeout}).Run(ctx, s, func(ctx context.Context, op *cli.Operation) error {
		pollCtx, cancel := context.WithCancel(ctx)
		var backlog uint64
		defer progress.Every(removalPollInterval, func() {
			// Without a status there is no progress, and the request reports the cause. Unlike Status,
			// WriteStatus follows the request to another member.
			if status, err := c.WriteStatus(pollCtx); err == nil && status.PendingRemovals != backlog {
				backlog = status.PendingRemovals
				op.Report("waiting", DescribeBacklog(backlog))
			}
		})()
		defer cancel()

		// Without a deadline, the client would give up after its own default timeout.
		ctx, cancelRequest := context.WithTimeout(ctx, cli.NoTimeout)
		defer cancelRequest()
		return request(ctx)
	})

	return explainAbandonedRemoval(err)
}

// explainAbandonedRemoval adds advice to the error of a stall or an interrupt. Neither cancels a command that the
// cluster has received.
func explainAbandonedRemoval(err error) error {
	const advice = "the command may still take effect, and can be repeated"
	switch {
	case cli.IsStall(err):
		return fmt.Errorf("%w; %s", err, advice)
	case errors.Is(err, context.Canceled):
		return cli.Failuref("interrupted; %s", advice)
	}
	return err
}

// DescribeBacklog describes the work that unfinished commands have left.
func DescribeBacklog(labelSets uint64) string {
	return cli.WithThousands(labelSets) + " label sets are left to a delete, quarantine or release"
}

// clearNodePatternsIfAllMatch reports whether the --node patterns of r select every node. If they
// do, it removes them from r.
func clearNodePatternsIfAllMatch(r *dmtv1.DeleteRequest) (all bool) {
	syntax, err := window.ParseNodeSyntax(r.GetNodeSyntax())
	if err != nil {
		return false // api.DeletionFromProto rejects the invalid syntax
	}
	if all, err = syntax.Check(r.GetNodes()); err != nil || !all {
		return false
	}
	// Keep the patterns if one is malformed. It may be the name of a node, which only the cluster
	// can check.
	if _, err := window.CompileNodes(r.GetNodes()); err == nil {
		r.Nodes = nil
	}
	return true
}

func toClientDeletion(d api.Deletion) client.Deletion {
	return client.Deletion{
		Metric: string(d.Metric), Nodes: d.Nodes, NodeSyntax: d.NodeSyntax,
		Span: d.Span, Outward: d.Align == window.Outward, AllowCoarsening: d.AllowCoarsening,
	}
}

// printAffectedCounts prints the nodes, rows and values affected by a delete, quarantine or release.
func printAffectedCounts(s cli.Streams, o *cli.Output, verb, metric string, done api.RemovalResponse, matches []window.NodeMatch) error {
	querycmd.NoteMatches(s.Err, "--node", matches)
	if done.GetUncounted() {
		cli.Notef(s.Err, `%s; the number of affected values is unknown. Queries of the name wait while "dmt status" shows "removing"`, verb)
	}
	for _, l := range done.GetLost() {
		cli.Notef(s.Err, "from %s to %s, fleet-wide data now has a resolution of %s", o.Time(l.GetFrom().GetSeconds()), o.Time(l.GetTo().GetSeconds()), l.GetWidth())
	}

	counts := []string{fmt.Sprint(done.GetNodes()), fmt.Sprint(done.GetRows()), fmt.Sprint(done.GetValues())}
	if done.GetUncounted() && o.Format == "table" { // programs expect numbers in CSV
		counts = []string{"-", "-", "-"}
	}

	t := cli.Table{Header: []string{"metric", "from", "to", "nodes", "rows", "values"}}
	t.AddRow(cli.Text(metric).Numbers(o.End(api.TimeOrZero(done.GetFrom())), o.End(api.TimeOrZero(done.GetTo()))).Numbers(counts...))
	return o.Write(s.Out, t, done)
}
