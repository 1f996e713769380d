package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

type transferArgs struct {
	cli.Connection
	id string
}

func newTransferCmd(s cli.Streams) *cobra.Command {
	a := &transferArgs{}
	cmd := &cobra.Command{
		Use:   "transfer [ID]",
		Short: "Transfer leadership to another member",
		Long: `Transfer makes the member ID the leader. Without ID, it picks the most up-to-date voter.
No writes are lost; they wait for the new leader.`,
		Example: "  dmt transfer\n  dmt transfer member-2",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				a.id = args[0]
			}
			return runTransfer(cmd.Context(), s, a)
		},
	}
	a.Connection.Flags(cmd)
	return cmd
}

// pickNextLeader returns the ID of the most up-to-date reachable voter other than the leader. Naming
// the target makes a transfer safe to retry; a repeated transfer to "any member" could move
// leadership back.
func pickNextLeader(st *client.Status) string {
	var best client.Member
	for _, m := range st.Members {
		if m.Voter && m.Reachable && !m.Leader && (best.ID == "" || m.AppliedIndex > best.AppliedIndex) {
			best = m
		}
	}
	return best.ID
}

func runTransfer(ctx context.Context, s cli.Streams, a *transferArgs) error {
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		id := a.id
		if id == "" {
			st, err := c.WriteStatus(ctx)
			if err != nil {
				return err
			}
			if id = pickNextLeader(st); id == "" {
				return cli.Failuref("cannot transfer leadership: no other voter is reachable")
			}
		}
		leader, err := c.Transfer(ctx, id)
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(s.Out, "leader is %s\n", cli.Printable(cmp.Or(leader, "none")))
		return err
	})
}
