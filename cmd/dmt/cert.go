package main

import (
	"cmp"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/internal/shell"
)

type certArgs struct {
	dir  string
	name string
	days int
}

func newCertCmd(s cli.Streams) *cobra.Command {
	a := &certArgs{}
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Make certificates for members and clients",
		Long: `Cert makes the certificates of a cluster that is reached over a network: first an
authority, then one certificate for each member, with the hosts under which others
dial it, and one for each client.

Whoever has ca.key can let anybody in: keep it away from the members, which need only
ca.crt and their own two files. Made again under the same name, a certificate takes the
place of the old one, and running members and agents use it within a second.

Certificates of another authority will do as well. Those of members must have the
organizational unit "` + certs.Member + `".`,
		Example: `  dmt cert authority
  dmt cert member a.example.org 10.0.0.1
  dmt cert client grafana`,
	}
	cmd.PersistentFlags().StringVar(&a.dir, "dir", "dmt-certs", "`directory` with ca.crt and ca.key")
	cli.Must(cmd.MarkPersistentFlagDirname("dir"))
	lasting := func(c *cobra.Command) *cobra.Command {
		c.Flags().IntVar(&a.days, "days", 365, "how many `days` it lasts")
		return c
	}
	member := lasting(&cobra.Command{
		Use: "member HOST...", Short: "Make a certificate for the member that others dial under these hosts",
		Args: cobra.MinimumNArgs(1),
		RunE: func(_ *cobra.Command, hosts []string) error { return a.member(s, hosts) },
	})
	member.Flags().StringVar(&a.name, "name", "", "`name` of its files (default: the first host)")
	cmd.AddCommand(
		&cobra.Command{
			Use: "authority", Short: "Make the authority that signs all other certificates", Args: cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error { return a.authority(s) },
		},
		member,
		lasting(&cobra.Command{
			Use: "client NAME", Short: "Make a certificate for who counts and asks", Args: cli.Exactly("NAME"),
			RunE: func(_ *cobra.Command, args []string) error { return a.client(s, args[0]) },
		}),
	)
	return cmd
}

func (a *certArgs) authority(s cli.Streams) error {
	if err := certs.MakeAuthority(a.dir, "dmt "+time.Now().UTC().Format("2006-01-02")); err != nil {
		return cli.Failure{Err: err}
	}
	_, err := fmt.Fprintf(s.Out, "%s\n\nnext, for each member: dmt cert member --dir %s HOST\n", a.file("ca", ".crt"), shell.Quote(a.dir))
	return err
}

func (a *certArgs) member(s cli.Streams, hosts []string) error {
	for _, h := range hosts {
		if strings.ContainsAny(h, ":/ ") && strings.Count(h, ":") < 2 {
			return cli.Usagef("HOST: %q is neither a name nor an IP address: leave out the port", h)
		}
	}
	name := cmp.Or(a.name, strings.ReplaceAll(hosts[0], ":", "-"))
	if err := a.make(func(lasts time.Duration) error { return certs.MakeMember(a.dir, name, hosts, lasts) }); err != nil {
		return err
	}
	_, err := fmt.Fprintf(s.Out, "%s\n%s\n\nnext, there, with these and ca.crt: dmt serve --addr %s --cert %s --key %s --ca ca.crt\n",
		a.file(name, ".crt"), a.file(name, ".key"), shell.Quote(net.JoinHostPort(hosts[0], "7171")), shell.Quote(name+".crt"), shell.Quote(name+".key"))
	return err
}

func (a *certArgs) client(s cli.Streams, name string) error {
	if err := a.make(func(lasts time.Duration) error { return certs.MakeClient(a.dir, name, lasts) }); err != nil {
		return err
	}
	cert, key := a.file(name, ".crt"), a.file(name, ".key")
	_, err := fmt.Fprintf(s.Out, "%s\n%s\n\nnext: export DMT_CERT=%s DMT_KEY=%s DMT_CA=%s\n",
		cert, key, shell.Quote(cert), shell.Quote(key), shell.Quote(a.file("ca", ".crt")))
	return err
}

func (a *certArgs) make(f func(lasts time.Duration) error) error {
	if a.days < 1 || a.days > 3650 {
		return cli.Usagef("--days: %d is not between 1 and 3650", a.days)
	}
	if err := f(time.Duration(a.days) * 24 * time.Hour); err != nil {
		return cli.Failure{Err: fmt.Errorf("%w; \"dmt cert authority\" makes an authority", err)}
	}
	return nil
}

func (a *certArgs) file(name, kind string) string { return filepath.Join(a.dir, name+kind) }
