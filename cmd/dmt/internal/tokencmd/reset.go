package tokencmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/tokens"
	"github.com/distributed-median-tracker/dmt/window"
)

// resetTimeout is how long "dmt token reset" waits for the member to create the token. The member
// polls its directory every second, and an election takes a few seconds.
const resetTimeout = 10 * time.Second

type tokenResetArgs struct {
	secretOutput
	dir, name string
}

func newTokenResetCmd(s cli.Streams) *cobra.Command {
	a := &tokenResetArgs{}
	cmd := &cobra.Command{
		Use:   "reset --dir DIR",
		Short: "Create an admin token through a member's data directory",
		Long: `Reset creates an admin token without authenticating to the cluster. Use it for the first
token, or when all admin tokens are lost. It requires write access to a member's data
directory. An existing token with the same name is replaced.

The token becomes valid as soon as that member is running and connected to a leader.`,
		Example: "  dmt token reset --dir dmt-data --save admin.token",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.RequireFlag(cmd, "dir"); err != nil {
				return err
			}
			return runTokenReset(cmd.Context(), s, a)
		},
	}
	cmd.Flags().StringVar(&a.dir, "dir", "", "data `directory` of a member")
	cmd.Flags().StringVar(&a.name, "name", "admin", "`name` of the token")
	cli.Must(cmd.MarkFlagDirname("dir"))
	a.secretOutput.addFlags(cmd)
	return cmd
}

func runTokenReset(ctx context.Context, s cli.Streams, a *tokenResetArgs) error {
	if err := window.CheckNode(a.name); err != nil {
		return window.InField(err, "name")
	}
	if _, err := os.Stat(filepath.Join(a.dir, "member.json")); errors.Is(err, fs.ErrNotExist) {
		return cli.Failuref("%s is not the data directory of a member: it has no member.json", a.dir)
	} else if err != nil {
		return cli.Failure{Err: err}
	}
	err := a.createAndWrite(s, a.name, func(existing string) (string, error) {
		secret := cmp.Or(existing, tokens.New())
		if err := tokens.RequestReset(a.dir, a.name, secret); err != nil {
			return "", cli.Failure{Err: err}
		}
		return secret, nil
	})
	if err != nil {
		return err
	}
	granted, err := awaitTokenReset(ctx, a.dir)
	switch {
	case err != nil:
		return cli.Failure{Err: fmt.Errorf("wait for the member to create the token: %w", err)}
	case granted:
		cli.Notef(s.Err, "token %s is now valid", a.name)
	default:
		cli.Notef(s.Err, "token %s becomes valid once a member runs on %s and is connected to a leader", a.name, a.dir)
	}
	return nil
}

// awaitTokenReset reports whether the member creates the token within resetTimeout.
func awaitTokenReset(ctx context.Context, dir string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, resetTimeout)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		switch r, err := tokens.PendingReset(dir); {
		case r == nil || err != nil:
			return err == nil, err
		case r.Refusal != "":
			return false, fmt.Errorf("%s; the token is not valid yet, and the member keeps retrying", r.Refusal)
		}
		select {
		case <-ctx.Done():
			return false, nil
		case <-tick.C:
		}
	}
}
