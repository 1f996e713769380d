package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

type gatewayArgs struct {
	serverFlags
	gateway   server.GatewayOptions
	clusterCA string
}

func newGatewayCmd(s cli.Streams) *cobra.Command {
	a := &gatewayArgs{}
	a.certificates.ServerOnly = true
	cmd := &cobra.Command{
		Use:   "gateway --cluster NAME=ADDRESSES...",
		Short: "Serve several clusters as if they were one",
		Long: `Gateway answers queries by merging the sketches of several clusters, until it is
interrupted. It has no disk, and any number of gateways can run side by side. It prints
"ready" and its address once it listens, even if clusters are down.

The label dmt_cluster holds a cluster's name, for selecting and grouping. An unavailable
cluster fails a query, unless the query excludes it or has --partial. Writes go to the
cluster of --write-to, and never to another. Deletes and other administration must go to
the clusters themselves.

The gateway holds no token. It forwards the caller's, which every cluster must know; see
"dmt token --help". "dmt cert gateway" creates its certificate. With --cluster-ca or
--ca, it connects to the clusters with TLS, except at addresses that start with http://.

--prometheus-node, --prometheus-replica and --merge-labels must equal those of the
members. Every flag can also be set in the environment or in the --config file, as for
"dmt serve". There, separate clusters with spaces: DMT_CLUSTER="eu=a:7171 us=b:7171".`,
		Example: `  dmt gateway --cluster eu=eu1:7171,eu2:7171 --cluster us=us1:7171 --write-to eu`,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.RequireFlag(cmd, "cluster"); err != nil {
				return err
			}
			return runGateway(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	a.addFlags(cmd, server.DefaultGatewayListen)
	f.Var((*clustersValue)(&a.gateway.Clusters), "cluster", "a cluster as `NAME=ADDRESSES`, with commas between addresses; may be repeated")
	f.StringVar(&a.gateway.WriteTo, "write-to", "", "`name` of the cluster that receives the writes (default: writes are rejected)")
	cli.DurationVar(f, &a.gateway.ClusterTimeout, "cluster-timeout", server.DefaultClusterTimeout,
		"how long a cluster may be silent before it counts as unavailable, 1s to 1m")
	f.StringVar(&a.clusterCA, "cluster-ca", "", "`file` with the CA certificates of all clusters (default: --ca)")
	cli.Must(cmd.MarkFlagFilename("cluster-ca"))
	f.Lookup("ca").Usage = "`file` with the CA certificate that signed --cert"
	f.Lookup("host").Usage = "host `names` that a local reverse proxy may use for a gateway without TLS"
	f.Lookup("audit-log").Usage = "`file` that records the requests that the gateway itself denies, reopened on SIGHUP (default: the main log)"
	return cmd
}

func runGateway(ctx context.Context, s cli.Streams, a *gatewayArgs) (err error) {
	g := a.gateway
	switch {
	case strings.Contains(a.addr, ","):
		return cli.BadFlagf("addr", "a gateway listens on one address, not on %s; list the members with --cluster", a.addr)
	case g.ClusterTimeout <= 0:
		return cli.BadFlagf("cluster-timeout", "%v is not positive", g.ClusterTimeout)
	}
	if err := cmp.Or(a.check(), g.Check()); err != nil {
		return err
	}
	if a.settings.Print {
		return a.settings.Write(s.Out)
	}
	o, err := a.options(s.Err)
	if err != nil {
		return err
	}
	if ca := cmp.Or(a.clusterCA, a.certificates.Files.CA); ca != "" {
		if g.ClusterCA, err = certs.Open(certs.Files{CA: ca}); err != nil {
			return cli.BadFlagf("cluster-ca", "%v", err)
		}
	}
	return a.run(ctx, o, func(o server.Options) error {
		g.Options, g.Version = o, cli.Version()
		gateway, err := server.StartGateway(ctx, g)
		if err != nil {
			return err
		}
		return member.ServeGateway(ctx, s, o.Logger, gateway)
	})
}

// clustersValue is the value of --cluster. One text may hold several clusters, because the environment and a
// config file set a flag only once. Commas and spaces separate addresses, and NAME= starts the next cluster.
type clustersValue []server.GatewayCluster

func (v *clustersValue) Type() string { return "clusters" }

func (v *clustersValue) String() string {
	var texts []string
	for _, c := range *v {
		texts = append(texts, c.Name+"="+strings.Join(c.Addresses, ","))
	}
	return strings.Join(texts, " ")
}

func (v *clustersValue) Set(text string) error {
	for i, address := range strings.Fields(strings.ReplaceAll(text, ",", " ")) {
		if name, rest, ok := strings.Cut(address, "="); ok {
			*v, address = append(*v, server.GatewayCluster{Name: name}), rest
		} else if i == 0 {
			return fmt.Errorf("the cluster needs a name, as in eu=%s", address)
		}
		last := &(*v)[len(*v)-1]
		if address != "" {
			last.Addresses = append(last.Addresses, address)
		}
	}
	return nil
}
