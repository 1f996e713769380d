package querycmd

import (
	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// VoteFlags declares --vote and --max-share, which weigh nodes against each other.
func VoteFlags(cmd *cobra.Command, r *dmtv1.QueryRequest) {
	cli.ChoiceVar(cmd, &r.Vote, "vote", "who has one vote: every value, or every node, whose values share it", "value", "node")
	cmd.Flags().StringVar(&r.MaxShare, "max-share", "", "no node has more than this `part` of all votes: 5% or 0.05")
}

// voteColumns are what the lines of an answer have further where nodes were weighed.
var voteColumns = []string{"pooled", "top_node", "value_share", "vote_share"}

// voteCells fills them in for the i-th quantile of a result.
func voteCells(o *cli.Output, v *window.Votes, i int) []string {
	pooled := ""
	if i < len(v.Pooled) {
		pooled = o.Estimate(v.Pooled[i].Estimate)[0]
	}
	return []string{pooled, v.Node, o.Share(v.ValueShare), o.Share(v.VoteShare)}
}
