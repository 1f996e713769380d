// Package tokencmd implements "dmt token" and its subcommands.
package tokencmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/window"
)

// New returns the command "dmt token".
func New(s cli.Streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Manage access tokens",
		Long: `Token creates, lists, rotates and revokes access tokens. A client that sends a token's
secret gets the token's role. While a cluster has no tokens, anyone who can reach a
member has full access. Create the first token on a member's machine:

  dmt token reset --dir DIR --save admin.token
  export DMT_TOKEN_FILE=admin.token

All commands read the secret from --token-file, DMT_TOKEN_FILE or DMT_TOKEN. The cluster
does not store secrets, so they cannot be shown again.

A gateway forwards its caller's token, so every cluster must know it. Create the token in
one cluster with --save FILE, and in the others with --secret-file FILE.

Roles:
  read     run queries and use the web UI
  write    ingest values
  metrics  read the members' /metrics
  admin    full access`,
		Example: `  dmt token reset --dir dmt-data --save admin.token
  dmt token create agents --role write --expires 90d --save agents.token
  dmt token create shop --role read --metric 'shop_*'
  dmt token rotate agents --save agents-2.token
  dmt token revoke shop`,
		Args: cli.NoCommand,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(cli.SetKind(cli.ReadOnly, newTokenListCmd(s))...)
	cmd.AddCommand(newTokenCreateCmd(s), newTokenRotateCmd(s), newTokenRevokeCmd(s), newTokenResetCmd(s))
	return cmd
}

type tokenCreateArgs struct {
	cli.Connection
	secretOutput
	token   client.Token
	expires expiryFlag
}

func newTokenCreateCmd(s cli.Streams) *cobra.Command {
	a := &tokenCreateArgs{}
	cmd := &cobra.Command{
		Use:   "create NAME --role ROLE",
		Short: "Create a token and print its secret",
		Long: `Create creates a token and prints its secret, or writes it to the --save file. A read or
write token can be limited to certain metric names (labels are ignored). A write token
can also be limited to certain nodes.`,
		Example: "  dmt token create agents --role write --node 'web-*' --save agents.token\n  dmt token create grafana --role read --expires 90d",
		Args:    cli.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.token.Name = args[0]
			if err := cli.RequireFlag(cmd, "role"); err != nil {
				return err
			}
			return runTokenCreate(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	cli.ChoiceVar(cmd, &a.token.Role, "role", "role of the token", "", client.RoleRead, client.RoleWrite, client.RoleAdmin, client.RoleMetrics)
	f.StringArrayVar(&a.token.Metrics, "metric", nil, "allow only metrics that match this `glob`; may be repeated")
	f.StringArrayVar(&a.token.Nodes, "node", nil, "allow only nodes that match this `glob` (escape [ and \\ with \\); may be repeated")
	a.expires.declare(cmd, "expiry, as a time or a duration like 90d (default: never)")
	a.Connection.Flags(cmd)
	a.secretOutput.addFlags(cmd)
	return cmd
}

// expiryFlag holds --expires and --tz.
type expiryFlag struct {
	times cli.Times
	text  string
}

func (e *expiryFlag) declare(cmd *cobra.Command, usage string) {
	e.times.TimeVar(cmd, &e.text, "expires", usage)
}

// parse reads the flag as a duration from now or as a time. It returns the zero time if the flag is empty.
func (e *expiryFlag) parse(now time.Time) (time.Time, error) {
	if err := e.times.ResolveTimes(now); err != nil || e.text == "" {
		return time.Time{}, err
	}

	if validity, err := window.ParseDuration(e.text); err == nil {
		return now.Add(validity), nil
	}
	if unix, err := timetext.Parse(e.text, now); err == nil {
		return time.Unix(unix, 0), nil
	}
	return time.Time{}, cli.BadFlagf("expires", "%q is neither a time like 2027-01-31T12:00Z nor a duration like 90d", e.text)
}

func runTokenCreate(ctx context.Context, s cli.Streams, a *tokenCreateArgs) (err error) {
	if a.token.Expires, err = a.expires.parse(time.Now()); err != nil {
		return err
	}
	return a.createAndWrite(s, a.token.Name, func(existing string) (secret string, err error) {
		a.token.Secret = existing
		err = a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
			secret, err = c.CreateToken(ctx, a.token)
			return err
		})
		return secret, err
	})
}

type tokenRotateArgs struct {
	cli.Connection
	secretOutput
	name             string
	keepOldSecretFor time.Duration
	expires          expiryFlag
}

