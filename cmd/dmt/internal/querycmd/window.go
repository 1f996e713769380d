package querycmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// WindowFlags declares --last, --from, --to, --tz, --node and --node-syntax.
func WindowFlags(cmd *cobra.Command, t *cli.Times, last, from, to *string, nodes *[]string, nodeSyntax **string) {
	t.WindowVars(cmd, last, from, to)
	*nodeSyntax = new(string)
	NodeFlags(cmd, nodes, *nodeSyntax)
}

// QueryFlags declares the window, period, node and read consistency flags of a query.
func QueryFlags(cmd *cobra.Command, t *cli.Times, r *dmtv1.QueryRequest) {
	WindowFlags(cmd, t, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	t.PeriodVar(cmd, &r.Period)
	FreshFlags(cmd, &r.Read, &r.MaxStaleness)
}

// HoursFlags declares --hours and --except.
func HoursFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	cmd.Flags().StringArrayVar(&r.Hours, "hours", nil,
		"use only these `times` of the week, such as 'Mon-Fri 09:00-17:00', Sat,Sun or 22:00-06:00; repeat it to add more times")
	cmd.Flags().StringArrayVar(&r.Except, "except", nil,
		"leave out the span `FROM/TO`, such as 2026-11-23T22:00/2026-11-24T02:00 or 2026-11-23T22:00/PT4H, or a day; may be repeated")
}

// FreshFlags declares --read and --max-staleness.
func FreshFlags(cmd *cobra.Command, read, maxStaleness *string) {
	ReadFlag(cmd, read)
	cmd.Flags().StringVar(maxStaleness, "max-staleness", "", "with --read stale: fail if the member's data is older than this `duration`")
}

// ReadFlag declares --read.
func ReadFlag(cmd *cobra.Command, read *string) {
	cli.ChoiceVar(cmd, read, "read", "read consistency", "linearizable", "leader", "stale")
}

// AlignFlag declares --align with the given choices. The first choice is the default.
func AlignFlag(cmd *cobra.Command, align *string, words ...string) {
	cli.ChoiceVar(cmd, align, "align", "if the window is not aligned to buckets: outward widens it, strict rejects it", words...)
}

// ExcludeFlag declares --exclude.
func ExcludeFlag(cmd *cobra.Command, exclude *[]string) {
	cmd.Flags().StringArrayVar(exclude, "exclude", nil, "exclude nodes by name or `glob`; may be repeated")
}

// OffsetFlags declares --exclude and --offset.
func OffsetFlags(cmd *cobra.Command, exclude *[]string, offset *string) {
	ExcludeFlag(cmd, exclude)
	cmd.Flags().StringVar(offset, "offset", "", "move the window this `duration` into the past")
}

// ByFlag declares --by. Its help text is the given description of the output, followed by "per
// node".
func ByFlag(cmd *cobra.Command, by *string, output string) {
	cli.ChoiceVar(cmd, by, "by", output+" per node", "", "node")
}

// ByWeekFlag declares a --by that takes one of the other choices, or weekday and hour in either order.
func ByWeekFlag(cmd *cobra.Command, by *string, usage string, others ...string) {
	cli.ChoiceVar(cmd, by, "by", usage, slices.Concat([]string{""}, others, []string{"weekday,hour"})...)
	flag := cmd.Flags().Lookup("by")
	flag.Value = singleChoice{flag.Value}
}

// singleChoice rejects a second choice, so that --by weekday --by hour does not silently drop the days.
type singleChoice struct{ pflag.Value }

func (c singleChoice) Set(choice string) error {
	if choice == "hour,weekday" {
		choice = "weekday,hour"
	}
	if earlier := c.String(); earlier != "" && choice != "" && choice != earlier {
		return fmt.Errorf("%q is given too; choose one of %s", earlier, c.Type())
	}
	return c.Value.Set(choice)
}
