package querycmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// VoteFlags declares --vote and --max-share, which control the weighting of nodes.
func VoteFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	cli.ChoiceVar(cmd, &r.Vote, "vote", "give equal weight to each value, or to each node", "value", "node")
	cmd.Flags().StringVar(&r.MaxShare, "max-share", "", "cap each node's weight at this `fraction` of the total, such as 5% or 0.05")
}

// voteColumns are the extra table columns of a query with --vote, which weights the nodes.
var voteColumns = []string{"pooled", "top_node", "value_share", "vote_share"}

// formatVoteColumns returns the cells of voteColumns for the i-th quantile of a result.
func formatVoteColumns(o *cli.Output, v *window.Votes, i int) cli.Row {
	pooled := ""
	if i < len(v.Pooled) {
		pooled = o.Estimate(v.Pooled[i].Estimate)[0]
	}
	return cli.Row{}.Numbers(pooled).Text(v.Node).Numbers(o.Share(v.ValueShare), o.Share(v.VoteShare))
}
