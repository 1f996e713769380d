package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

// maxLocal is the maximum number of local members. They share one process and disk, so more are not
// useful.
const maxLocal = 9

// maxLocalClusters is the maximum number of local clusters.
const maxLocalClusters = 16

type localArgs struct {
	memberCount  int
	clusterCount int // 0 for one cluster without a gateway
	dir          string
	addr         string
	retention    string
	precision    int
	limits       member.LimitFlags
	logs         cli.LogFlags
	timeoutScale float64 // raftfsm.Options.TimeoutScale of a cluster with several members

	addrFlagSet, membersFlagSet, clustersFlagSet, retentionFlagSet bool
}

func newLocalCmd(s cli.Streams, a *localArgs) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "local",
		Short: "Run a whole cluster on this machine, for development and tests",
		Long: `Local runs a persistent cluster in one process, on loopback. The first member listens on
--addr and the others on the following ports. Once the cluster accepts writes, it prints
"ready" and the addresses. An interrupt stops it cleanly, and a restart on the same
directory keeps all data.

With port 0, the members pick free ports and save them in the directory.

A member removed with "dmt remove" stops while the others keep running. If its directory
is deleted, it rejoins at the next start.

With --clusters, it runs that many clusters, named a, b, c and so on, and a gateway that
writes to a. The gateway listens on --addr and the members on the following ports. After
"ready" it prints the gateway's address, and then NAME=ADDRESSES for each cluster.`,
		Example: `  dmt local
  dmt local --members 1 --dir /tmp/dmt --addr 127.0.0.1:9000
  dmt local --clusters 3 --dir three`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			a.addrFlagSet, a.membersFlagSet = cmd.Flags().Changed("addr"), cmd.Flags().Changed("members")
			a.clustersFlagSet = cmd.Flags().Changed("clusters")
			a.retentionFlagSet = cmd.Flags().Changed("retention")
			return runLocal(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.IntVar(&a.memberCount, "members", 3, "`number` of members")
	f.IntVar(&a.clusterCount, "clusters", 0, "`number` of clusters to run behind a gateway (default: one cluster and no gateway)")
	f.StringVar(&a.dir, "dir", "dmt-local", "data `directory`, created if missing")
	f.StringVar(&a.addr, "addr", server.DefaultListen, "`host:port` of the first member, or of the gateway")
	f.StringVar(&a.retention, "retention", "forever", "retention of a new cluster: standard, forever or a `file`")
	f.IntVar(&a.precision, "precision", 7, "sketch precision of a new cluster, 5 to 8")
	a.limits.Flags(cmd)
	a.logs.Flags(cmd, "error")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

// check validates the numbers among the flags.
func (a *localArgs) check() error {
	if a.memberCount < 1 || a.memberCount > maxLocal {
		return cli.BadFlagf("members", "%d is not in 1..%d", a.memberCount, maxLocal)
	}
	if a.clusterCount < 0 || a.clusterCount > maxLocalClusters {
		return cli.BadFlagf("clusters", "%d is not in 0..%d", a.clusterCount, maxLocalClusters)
	}
	if a.precision < 5 || a.precision > 8 {
		return cli.BadFlagf("precision", "%d is not one of 5, 6, 7, 8", a.precision)
	}
	return nil
}

func runLocal(ctx context.Context, s cli.Streams, a *localArgs) error {
	if err := a.check(); err != nil {
		return err
	}
	tiers, err := member.ReadRetention(a.retention)
	if err != nil {
		return err
	}
	logger, err := a.logs.Logger(s.Err)
	if err != nil {
		return err
	}
	limits, err := a.limits.Limits()
	if err != nil {
		return err
	}
	listeners, err := a.listen(ctx)
	if err != nil {
		return err
	}

	// The default level of the log hides warnings.
	retention := member.Retention{Flag: a.retention, IsSet: a.retentionFlagSet, Tiers: tiers}
	retention.Warn = func(advice string) { cli.Notef(s.Err, "warning: %s; %s", member.RetentionWarning, advice) }
	if fileops.PinsOpenFiles {
		cli.Notef(s.Err, "warning: %v", fileops.ErrPinned)
	}

	// All servers share the memory of this process.
	shared := server.Options{Logger: logger, DefaultSecret: member.DefaultSecret(logger)}
	member.LimitMemory(&shared)
	shared.QueryBudget = server.NewQueryBudget(ctx, shared)

	start := func(dir string, logger *slog.Logger, listeners []net.Listener) (member.Cluster, error) {
		servers, err := member.Start(ctx, listeners, func(i int) server.Options {
			o := shared
			o.Logger = logger.With("member", member.Name(i))
			o.Limits = limits
			o.Raft.Dir = filepath.Join(dir, member.Name(i))
			o.Raft.Precision = a.precision
			o.Raft.Tiers = tiers
			if len(listeners) > 1 {
				o.Raft.TimeoutScale = a.timeoutScale
			}
			return o
		})
		return member.Cluster{Servers: servers, Dir: dir, Retention: retention}, err
	}
	if a.clusterCount > 0 {
		return a.serveBehindGateway(ctx, s, shared, listeners, start)
	}

	cluster, err := start(a.dir, logger, listeners)
	if err != nil {
		return err
	}
	return member.Serve(ctx, s, logger, cluster)
}

// serveBehindGateway runs a gateway on the first listener, and the clusters on the others.
func (a *localArgs) serveBehindGateway(ctx context.Context, s cli.Streams, shared server.Options, listeners []net.Listener,
	start func(dir string, logger *slog.Logger, listeners []net.Listener) (member.Cluster, error),
) error {
	var clusters []member.Cluster
	abort := func(err error) error {
		for _, c := range clusters {
			err = errors.Join(err, member.Shutdown(c.Servers))
		}
		for _, l := range listeners {
			_ = l.Close() // the servers have already closed theirs
		}
		return err
	}

	o := server.GatewayOptions{Options: shared, Version: cli.Version(), WriteTo: member.ClusterName(0)}
	o.QueryBudget = shared.QueryBudget.SplitOff()
	o.Listener, o.Logger = listeners[0], shared.Logger.With("member", "gateway")
	for own := range slices.Chunk(listeners[1:], a.memberCount) {
		name := member.ClusterName(len(clusters))
		c, err := start(filepath.Join(a.dir, name), shared.Logger.With("cluster", name), own)
		if err != nil {
			return abort(fmt.Errorf("cluster %s: %w", name, err))
		}
		clusters = append(clusters, c)
		o.Clusters = append(o.Clusters, server.GatewayCluster{Name: name, Addresses: lists.Map(c.Servers, (*server.Server).Addr)})
	}

	gateway, err := server.StartGateway(ctx, o)
	if err != nil {
		return abort(err)
	}
	return member.ServeGateway(ctx, s, shared.Logger, gateway, clusters...)
}

// savedAddresses is the content of local.json: the members' listen addresses.
type savedAddresses struct {
	// Clusters is the value of --clusters. Unless it is 0, the first address is the gateway's, and the
	// members follow cluster by cluster.
	Clusters  int      `json:"clusters,omitempty"`
	Addresses []string `json:"addresses"`
}

// serverName names the server that listens on the i-th address.
func (a *localArgs) serverName(i int) string {
	switch {
	case a.clusterCount == 0:
		return member.Name(i)
	case i == 0:
		return "gateway"
	}
	return member.ClusterName((i-1)/a.memberCount) + "/" + member.Name((i-1)%a.memberCount)
}

// addressCount returns the number of members and gateways.
func (a *localArgs) addressCount() int {
	if a.clusterCount == 0 {
		return a.memberCount
	}
	return 1 + a.clusterCount*a.memberCount
}

// listen opens a listener for each member. It saves the addresses in the directory, because the
// Raft configuration requires the same ones after a restart.
func (a *localArgs) listen(ctx context.Context) ([]net.Listener, error) {
	wanted, err := a.addresses()
	if err != nil {
		return nil, err
	}
	listeners, err := member.Listen(ctx, wanted, a.serverName)
	if err != nil {
		return nil, err
	}
	p := savedAddresses{Clusters: a.clusterCount}
	for _, l := range listeners {
		p.Addresses = append(p.Addresses, l.Addr().String())
	}
	if err := a.saveAddresses(p); err != nil {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
		return nil, err
	}
	return listeners, nil
}

// addresses returns the listen addresses: the saved ones if the directory has a cluster, or else
// those from the flags. It adopts the saved numbers of clusters and members.
func (a *localArgs) addresses() ([]string, error) {
	// DMT_ADDR may list all members for use by clients. Use the first.
	a.addr, _, _ = strings.Cut(a.addr, ",")
	old, err := a.loadAddresses()
	if err != nil {
		return nil, err
	}
	if len(old.Addresses) == 0 {
		return a.flagAddresses()
	}
	first, members := old.Addresses[0], len(old.Addresses)
	if old.Clusters > 0 {
		members = (members - 1) / old.Clusters
	}
	switch {
	case a.clustersFlagSet && a.clusterCount != old.Clusters && old.Clusters == 0:
		return nil, cli.BadFlagf("clusters", "%s was created without it, for one cluster and no gateway; use another --dir", a.dir)
	case a.clustersFlagSet && a.clusterCount != old.Clusters:
		return nil, cli.BadFlagf("clusters", "%s was created with %d, not %d; use another --dir", a.dir, old.Clusters, a.clusterCount)
	case a.addrFlagSet && a.addr != first && !strings.HasSuffix(a.addr, ":0"):
		return nil, cli.BadFlagf("addr", "the cluster in %s listens on %s, not %s", a.dir, first, a.addr)
	case a.membersFlagSet && a.memberCount != members:
		return nil, cli.BadFlagf("members", "the cluster in %s has %d members, not %d", a.dir, members, a.memberCount)
	}
	a.clusterCount, a.memberCount = old.Clusters, members
	if a.addressCount() != len(old.Addresses) || members == 0 || old.Clusters < 0 || old.Clusters > maxLocalClusters {
		return nil, fmt.Errorf("%s: %d addresses do not fit %d clusters", a.addressesPath(), len(old.Addresses), old.Clusters)
	}
	return old.Addresses, nil
}

// flagAddresses returns consecutive addresses for all servers, starting at --addr.
func (a *localArgs) flagAddresses() ([]string, error) {
	host, portText, err := net.SplitHostPort(a.addr)
	if err != nil {
		return nil, cli.BadFlagf("addr", "%w", err)
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || int(port)+a.addressCount()-1 > 65535 {
		return nil, cli.BadFlagf("addr", "cannot use %d consecutive ports starting at %q", a.addressCount(), portText)
	}
	addrs := make([]string, a.addressCount())
	for i := range addrs {
		addrs[i] = net.JoinHostPort(host, strconv.Itoa(int(port)))
		if port != 0 {
			port++
		}
	}
	return addrs, nil
}

func (a *localArgs) addressesPath() string { return filepath.Join(a.dir, "local.json") }

func (a *localArgs) loadAddresses() (savedAddresses, error) {
	var p savedAddresses
	b, err := fileops.ReadSmall(a.addressesPath(), fileops.MaxSettingsBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err != nil {
		return p, err
	}
	if err := json.Unmarshal(b, &p); err != nil {
		return p, fmt.Errorf("%s: %w", a.addressesPath(), err)
	}
	return p, nil
}

func (a *localArgs) saveAddresses(p savedAddresses) error {
	if err := fileops.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	b, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return os.WriteFile(a.addressesPath(), append(b, '\n'), 0o600)
}
