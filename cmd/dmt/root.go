package main

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/agent"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/bench"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/comparecmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datacmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/demo"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/removalcmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slocmd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/tokencmd"
)

// Cobra keeps its template functions in a global map without a lock, and tests build command trees in parallel.
func init() { cobra.AddTemplateFunc("flagHelp", cli.FlagHelp) }

// subcommand describes a command directly below dmt.
type subcommand struct {
	name, group string
	kind        cli.CommandKind
	build       func(cli.Streams) *cobra.Command
}

var subcommands = []subcommand{
	{"query", "Query", cli.ReadOnly, newQueryCmd},
	{"watch", "Query", cli.ReadOnly, newWatchCmd},
	{"plot", "Query", cli.ReadOnly, newPlotCmd},
	{"histogram", "Query", cli.ReadOnly, newHistogramCmd},
	{"heatmap", "Query", cli.ReadOnly, newHeatmapCmd},
	{"changes", "Query", cli.ReadOnly, newChangesCmd},
	{"diff", "Query", cli.ReadOnly, comparecmd.NewDiff},
	{"explain", "Query", cli.ReadOnly, comparecmd.NewExplain},
	{"outliers", "Query", cli.ReadOnly, newOutliersCmd},
	{"slo", "Query", cli.ReadOnly, slocmd.New},
	{"metrics", "Query", cli.ReadOnly, newMetricsCmd},
	{"nodes", "Query", cli.ReadOnly, newNodesCmd},
	{"senders", "Query", cli.ReadOnly, newSendersCmd},
	{"export", "Query", cli.ReadOnly, newExportCmd},

	{"add", "Ingest", cli.Runs, newAddCmd},
	{"load", "Ingest", cli.Runs, newLoadCmd},
	{"import", "Ingest", cli.Changes, newImportCmd},
	{"agent", "Ingest", cli.Runs, agent.New},

	{"serve", "Operate", cli.Runs, newServeCmd},
	{"gateway", "Operate", cli.Runs, newGatewayCmd},
	{"cert", "Operate", cli.Runs, newCertCmd},
	{"status", "Operate", cli.ReadOnly, newStatusCmd},
	{"usage", "Operate", cli.ReadOnly, newUsageCmd},
	{"members", "Operate", cli.ReadOnly, newMembersCmd},
	{"retention", "Operate", cli.ReadOnly, newRetentionCmd},
	{"clock", "Operate", cli.ReadOnly, newClockCmd},
	{"join", "Operate", cli.Changes, newJoinCmd},
	{"remove", "Operate", cli.Changes, newRemoveCmd},
	{"transfer", "Operate", cli.Changes, newTransferCmd},
	{"token", "Operate", cli.Changes, tokencmd.New},
	{"backup", "Operate", cli.Changes, datacmd.NewBackup},
	{"restore", "Operate", cli.Changes, datacmd.NewRestore},
	{"compact", "Operate", cli.Changes, datacmd.NewCompact},

	{"inspect", "Repair", cli.ReadOnly, datacmd.NewInspect},
	{"quarantine", "Repair", cli.ChangesNamed, removalcmd.NewQuarantine},
	{"release", "Repair", cli.Changes, removalcmd.NewRelease},
	{"delete", "Repair", cli.Changes, removalcmd.NewDelete},
	{"verify", "Repair", cli.Changes, datacmd.NewVerify},
	{"recover", "Repair", cli.Changes, datacmd.NewRecover},
	{"salvage", "Repair", cli.Changes, datacmd.NewSalvage},

	{"demo", "Try", cli.Runs, demo.New},
	{"local", "Try", cli.Runs, func(s cli.Streams) *cobra.Command { return newLocalCmd(s, &localArgs{}) }},
	{"bench", "Try", cli.Runs, func(s cli.Streams) *cobra.Command { return bench.New(s, newServeCmd(s)) }},

	{"version", "", cli.ReadOnly, newVersionCmd},
	{"completion", "", cli.ReadOnly, newCompletionCmd},
	{"man", "", cli.ReadOnly, func(cli.Streams) *cobra.Command { return newManCmd() }},
}

// subcommandsFor returns the commands that a command line needs. Building all flags would take a third of the start.
func subcommandsFor(args []string) []subcommand {
	isNamed := func(sub subcommand) bool { return len(args) > 0 && sub.name == args[0] }
	if !slices.ContainsFunc(subcommands, isNamed) || args[0] == "completion" || args[0] == "man" {
		return subcommands
	}

	// A failed command may suggest a query instead.
	return slices.DeleteFunc(slices.Clone(subcommands), func(sub subcommand) bool {
		return !isNamed(sub) && sub.name != "query"
	})
}

// rootNotes follows the list of commands in the help and the man page.
const rootNotes = `Times are RFC 3339 (2026-11-23T10:00Z), a time of today (19:00), Unix seconds, or an age
(90m, -2d, now-1h). A time or day without a zone is local, unless --tz names a zone. That
includes the calendar of --period, --hours, --except and --step.

Connection and output flags can also be set in the environment: --addr is DMT_ADDR.
Commands that run a service or ingest values read all their flags from there too. Flags
that select what to query, change or check are read only from the command line.

In place of a file, - means standard input or output. It is refused where no stream can
serve, as for a directory. Write ./- for a file of that name.

Exit codes:
  0  success
  1  failure
  2  usage error
  3  no data in the window
  4  unavailable (no leader, no quorum, timeout)
  5  rejected (limits)
  6  undecided (dmt slo), or an unknown value (dmt query -o value)
  7  partial result (--partial, dmt changes); it takes the place of 0, 3 and the verdicts
     of dmt slo`

// newRootCmd builds a command tree.
func newRootCmd(s cli.Streams, include []subcommand) *cobra.Command {
	root := &cobra.Command{
		Use:   "dmt",
		Short: "Track medians and other quantiles across nodes, with guaranteed error bounds",
		Long: `dmt gives the median, or any quantile, of what thousands of nodes measure, over any time
window. Raw values are too many to ship, and percentiles cannot be averaged. So each node
sends a small sketch per metric and ten seconds, which a Raft cluster stores in bbolt.

A query merges the sketches. Its result has an interval that is certain to contain the
true value. By default it is at most 0.543 % wide for raw values of one sign within nine
orders of magnitude. Histograms from Prometheus or OpenTelemetry can give far wider ones.

A Go program calls AddValue and EstimateMedian; "dmt demo" shows a whole cluster at work.`,
		Example: `  dmt demo
  dmt local`,
		Args:          cli.NoCommand,
		SilenceErrors: true,
		SilenceUsage:  true,
		PersistentPreRunE: func(cmd *cobra.Command, args []string) error {
			return cli.ApplyDefaults(cmd, args, s.Err)
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.SetIn(s.In)
	root.SetOut(s.Out)
	root.SetErr(s.Err)
	root.SetFlagErrorFunc(cli.FlagError)
	root.SetUsageTemplate(strings.Replace(root.UsageTemplate(), ".LocalFlags.FlagUsages ", "flagHelp . 96 ", 1))
	root.SetHelpTemplate(root.HelpTemplate() + "{{if not .HasParent}}\n" + rootNotes + "\n{{end}}")
	root.CompletionOptions.DisableDefaultCmd = true
	for _, group := range []string{"Query", "Ingest", "Operate", "Repair", "Try"} {
		root.AddGroup(&cobra.Group{ID: group, Title: group + ":"})
	}

	for _, sub := range include {
		cmd := sub.build(s)
		cmd.GroupID = sub.group
		root.AddCommand(cli.SetKind(sub.kind, cmd)...)
	}
	cli.AsUsage(root)
	return root
}
