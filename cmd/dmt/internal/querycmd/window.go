package querycmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// WindowFlags declares --last, --from, --to, --node and --node-syntax.
func WindowFlags(cmd *cobra.Command, last, from, to *string, nodes *[]string, nodeSyntax **string) {
	f := cmd.Flags()
	f.StringVar(last, "last", "", "the window of this `duration` that ends now")
	f.StringVar(from, "from", "", "begin of the window, a `time`")
	f.StringVar(to, "to", "", "end of the window, a `time`, itself excluded")
	*nodeSyntax = new(string)
	NodeFlags(cmd, nodes, *nodeSyntax)
}

// QueryFlags are the window of a question, and how fresh its answer is.
func QueryFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	WindowFlags(cmd, &r.Last, &r.From, &r.To, &r.Nodes, &r.NodeSyntax)
	FreshFlags(cmd, &r.Read, &r.MaxStaleness)
}

// FreshFlags declares --read and --max-staleness.
func FreshFlags(cmd *cobra.Command, read, maxStaleness *string) {
	ReadFlag(cmd, read)
	cmd.Flags().StringVar(maxStaleness, "max-staleness", "", "with --read stale: refuse answers older than this `duration`")
}

// ReadFlag declares --read.
func ReadFlag(cmd *cobra.Command, read *string) {
	cli.ChoiceVar(cmd, read, "read", "how fresh the answer is", "linearizable", "leader", "stale")
}

// AlignFlag declares --align. The first of the words is the default.
func AlignFlag(cmd *cobra.Command, align *string, words ...string) {
	cli.ChoiceVar(cmd, align, "align", "what happens to a window that cuts buckets: outward widens it, strict refuses it", words...)
}

// OffsetFlags declares --exclude and --offset.
func OffsetFlags(cmd *cobra.Command, exclude *[]string, offset *string) {
	cmd.Flags().StringArrayVar(exclude, "exclude", nil, "leave out the node of this name, or nodes that match this `glob`; may be repeated")
	cmd.Flags().StringVar(offset, "offset", "", "move the window this `duration` into the past")
}

// ByFlag declares --by, which gives what for each node.
func ByFlag(cmd *cobra.Command, by *string, what string) {
	cli.ChoiceVar(cmd, by, "by", what+" per node", "", "node")
}
