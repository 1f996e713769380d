package main

import (
	"context"
	"fmt"
	"net"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

type joinArgs struct {
	cli.Connection
	server string
}

func newJoinCmd(s cli.Streams) *cobra.Command {
	a := &joinArgs{}
	cmd := &cobra.Command{
		Use:   "join HOST:PORT",
		Short: "Add a running server to the cluster",
		Long: `Join adds the server at HOST:PORT to the cluster at --addr. The server must be running
and not yet belong to a cluster. It becomes a voter once it has caught up. Repeating the
command is safe. A server started with --join joins automatically.`,
		Example: "  dmt join 127.0.0.1:7174",
		Args:    cli.ExactArgs("HOST:PORT"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.server = args[0]
			return runJoin(cmd.Context(), s, a)
		},
	}
	a.Connection.Flags(cmd)
	return cmd
}

func runJoin(ctx context.Context, s cli.Streams, a *joinArgs) error {
	if _, _, err := net.SplitHostPort(a.server); err != nil {
		return cli.UsageError{Err: err}
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		h, err := a.fetchServerStatus(ctx)
		if err != nil {
			return err
		}
		reply, err := c.Join(ctx, client.JoinRequest{ID: h.GetId(), UUID: h.GetUuid(), Address: h.GetAddress(), ClusterID: h.GetClusterId(), Voter: true})
		if err != nil {
			return err
		}
		_, err = fmt.Fprintf(s.Out, "%s at %s joined cluster %s, now %d members\n",
			cli.Printable(h.GetId()), cli.Printable(h.GetAddress()), cli.Printable(reply.ClusterID), len(reply.Members))
		return err
	})
}

// fetchServerStatus returns the status of the joining server, which includes its identity.
func (a *joinArgs) fetchServerStatus(ctx context.Context) (*dmtv1.StatusResponse, error) {
	conn := a.Connection
	conn.Addrs = []string{a.server}
	c, err := conn.Open()
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close(ctx) }() // the client has no buffered values to lose
	st, err := clienthook.Of(c).Status(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: the server at %s does not respond: %w", client.ErrUnavailable, a.server, err)
	}
	if st.GetUuid() == "" {
		return nil, cli.Failuref("the server at %s has no data directory, and may be a gateway: name one that runs \"dmt serve\"", a.server)
	}
	return st, nil
}