func newTokenRotateCmd(s cli.Streams) *cobra.Command {
	a := &tokenRotateArgs{}
	cmd := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Replace a token's secret",
		Long: `Rotate gives a token a new secret and prints it, or writes it to the --save file. The
previous secret stays valid for --keep-old, so that clients have time to switch. Any
older secret is revoked immediately, so rotate again only after all clients have
switched.

The token keeps its expiry unless --expires is given. An expired token requires
--expires.`,
		Example: "  dmt token rotate agents --save agents-2.token\n  dmt token rotate agents --keep-old 0s\n  dmt token rotate grafana --expires 90d",
		Args:    cli.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.name = args[0]
			return runTokenRotate(cmd.Context(), s, a)
		},
	}
	cli.DurationVar(cmd.Flags(), &a.keepOldSecretFor, "keep-old", 24*time.Hour, "how long the previous secret stays valid")
	a.expires.declare(cmd, "new expiry, as a time or a duration like 90d (default: unchanged)")
	a.Connection.Flags(cmd)
	a.secretOutput.addFlags(cmd)
	return cmd
}

func runTokenRotate(ctx context.Context, s cli.Streams, a *tokenRotateArgs) error {
	if a.keepOldSecretFor < 0 {
		return cli.BadFlagf("keep-old", "%v is negative", a.keepOldSecretFor)
	}
	expires, err := a.expires.parse(time.Now())
	if err != nil {
		return err
	}
	return a.createAndWrite(s, a.name, func(existing string) (secret string, err error) {
		err = a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
			secret, err = c.ReplaceSecret(ctx, client.Token{Name: a.name, Expires: expires, Secret: existing}, a.keepOldSecretFor)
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
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		list, err := c.Tokens(ctx)
		if err != nil {
			return err
		}
		if len(list) == 0 {
			cli.Notef(s.Err, `there are no tokens, so anyone who can reach a member has full access; see "dmt token --help"`)
		}
		t := cli.Table{Header: []string{"name", "role", "metrics", "nodes", "created", "expires", "old_secret_expires"}}
		var messages []proto.Message
		for _, k := range list {
			row := cli.Text(k.Name, k.Role, formatPatterns(k.Metrics), formatPatterns(k.Nodes))
			t.AddRow(row.Numbers(a.End(k.Created), a.End(k.Expires), a.End(k.OldSecretExpires)))
			messages = append(messages, &dmtv1.Token{
				Name: k.Name, Role: k.Role, Metrics: k.Metrics, Nodes: k.Nodes,
				Created: api.TimeToProtoOrNil(k.Created), Expires: api.TimeToProtoOrNil(k.Expires), OldSecretExpires: api.TimeToProtoOrNil(k.OldSecretExpires),
			})
		}
		return a.WriteList(s.Out, t, "tokens", messages)
	})
}

// formatPatterns formats a token's metric or node restriction, or "*" if it is unrestricted.
func formatPatterns(list []string) string {
	if len(list) == 0 {
		return "*"
	}
	return strings.Join(list, " ")
}

type tokenRevokeArgs struct {
	cli.Connection
	name                string
	allowLastToken, yes bool
}

func newTokenRevokeCmd(s cli.Streams) *cobra.Command {
	a := &tokenRevokeArgs{}
	cmd := &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke a token",
		Long: `Revoke immediately invalidates a token and all its secrets. Without any tokens, anyone
who can reach a member has full access, so revoking the last one requires --last. That
asks for confirmation on a terminal; scripts must pass --yes.`,
		Example: "  dmt token revoke shop\n  dmt token revoke admin --last --yes",
		Args:    cli.ExactArgs("NAME"),
		RunE: func(cmd *cobra.Command, args []string) error {
			a.name = args[0]
			return runTokenRevoke(cmd.Context(), s, a)
		},
	}
	cmd.Flags().BoolVar(&a.allowLastToken, "last", false, "allow revoking the last token")
	cmd.Flags().BoolVar(&a.yes, "yes", false, "skip the confirmation prompt of --last")
	a.Connection.Flags(cmd)
	return cmd
}

func runTokenRevoke(ctx context.Context, s cli.Streams, a *tokenRevokeArgs) error {
	if a.allowLastToken && !a.yes {
		if !s.InTerminal || !s.ErrTerminal {
			return cli.Usagef("no terminal for confirmation: pass --yes to revoke the last token")
		}
		if err := a.CheckNotGateway(ctx); err != nil {
			return err
		}
		if err := cli.Confirm(s, fmt.Sprintf("Revoke %s? If it is the last token, anyone who can reach %s gets full access.", cli.Printable(a.name), strings.Join(a.Addrs, ", "))); err != nil {
			return err
		}
	}
	return a.WithClient(ctx, func(ctx context.Context, c *client.Client) error {
		if err := c.RevokeToken(ctx, a.name, a.allowLastToken); err != nil {
			return err
		}
		_, err := fmt.Fprintf(s.Out, "revoked %s\n", cli.Printable(a.name))
		return err
	})
}
