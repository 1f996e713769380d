package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
)

type certArgs struct {
	dir       string
	name      string
	validDays int
}

// serverCertKind describes the certificate of a member or a gateway.
type serverCertKind struct {
	holder        string
	command, port string // for the suggested next step
	suffix        string // follows that step's common flags
	create        func(dir, name string, hosts []string, validity time.Duration) error
}

func newCertCmd(s cli.Streams) *cobra.Command {
	a := &certArgs{}
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Create TLS certificates for members, gateways and clients",
		Long: `Cert creates the TLS certificates of a cluster. First create a certificate authority
(CA). Then create one certificate per member, listing the hosts at which it is reached,
and one per client. A gateway's certificate only lets it serve TLS, and grants no access
to a cluster.

Anyone with ca.key can issue valid certificates, so keep it off the members. A member
needs only ca.crt and its own certificate and key. Reissuing a certificate under the
same name replaces the old one; running members and agents reload it within a second.

Certificates from another CA also work. Member certificates must have the organizational
unit "` + certs.Member + `".`,
		Example: `  dmt cert authority
  dmt cert member a.example.org 10.0.0.1
  dmt cert client grafana`,
	}
	cmd.PersistentFlags().StringVar(&a.dir, "dir", "dmt-certs", "`directory` that contains ca.crt and ca.key")
	cli.Must(cmd.MarkPersistentFlagDirname("dir"))
	withDaysFlag := func(c *cobra.Command) *cobra.Command {
		c.Flags().IntVar(&a.validDays, "days", 365, "validity period in `days`")
		return c
	}
	serverCmd := func(kind serverCertKind) *cobra.Command {
		c := withDaysFlag(&cobra.Command{
			Use: kind.holder + " HOST...", Short: "Create a " + kind.holder + " certificate that is valid for the given hosts",
			Args: cobra.MinimumNArgs(1),
			RunE: func(_ *cobra.Command, hosts []string) error { return a.createServerCert(s, kind, hosts) },
		})
		c.Flags().StringVar(&a.name, "name", "", "base `name` of the certificate and key files (default: the first host)")
		return c
	}
	cmd.AddCommand(
		&cobra.Command{
			Use: "authority", Short: "Create the CA that signs all other certificates", Args: cobra.NoArgs,
			RunE: func(*cobra.Command, []string) error { return a.createCA(s) },
		},
		serverCmd(serverCertKind{"member", "serve", "7171", "", certs.MakeMember}),
		serverCmd(serverCertKind{
			"gateway", "gateway --cluster NAME=ADDRESSES", "7170",
			" --cluster-ca FILE\nFILE must contain the CA certificates of all clusters", certs.MakeGateway,
		}),
		withDaysFlag(&cobra.Command{
			Use: "client NAME", Short: "Create a client certificate", Args: cli.ExactArgs("NAME"),
			RunE: func(_ *cobra.Command, args []string) error { return a.createClientCert(s, args[0]) },
		}),
	)
	return cmd
}

func (a *certArgs) createCA(s cli.Streams) error {
	if err := certs.CreateCA(a.dir, certs.AuthorityNamePrefix+time.Now().UTC().Format("2006-01-02")); err != nil {
		return cli.Failure{Err: err}
	}
	_, err := fmt.Fprintf(s.Out, "%s\n\nnext, for each member: dmt cert member --dir %s HOST\n", a.path("ca", ".crt"), shell.Quote(a.dir))
	return err
}

func (a *certArgs) createServerCert(s cli.Streams, kind serverCertKind, hosts []string) error {
	for _, h := range hosts {
		if strings.ContainsAny(h, ":/ ") && strings.Count(h, ":") < 2 {
			return cli.Usagef("HOST: %q is neither a host name nor an IP address; omit the port", h)
		}
	}
	name := cmp.Or(a.name, strings.ReplaceAll(hosts[0], ":", "-"))
	if err := a.issueCert(func(validity time.Duration) error { return kind.create(a.dir, name, hosts, validity) }); err != nil {
		return err
	}
	_, err := fmt.Fprintf(s.Out, "%s\n%s\n\nnext, copy these files and ca.crt to the %s, and run: "+
		"dmt %s --addr %s --cert %s --key %s --ca ca.crt%s\n",
		a.path(name, ".crt"), a.path(name, ".key"), kind.holder, kind.command,
		shell.Quote(net.JoinHostPort(hosts[0], kind.port)), shell.Quote(name+".crt"), shell.Quote(name+".key"), kind.suffix)
	return err
}

func (a *certArgs) createClientCert(s cli.Streams, name string) error {
	if err := a.issueCert(func(validity time.Duration) error { return certs.MakeClient(a.dir, name, validity) }); err != nil {
		return err
	}
	cert, key := a.path(name, ".crt"), a.path(name, ".key")
	_, err := fmt.Fprintf(s.Out, "%s\n%s\n\nnext: export DMT_CERT=%s DMT_KEY=%s DMT_CA=%s\n",
		cert, key, shell.Quote(cert), shell.Quote(key), shell.Quote(a.path("ca", ".crt")))
	return err
}

func (a *certArgs) issueCert(f func(validity time.Duration) error) error {
	if a.validDays < 1 || a.validDays > 3650 {
		return cli.BadFlagf("days", "%d is not between 1 and 3650", a.validDays)
	}

	err := f(time.Duration(a.validDays) * 24 * time.Hour)
	if errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w; \"dmt cert authority\" creates a CA", err)
	}
	if err != nil {
		return cli.Failure{Err: err}
	}
	return nil
}

func (a *certArgs) path(name, kind string) string { return filepath.Join(a.dir, name+kind) }
