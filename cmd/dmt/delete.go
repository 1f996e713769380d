package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

type deleteArgs struct {
	cli.Asker
	request dmtv1.DeleteRequest
	confirmation
}

func newDeleteCmd(s cli.Streams) *cobra.Command {
	a := &deleteArgs{}
	cmd := &cobra.Command{
		Use:   "delete METRIC|SELECTOR",
		Short: "Delete what was counted of a metric, of some nodes or some time",
		Long: `Delete removes what was counted of METRIC so far, on every member and for good.
Answers are then as if it had never been sent. --node and the window say what goes;
with neither it is the whole metric. A selector such as 'paths_us{*}' deletes the same
of every metric that it selects. Values that arrive later are counted.

A window must begin and end with a bucket, or is refused with the nearest one that can
be deleted; --align outward takes that one at once, and so does --last.

--node takes a name or a glob. An existing name without * and ? selects only that node.
The nodes that a glob matches are shown before the prompt; --dry-run only shows them.
Scripts that pass names should add --node-syntax literal.

On a terminal it asks first; scripts say --yes. docs/deleting.md describes what a
delete does to answers for all nodes together, and how far back single nodes can go.`,
		Example: `  dmt delete latency_us --node web-7 --last 1h
  dmt delete latency_us --node 'canary-*' --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --yes
  dmt delete latency_ms --yes
  dmt delete 'paths_us{*}' --yes`,
		Args: cli.Exactly("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.request.Metric = args[0]
			return runDelete(cmd.Context(), s, a)
		},
	}
	r := &a.request
	querycmd.WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	querycmd.AlignFlag(cmd, &r.Align, "", "strict", "outward")
	a.confirmation.flags(cmd)
	a.Asker.Flags(cmd)
	return cmd
}

func runDelete(ctx context.Context, s cli.Streams, a *deleteArgs) error {
	r := &a.request
	sel, err := window.ParseSelector(r.GetMetric())
	if err != nil {
		return err
	}
	_, one := sel.Metric()
	if !one { // what else is asked for is the same for each of them
		r.Metric = sel.Name()
	}
	r.WholeMetric = simplifyNodes(r) && r.GetLast() == "" && r.GetFrom() == "" && r.GetTo() == ""
	d, err := api.DeletionFromProto(r, time.Now())
	if err != nil {
		return err
	}
	if !a.canAsk(s) {
		return cli.Usagef("nobody to ask: say --yes to delete")
	}
	asked := d
	asked.Metric = window.Metric(sel.String())
	if proceed, err := a.confirm(ctx, s, &a.Asker, asked, question(asked)); !proceed {
		return err
	}
	deletion := deletionOf(d)
	if !one {
		return a.deleteAll(ctx, s, sel, deletion)
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithAnswer(ctx)
		done, err := c.Delete(ctx, deletion)
		if err != nil {
			return err
		}
		if done.Aside > 0 {
			cli.Say(s.Err, "%d values that were quarantined are deleted too", done.Aside)
		}
		return showTaken(s, &a.Output, "deleted", deletion.Metric, done, *answer)
	})
}

// simplifyNodes reports whether a request selects every node, and then removes its patterns.
// It keeps them if one is malformed: the cluster must refuse that unless it is a name.
func simplifyNodes(r *dmtv1.DeleteRequest) (all bool) {
	syntax, err := window.ParseNodeSyntax(r.GetNodeSyntax())
	if err != nil {
		return false // api.DeletionFromProto refuses it
	}
	if all, err = syntax.Check(r.GetNodes()); err != nil || !all {
		return false
	}
	if _, err := window.CompileNodes(r.GetNodes()); err == nil {
		r.Nodes = nil
	}
	return true
}

func deletionOf(d api.Deletion) client.Deletion {
	return client.Deletion{Metric: string(d.Metric), Nodes: d.Nodes, NodeSyntax: d.NodeSyntax, Span: d.Span, Outward: d.Align == window.Outward}
}

// deletesAtOnce is how many metrics are deleted at a time: the flushes that carry
// deletes out serve all that wait.
const deletesAtOnce = 64

