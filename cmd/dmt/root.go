package main

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/agent"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/demo"
)

// Cobra keeps its template functions in a global map without a lock, and tests build command trees in parallel.
func init() { cobra.AddTemplateFunc("flagHelp", cli.FlagHelp) }

// newRootCmd builds the command tree.
func newRootCmd(s cli.Streams) *cobra.Command {
	root := &cobra.Command{
		Use:   "dmt",
		Short: "Track medians and other quantiles across nodes, with guaranteed error bounds",
		Long: `dmt tracks medians and other quantiles across thousands of nodes. Nodes send small
sketches instead of raw values, and a replicated cluster stores one per metric, node and
ten seconds. You can query any quantile over any time window. Every result has an
interval that is certain to contain the true value.

Times are RFC 3339 (2026-11-23T10:00Z), Unix seconds, or an age (90m, 2d). A time without a
zone is in that of --tz. Otherwise it is in UTC, but local in "dmt load" and with a calendar
flag: --period, --step week, --step month, --hours or --except.

Connection and output flags can also be set in the environment: --addr is DMT_ADDR.
Commands that run a service or ingest values read all their flags from there too. Flags
that select what to query, change or check are read only from the command line.

Exit codes:
  0  success
  1  failure
  2  usage error
  3  no data in the window
  4  unavailable (no leader, no quorum, timeout)
  5  rejected (limits)
  6  undecided (dmt slo)
  7  partial result (--partial); it takes the place of 0, 3 and the verdicts of dmt slo`,
		Example: `  dmt demo
  dmt local`,
		Args:          cli.NoCommand,
		SilenceErrors: true,
		SilenceUsage:  true,
		PersistentPreRunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.ApplyDefaults(cmd, args, s.Err); err != nil {
				return err
			}
			cli.WarnOfUnknownTZ(cmd, s.Err)
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.SetIn(s.In)
	root.SetOut(s.Out)
	root.SetErr(s.Err)
	root.SetFlagErrorFunc(cli.FlagError)
	root.SetUsageTemplate(strings.Replace(root.UsageTemplate(), ".LocalFlags.FlagUsages ", "flagHelp . 96 ", 1))
	root.CompletionOptions.DisableDefaultCmd = true
	for _, group := range []string{"Query", "Ingest", "Operate", "Repair", "Try"} {
		root.AddGroup(&cobra.Group{ID: group, Title: group + ":"})
	}
	add := func(group string, kind cli.CommandKind, commands ...*cobra.Command) {
		for _, c := range commands {
			c.GroupID = group
		}
		root.AddCommand(cli.SetKind(kind, commands...)...)
	}
	add("Query", cli.ReadOnly, newQueryCmd(s), newWatchCmd(s), newPlotCmd(s), newHistogramCmd(s), newHeatmapCmd(s),
		newChangesCmd(s), newDiffCmd(s), newExplainCmd(s), newOutliersCmd(s), newSLOCmd(s),
		newMetricsCmd(s), newNodesCmd(s), newSendersCmd(s), newExportCmd(s))
	add("Ingest", cli.Runs, newAddCmd(s), newLoadCmd(s), agent.New(s))
	add("Operate", cli.Runs, newServeCmd(s), newGatewayCmd(s), newCertCmd(s))
	add("Operate", cli.ReadOnly, newStatusCmd(s), newUsageCmd(s), newMembersCmd(s), newRetentionCmd(s), newClockCmd(s))
	add("Operate", cli.Changes, newJoinCmd(s), newRemoveCmd(s), newTransferCmd(s), newTokenCmd(s), newBackupCmd(s), newRestoreCmd(s), newCompactCmd(s))
	add("Repair", cli.ReadOnly, newInspectCmd(s))
	add("Repair", cli.ChangesNamed, newQuarantineCmd(s))
	add("Repair", cli.Changes, newReleaseCmd(s), newDeleteCmd(s), newVerifyCmd(s), newRecoverCmd(s), newSalvageCmd(s))
	add("Try", cli.Runs, demo.New(s), newLocalCmd(s), bench.New(s, newServeCmd(s)))
	add("", cli.ReadOnly, newVersionCmd(s), newCompletionCmd(s), newManCmd())
	cli.AsUsage(root)
	return root
}
