package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

type removeArgs struct {
	cli.Connection
	id  string
	yes bool
}

func newRemoveCmd(s cli.Streams) *cobra.Command {
	a := &removeArgs{}
	cmd := &cobra.Command{
		Use:   "remove ID",
		Short: "Remove a member from the cluster",
		Long: `Remove removes a member from the cluster, whether or not it is running. Its data
directory is left in place, but the cluster cannot use it again. If the member is the
leader, it first transfers its leadership; if that fails, it stays a member.

During the alarm split_cluster, removing the restored or recovered member undoes its
restore. The old members accept values again, and the restored cluster rejects them. Name
only old members in --addr. Keep the removed member's directory for "dmt salvage": it may
have the only copy of the values since the restore.

On a terminal, remove asks for confirmation unless --yes is given.`,
		Example: "  dmt remove member-3",
		Args:    cli.ExactArgs("ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.id = args[0]
			return runRemove(cmd.Context(), s, a)
		},
	}
	a.Connection.Flags(cmd)
	cmd.Flags().BoolVar(&a.yes, "yes", false, "skip the confirmation prompt")
	return cmd
}

func runRemove(ctx context.Context, s cli.Streams, a *removeArgs) error {
	// Prompt only on a terminal, because existing scripts run this command without --yes.
	if s.InTerminal && s.ErrTerminal && !a.yes {
		if err := a.CheckNotGateway(ctx); err != nil {
			return err
		}
		if err := cli.Confirm(s, fmt.Sprintf("Remove %s from the cluster at %s?", cli.Printable(a.id), strings.Join(a.Addrs, ", "))); err != nil {
			return err
		}
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := c.Remove(ctx, a.id); err != nil {
			return err
		}
		_, err := fmt.Fprintf(s.Out, "removed %s\n", cli.Printable(a.id))
		return err
	})
}
