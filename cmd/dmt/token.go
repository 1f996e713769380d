package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

func newTokenCmd(s cli.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Say who may do what, by tokens",
		Long: `Token makes, lists and ends the tokens of a cluster. Who sends the secret of a token
may do what the token is for. While a cluster has none, everybody who reaches a member
may do everything. The first one is made on the machine of a member:

  dmt token reset --dir DIR --save admin.token
  export DMT_TOKEN_FILE=admin.token

All commands take the secret from the file of --token-file or DMT_TOKEN_FILE, or from
DMT_TOKEN. The cluster keeps no secret, so none can be shown again.

Roles:

  read     ask, and see pages
  write    count values
  metrics  read /metrics of the members
  admin    everything`,
		Example: `  dmt token reset --dir dmt-data --save admin.token
  dmt token create agents --role write --expires 90d --save agents.token
  dmt token create shop --role read --metric 'shop_*'
  dmt token rotate agents --save agents-2.token
  dmt token revoke shop`,
		Args: cli.NoCommand,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(cli.Mark(cli.Asks, newTokenListCmd(s))...)
	cmd.AddCommand(newTokenCreateCmd(s), newTokenRotateCmd(s), newTokenRevokeCmd(s), newTokenResetCmd(s))
	return cmd
}

type tokenCreateArgs struct {
	cli.Connection
	secretOutput
	token   client.Token
	expires string
}

func newTokenCreateCmd(s cli.Streams) *cobra.Command {
	a := &tokenCreateArgs{}
	cmd := &cobra.Command{
		Use:   "create NAME --role ROLE",
		Short: "Make a token and print its secret",
		Long: `Create makes a token and prints its secret, or saves it to the file of --save. A token
of role read or write may be limited to metrics, by their names without labels, and
one of role write to nodes.`,
		Example: "  dmt token create agents --role write --node 'web-*' --save agents.token\n  dmt token create grafana --role read --expires 90d",
		Args:    cli.Exactly("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.token.Name = args[0]
			if err := cli.Required(cmd, "role"); err != nil {
				return err
			}
			return runTokenCreate(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	cli.ChoiceVar(cmd, &a.token.Role, "role", "what it is for", "", client.RoleRead, client.RoleWrite, client.RoleAdmin, client.RoleMetrics)
	f.StringArrayVar(&a.token.Metrics, "metric", nil, "only metrics that match this `glob`; may be repeated")
	f.StringArrayVar(&a.token.Nodes, "node", nil, "only nodes that match this `glob`, in which [ and \\ of a name need a \\ before them; may be repeated")
	f.StringVar(&a.expires, "expires", "", "`time` at which it ends, or how long it lasts, like 90d (default: never)")
	a.Connection.Flags(cmd)
	a.secretOutput.flags(cmd)
	return cmd
}

// parseExpires parses the flag --expires. Empty gives the zero time.
func parseExpires(text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	now := time.Now()
	if lasts, err := window.ParseDuration(text); err == nil {
		return now.Add(lasts), nil
	}
	if unix, err := window.ParseTime(text, now); err == nil {
		return time.Unix(unix, 0), nil
	}
	return time.Time{}, cli.Usagef("--expires: %q is neither a time like 2027-01-31T12:00Z nor how long it lasts, like 90d", text)
}

func runTokenCreate(ctx context.Context, s cli.Streams, a *tokenCreateArgs) (err error) {
	if a.token.Expires, err = parseExpires(a.expires); err != nil {
		return err
	}
	return a.deliver(s, a.token.Name, func() (secret string, err error) {
		err = a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
			secret, err = c.CreateToken(ctx, a.token)
			return err
		})
		return secret, err
	})
}

type tokenRotateArgs struct {
	cli.Connection
	secretOutput
	name    string
	keepOld time.Duration
	expires string
}

func newTokenRotateCmd(s cli.Streams) *cobra.Command {
	a := &tokenRotateArgs{}
	cmd := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Give a token another secret",
		Long: `Rotate gives a token another secret and prints it, or saves it to the file of --save.
The secret before stays valid for --keep-old, so that everybody has time to change.
An older one ends at once: rotate again only when nobody uses it any more.

The token keeps its expiry unless --expires gives a new one. An expired token needs that.`,
		Example: "  dmt token rotate agents --save agents-2.token\n  dmt token rotate agents --keep-old 0s\n  dmt token rotate grafana --expires 90d",
		Args:    cli.Exactly("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.name = args[0]
			return runTokenRotate(cmd.Context(), s, a)
		},
	}
	cli.DurationVar(cmd.Flags(), &a.keepOld, "keep-old", 24*time.Hour, "how long the secret before stays valid")
	cmd.Flags().StringVar(&a.expires, "expires", "", "new expiry, as a `time` or a duration like 90d (default: unchanged)")
	a.Connection.Flags(cmd)
	a.secretOutput.flags(cmd)
	return cmd
}

