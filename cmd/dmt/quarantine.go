package main

import (
	"cmp"
	"context"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/querycmd"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// quarantineArgs is the command line of quarantine, and of release.
type quarantineArgs struct {
	cli.Asker
	request dmtv1.QuarantineRequest
	ended   bool
	confirmation
}

func newQuarantineCmd(s cli.Streams) *cobra.Command {
	a := &quarantineArgs{}
	cmd := &cobra.Command{
		Use:   "quarantine [METRIC]",
		Short: "Set aside what cannot be trusted, or list what is",
		Long: `Quarantine sets values of METRIC aside, on every member: those that were counted and
those that arrive later. Answers are then as if they had never been sent, until
"dmt release" lets them count again; "dmt query --quarantined" asks about them.

--node and the window say which; without --to and --last it goes on until it is
released. Windows are those of "dmt delete". Without METRIC it lists what is in force,
with --ended also what was lately.

--node takes a name or a glob. An existing name without * and ? selects only that node.
The nodes that a glob matches are shown before the prompt; --dry-run only shows them.
Scripts that pass names should add --node-syntax literal.

On a terminal it asks first; scripts say --yes. docs/deleting.md has the details.`,
		Example: `  dmt quarantine latency_us --node web-7 --reason dead-fan
  dmt quarantine latency_us --node 'canary-*' --from 2026-11-23T10:00Z --to 2026-11-23T11:00Z --yes
  dmt quarantine`,
		Args: cli.AtMost("METRIC"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return runQuarantines(cmd.Context(), s, a)
			}
			a.request.Metric = args[0]
			return runQuarantine(cmd.Context(), s, a)
		},
	}
	cmd.Flags().BoolVar(&a.ended, "ended", false, "list also what is not in force any more")
	a.flags(cmd)
	return cmd
}

func (a *quarantineArgs) flags(cmd *cobra.Command) {
	r, f := &a.request, cmd.Flags()
	querycmd.WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	querycmd.AlignFlag(cmd, &r.Align, "", "strict", "outward")
	f.StringVar(&r.Reason, "reason", "", "`why`, for the list")
	f.StringVar(&r.By, "by", "", "`who` asks, for the list; by default the user who runs this")
	a.confirmation.flags(cmd)
	a.Asker.Flags(cmd)
}

// runQuarantine sets aside, or releases.
func runQuarantine(ctx context.Context, s cli.Streams, a *quarantineArgs) error {
	r := &a.request
	d, err := api.QuarantineFromProto(r, time.Now())
	if err != nil {
		return err
	}
	verb, do := "Quarantine", (*client.Client).Quarantine
	if r.GetRelease() {
		verb, do = "Release", (*client.Client).Release
	}
	if !a.canAsk(s) {
		return cli.Usagef("nobody to ask: say --yes to do it")
	}
	if proceed, err := a.confirm(ctx, s, &a.Asker, d, verb+" "+describeSelection(d)+"?"); !proceed {
		return err
	}
	if u, err := user.Current(); err == nil { // else nobody knows who it is
		r.By = cmp.Or(r.By, u.Username)
	}
	q := client.Quarantine{
		Deletion: deletionOf(d),
		Reason:   r.GetReason(), By: r.GetBy(),
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithAnswer(ctx)
		done, err := do(c, ctx, q)
		if err != nil {
			return err
		}
		switch {
		case done.Unchanged && r.GetRelease():
			cli.Say(s.Err, "nothing of it was quarantined")
			if d.NodeSyntax == window.AutoNodes && slices.ContainsFunc(d.Nodes, window.AmbiguousNode) {
				cli.Say(s.Err, `"dmt quarantine" lists patterns; to release one as it is listed, add --node-syntax pattern`)
			}
		case done.Unchanged:
			cli.Say(s.Err, "it was quarantined already")
		}
		return showTaken(s, &a.Output, "done", q.Metric, &done.Deleted, *answer)
	})
}

// runQuarantines lists.
func runQuarantines(ctx context.Context, s cli.Streams, a *quarantineArgs) error {
	r := &a.request
	if len(r.GetNodes()) > 0 || r.GetLast()+r.GetFrom()+r.GetTo()+r.GetReason() != "" || a.dryRun {
		return cli.Usagef("METRIC is missing: of which metric should it be?")
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		ctx, answer := api.WithAnswer(ctx)
		list, err := c.Quarantines(ctx, window.Linearizable)
		if err != nil {
			return err
		}
		t := cli.Table{Header: []string{"metric", "nodes", "from", "to", "state", "since", "by", "reason"}}
		var messages []proto.Message
		for i, q := range list {
			if !q.Ended.IsZero() && !a.ended {
				continue
			}
			t.Add(string(q.Metric), cmp.Or(strings.Join(q.Nodes, " "), "*"), a.End(q.From), a.End(q.To), a.state(&q), a.Time(q.Since.Unix()), q.By, q.Reason)
			messages = append(messages, (*answer).(*dmtv1.QuarantinesResponse).GetQuarantines()[i])
		}
		if len(messages) == 0 && a.Format == "table" {
			cli.Say(s.Err, "nothing is quarantined")
		}
		return a.WriteList(s.Out, t, "quarantines", messages)
	})
}

// state says what an order does, or until when it did.
func (a *quarantineArgs) state(q *client.QuarantineInfo) string {
	state := "quarantined"
	if q.Release {
		state = "released"
	}
	if !q.Ended.IsZero() {
		state += " until " + a.Time(q.Ended.Unix())
	}
	return state
}
