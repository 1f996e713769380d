package querycmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// WindowFlags declares --last, --from, --to, --node and --node-syntax.
func WindowFlags(cmd *cobra.Command, last, from, to *string, nodes *[]string, nodeSyntax **string) {
	f := cmd.Flags()
	f.StringVar(last, "last", "", "use the window of this `duration` that ends now")
	f.StringVar(from, "from", "", "start `time` of the window")
	f.StringVar(to, "to", "", "end `time` of the window (exclusive)")
	*nodeSyntax = new(string)
	NodeFlags(cmd, nodes, *nodeSyntax)
}

// QueryFlags declares the window, node and read consistency flags of a query.
func QueryFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	FreshFlags(cmd, &r.Read, &r.MaxStaleness)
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