func runTokenRotate(ctx context.Context, s cli.Streams, a *tokenRotateArgs) error {
	if a.keepOld < 0 {
		return cli.Usagef("--keep-old: %v is negative", a.keepOld)
	}
	expires, err := parseExpires(a.expires)
	if err != nil {
		return err
	}
	return a.deliver(s, a.name, func() (secret string, err error) {
		err = a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
			if a.expires == "" {
				secret, err = c.RotateToken(ctx, a.name, a.keepOld)
			} else {
				secret, err = c.RenewToken(ctx, a.name, a.keepOld, expires)
			}
			return err
		})
		return secret, err
	})
}

type tokenListArgs struct {
	cli.Connection
	cli.Output
}

func newTokenListCmd(s cli.Streams) *cobra.Command {
	a := &tokenListArgs{}
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the tokens, without their secrets",
		Example: "  dmt token list",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return runTokenList(cmd.Context(), s, a) },
	}
	a.Connection.Flags(cmd)
	a.Output.Flags(cmd)
	return cmd
}

func runTokenList(ctx context.Context, s cli.Streams, a *tokenListArgs) error {
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		list, err := c.Tokens(ctx)
		if err != nil {
			return err
		}
		if len(list) == 0 {
			cli.Say(s.Err, `there are no tokens, so that everybody who reaches a member may do everything; see "dmt token --help"`)
		}
		t := cli.Table{Header: []string{"name", "role", "metrics", "nodes", "created", "expires", "old_secret_expires"}}
		var messages []proto.Message
		for _, k := range list {
			t.Add(k.Name, k.Role, patterns(k.Metrics), patterns(k.Nodes), a.End(k.Created), a.End(k.Expires), a.End(k.OldSecretExpires))
			messages = append(messages, &dmtv1.Token{
				Name: k.Name, Role: k.Role, Metrics: k.Metrics, Nodes: k.Nodes,
				Created: optionalTime(k.Created), Expires: optionalTime(k.Expires), OldSecretExpires: optionalTime(k.OldSecretExpires),
			})
		}
		return a.WriteList(s.Out, t, "tokens", messages)
	})
}

// patterns writes what a token is limited to: "*" where it is not.
func patterns(list []string) string {
	if len(list) == 0 {
		return "*"
	}
	return strings.Join(list, " ")
}

type tokenRevokeArgs struct {
	cli.Connection
	name      string
	last, yes bool
}

func newTokenRevokeCmd(s cli.Streams) *cobra.Command {
	a := &tokenRevokeArgs{}
	cmd := &cobra.Command{
		Use:   "revoke NAME",
		Short: "End a token at once",
		Long: `Revoke ends a token at once, with all its secrets. Without any token everybody who
reaches a member may do everything, so the last one is only revoked with --last. On a
terminal that asks first; scripts say --yes.`,
		Example: "  dmt token revoke shop\n  dmt token revoke admin --last --yes",
		Args:    cli.Exactly("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.name = args[0]
			return runTokenRevoke(cmd.Context(), s, a)
		},
	}
	cmd.Flags().BoolVar(&a.last, "last", false, "also if it is the last one")
	cmd.Flags().BoolVar(&a.yes, "yes", false, "do not ask before the last one")
	a.Connection.Flags(cmd)
	return cmd
}

func runTokenRevoke(ctx context.Context, s cli.Streams, a *tokenRevokeArgs) error {
	if a.last && !a.yes {
		if !s.InTerminal || !s.ErrTerminal {
			return cli.Usagef("nobody to ask: say --yes to revoke the last token")
		}
		if err := cli.Confirm(s, fmt.Sprintf("Revoke %s, and let everybody who reaches %s do everything if it is the last token?", cli.Printable(a.name), strings.Join(a.Addrs, ", "))); err != nil {
			return err
		}
	}
	return a.Ask(ctx, func(ctx context.Context, c *client.Client) error {
		if err := c.RevokeToken(ctx, a.name, a.last); err != nil {
			return err
		}
		_, err := fmt.Fprintf(s.Out, "revoked %s\n", cli.Printable(a.name))
		return err
	})
}
