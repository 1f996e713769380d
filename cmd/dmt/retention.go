package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

type retentionArgs struct {
	cli.RequestFlags
	retention   string
	yes, dryRun bool
}

func newRetentionCmd(s cli.Streams) *cobra.Command {
	a := &retentionArgs{}
	cmd := &cobra.Command{
		Use:   "retention",
		Short: "Show or change the retention",
		Long: `Retention shows the retention of each tier, for per-node and for fleet-wide sketches,
and the time from which each is available. Use "dmt retention set" to change it for the
whole cluster, and "dmt retention limit" to keep some metric names for a shorter time.`,
		Example: "  dmt retention\n  dmt retention set standard --dry-run\n  dmt retention limit 'debug_*' 7d --dry-run",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runRetention(cmd.Context(), s, a) },
	}
	a.RequestFlags.Flags(cmd)
	cmd.AddCommand(cli.SetKind(cli.Changes, newRetentionSetCmd(s), newRetentionLimitCmd(s), newRetentionUnlimitCmd(s))...)
	cmd.AddCommand(newRetentionRulesCmd(s))
	return cmd
}

func newRetentionSetCmd(s cli.Streams) *cobra.Command {
	a := &retentionArgs{}
	cmd := &cobra.Command{
		Use:   "set standard|forever|FILE",
		Short: "Change the retention of the whole cluster",
		Long: `Set changes the retention on all members at the same log index. A retention file has one
line per tier, finest first, with the widths that the cluster was created with:

  10s  node=6h   fleet=7d
  1m   node=2d   fleet=30d
  10m  node=14d  fleet=365d
  1h   node=90d  fleet=1825d
  1d   node=730d fleet=forever

Shortening the retention removes the expired data immediately and permanently;
lengthening it restores nothing. Set first prints the effect to stderr. If any retention
gets shorter, it asks for confirmation; scripts must pass --yes.`,
		Example: "  dmt retention set standard --dry-run\n  dmt retention set forever",
		Args:    cli.ExactArgs("standard|forever|FILE"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.retention = args[0]
			return runRetentionSet(cmd.Context(), s, a)
		},
	}
	a.RequestFlags.Flags(cmd)
	cmd.Flags().BoolVar(&a.yes, "yes", false, "shorten the retention without a confirmation prompt")
	cmd.Flags().BoolVar(&a.dryRun, "dry-run", false, "show the effect without changing anything")
	return cmd
}

func runRetention(ctx context.Context, s cli.Streams, a *retentionArgs) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		tiers, err := c.Retention(ctx, "")
		if err != nil {
			return err
		}
		defer noteRetentionRules(ctx, s, c)
		return a.show(s, tiers)
	})
}

func runRetentionSet(ctx context.Context, s cli.Streams, a *retentionArgs) error {
	text, err := retentionText(a.retention)
	if err != nil {
		return err
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		tiers, err := c.Retention(ctx, text)
		if err != nil {
			return err
		}
		shorter := a.explainChange(s, tiers)
		if a.dryRun {
			return a.show(s, tiers)
		}
		if shorter && !a.yes {
			if err := cli.Confirm(s, "Shorten the retention?"); err != nil {
				return err
			}
			// Restart the timeout, which may have expired during the prompt.
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), a.Timeout)
			defer cancel()
		}
		set, err := c.SetRetention(ctx, text)
		if err != nil {
			return err
		}
		// Report the old retention as the earlier preview request returned it. If SetRetention was
		// retried, its response shows the new retention as the old one.
		for i, t := range tiers {
			set[i].Was, set[i].WasNodeFrom, set[i].WasFleetFrom = t.Was, t.WasNodeFrom, t.WasFleetFrom
		}
		return a.show(s, set)
	})
}

// retentionText returns the validated retention for arg: "standard", "forever", or the content of
// the named file.
func retentionText(arg string) (string, error) {
	if arg != "standard" && arg != "forever" {
		text, err := cli.ReadText(arg)
		if err != nil {
			return "", cli.UsageError{Err: fmt.Errorf(`not "standard", "forever" or a readable file: %w`, err)}
		}
		arg = text
	}
	if _, err := window.ParseTiers(arg); err != nil {
		return "", err
	}
	return arg, nil
}

// explainChange prints the effect of a retention change, and reports whether any retention gets
// shorter.
func (a *retentionArgs) explainChange(s cli.Streams, tiers []client.KeptTier) (shorter bool) {
	for _, t := range tiers {
		for _, part := range []struct {
			scope, prev, next string
			from, to          time.Time
		}{
			{"per node", t.Was.KeepNode, t.KeepNode, t.WasNodeFrom, t.NodeFrom},
			{"for the fleet", t.Was.KeepFleet, t.KeepFleet, t.WasFleetFrom, t.FleetFrom},
		} {
			if part.prev == part.next {
				continue
			}
			less := isShorterRetention(part.prev, part.next)
			shorter = shorter || less
			line := fmt.Sprintf("%s buckets %s: kept %s instead of %s", t.Width, part.scope, cmp.Or(part.next, "forever"), cmp.Or(part.prev, "forever"))
			switch {
			case part.to.After(part.from):
				line += fmt.Sprintf("; data before %s is dropped immediately from this tier", a.Time(part.to.Unix()))
			case !less && !part.to.IsZero():
				line += fmt.Sprintf("; expired data before %s is not restored", a.Time(part.to.Unix()))
			}
			cli.Notef(s.Err, "%s", line)
		}
	}
	return shorter
}

// isShorterRetention reports whether changing a retention from prev to next shortens it. An empty
// string means forever.
func isShorterRetention(prev, next string) bool {
	if next == "" {
		return false
	}
	after, err := window.ParseDuration(next)
	before, err2 := window.ParseDuration(prev)
	// a retention that cannot be parsed counts as shorter, so that the user is asked to confirm
	return prev == "" || err != nil || err2 != nil || after < before
}

func (a *retentionArgs) show(s cli.Streams, tiers []client.KeptTier) error {
	t := cli.Table{Header: []string{"tier", "nodes", "fleet", "nodes_from", "fleet_from"}}
	var messages []proto.Message
	for _, k := range tiers {
		t.AddRow(cli.Text(k.Width, cmp.Or(k.KeepNode, "forever"), cmp.Or(k.KeepFleet, "forever")).Numbers(a.End(k.NodeFrom), a.End(k.FleetFrom)))
		messages = append(messages, keptTierToProto(k))
	}
	return a.WriteList(s.Out, t, "tiers", messages)
}

func keptTierToProto(k client.KeptTier) *dmtv1.KeptTier {
	return &dmtv1.KeptTier{
		Width: k.Width, KeepNode: k.KeepNode, KeepFleet: k.KeepFleet, NodeFrom: api.TimeToProtoOrNil(k.NodeFrom), FleetFrom: api.TimeToProtoOrNil(k.FleetFrom),
		WasKeepNode: k.Was.KeepNode, WasKeepFleet: k.Was.KeepFleet, WasNodeFrom: api.TimeToProtoOrNil(k.WasNodeFrom), WasFleetFrom: api.TimeToProtoOrNil(k.WasFleetFrom),
	}
}