// deleteAll deletes the same of every metric that a selector selects. Each of them may
// take as long as one alone. What it was is told for all of them together, with the
// most nodes that one had.
func (a *deleteArgs) deleteAll(ctx context.Context, s cli.Streams, sel window.Selector, d client.Deletion) error {
	c, err := a.Open()
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(ctx) }() // it has sent nothing
	if err := a.Reach(ctx, c); err != nil {
		return a.Where(err)
	}
	short, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	texts, err := deletionTexts(short, c, sel, d)
	if err != nil {
		return a.Where(err)
	}
	ctx, giveUp := context.WithCancelCause(ctx)
	defer giveUp(nil)
	var (
		mu      sync.Mutex // guards the two below
		sum     client.Deleted
		deleted int
		workers sync.WaitGroup
	)
	next := make(chan window.Metric)
	for range min(deletesAtOnce, len(texts)) {
		workers.Go(func() {
			for m := range next {
				one := d
				one.Metric = string(m)
				within, cancel := context.WithTimeout(ctx, a.Timeout)
				done, err := c.Delete(within, one)
				cancel()
				if err != nil {
					giveUp(fmt.Errorf("delete %s: %w", m, err))
					continue
				}
				mu.Lock()
				deleted++
				addDeleted(&sum, done, deleted == 1)
				mu.Unlock()
			}
		})
	}
	for _, m := range texts {
		select {
		case next <- m:
		case <-ctx.Done():
		}
	}
	close(next)
	workers.Wait()
	cli.Say(s.Err, "deleted from %d of %d metrics that %s selects", deleted, len(texts), sel)
	if ctx.Err() != nil {
		querycmd.NoteMatches(s.Err, "--node", sum.Matches)
		return a.Where(context.Cause(ctx))
	}
	m := &dmtv1.DeleteResponse{
		From: optionalTime(sum.From), To: optionalTime(sum.To), Values: sum.Values, Rows: sum.Rows, Nodes: int32(sum.Nodes),
		AppliedIndex: sum.AppliedIndex, Uncounted: sum.Uncounted, Matches: api.NodeMatchesToProto(sum.Matches),
	}
	if sum.Aside > 0 {
		m.Aside = proto.Uint64(sum.Aside)
	}
	return showTaken(s, &a.Output, "deleted", sel.String(), &sum, m)
}

// addDeleted adds the result for one metric to sum, which is empty if first is set.
func addDeleted(sum, done *client.Deleted, first bool) {
	sum.From, sum.To, sum.Nodes, sum.AppliedIndex = done.From, done.To, max(sum.Nodes, done.Nodes), max(sum.AppliedIndex, done.AppliedIndex)
	sum.Values, sum.Rows, sum.Aside, sum.Uncounted = sum.Values+done.Values, sum.Rows+done.Rows, sum.Aside+done.Aside, sum.Uncounted || done.Uncounted
	if first {
		sum.Matches = done.Matches
		return
	}
	sum.Matches = mergeMatches(sum.Matches, done.Matches)
}

// mergeMatches merges the matches of two metrics. A name stays only if it matches in neither.
// The count of a pattern is a lower bound if a list of names was cut off.
func mergeMatches(a, b []window.NodeMatch) (merged []window.NodeMatch) {
	for _, m := range a {
		i := slices.IndexFunc(b, func(o window.NodeMatch) bool { return o.Text == m.Text })
		if i < 0 && !m.Pattern {
			continue
		}
		if i >= 0 {
			names := slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.Names, b[i].Names))))
			m.AlsoName = m.AlsoName || b[i].AlsoName
			m.Count, m.Names = max(m.Count, b[i].Count, len(names)), names[:min(len(names), window.MaxMatchedNames)]
		}
		merged = append(merged, m)
	}
	return merged
}

// deletionTexts returns a text for each metric of sel, whose deletion stays within sel.
// From cluster format 2 on, a delete also covers metrics with further resource labels.
func deletionTexts(ctx context.Context, c *client.Client, sel window.Selector, d client.Deletion) ([]window.Metric, error) {
	if d.NodeSyntax == window.AutoNodes && slices.ContainsFunc(d.Nodes, window.AmbiguousNode) {
		// Refuse a malformed pattern once, even if sel selects no metric.
		if _, err := c.MatchNodes(ctx, d); err != nil {
			return nil, err
		}
	}
	infos, err := c.MetricsOf(ctx, sel.String(), window.Linearizable)
	if err != nil {
		return nil, err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	texts := make([]window.Metric, len(infos))
	for i, info := range infos {
		texts[i] = info.Metric
		if storage.ClusterFormat(status.ClusterFormat) < storage.ClusterFormat2 {
			continue
		}
		if texts[i], err = sel.Narrow(info.Metric); err != nil {
			return nil, fmt.Errorf("delete %s: %w; use a selector with fewer labels", info.Metric, err)
		}
	}
	return texts, nil
}

// showTaken shows what was taken out of a metric, or put back.
func showTaken(s cli.Streams, o *cli.Output, what, metric string, done *client.Deleted, m proto.Message) error {
	querycmd.NoteMatches(s.Err, "--node", done.Matches)
	if done.Uncounted {
		cli.Say(s.Err, "%s; how much it was is not known", what)
	}
	for _, l := range done.Lost {
		cli.Say(s.Err, "from %s to %s all nodes together are kept in buckets of %s now", o.Time(l.From.Unix()), o.Time(l.To.Unix()), l.Width)
	}
	t := cli.Table{Header: []string{"metric", "from", "to", "nodes", "rows", "values"}}
	t.Add(metric, o.End(done.From), o.End(done.To), fmt.Sprint(done.Nodes), fmt.Sprint(done.Rows), fmt.Sprint(done.Values))
	return o.Write(s.Out, t, m)
}

// question is what a person is asked before something is deleted.
func question(d api.Deletion) string {
	if d.Span.IsAll() && len(d.Nodes) == 0 {
		return "Delete the whole metric " + cli.Printable(string(d.Metric)) + "?"
	}
	return "Delete " + describeSelection(d) + "?"
}
