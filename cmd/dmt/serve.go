package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/certs"
	"github.com/distributed-median-tracker/dmt/internal/otlp"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/proxy"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/tokens"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// trailingLogs are more than raftfsm.DefaultTrailingLogs: what a cluster has forgotten can
// be given back as far as the log of a member reaches.
// They cost no more disk than the log may take before a cut.
const trailingLogs = 8192

type serveArgs struct {
	dir, addr, advertise, id string
	join                     []string
	bootstrapExpect          int
	retention                string
	precision                int
	insecure                 bool
	secure                   cli.Certificates
	plainText, memberSecret  string
	snapshotEntries          uint64
	trailingLogs             uint64
	snapshotInterval         time.Duration
	holdLog                  time.Duration
	maxRoundTrip             time.Duration
	limits                   member.LimitFlags
	connections              int
	connectionsOfOne         int
	minFreeDisk              int64
	logs                     cli.LogFlags
	auditLog                 string
	otlp                     otlp.Options
	hosts, trustedProxies    []string
	proxies                  proxy.Trusted // parsed by check
	prometheus               remotewrite.Options
	upstream                 member.UpstreamFlags
	settings                 cli.Settings
}

func newServeCmd(s cli.Streams) *cobra.Command {
	a := &serveArgs{}
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run one member",
		Long: `Serve runs one member of a cluster until it is interrupted. It prints "ready" and its
address once it belongs to a cluster that has a leader.

With an empty directory and no --join it is a cluster of one. Three servers started
with the same --join and --bootstrap-expect 3, in any order, form one cluster, once.
A server with --join alone joins the cluster that it finds there. --precision and
--retention are used when the cluster is formed.

A directory of an earlier release is migrated first, which needs free disk of about the
size of its state file. Once that is done, the earlier release cannot start on it again.

With --cert, --key and --ca the member speaks TLS, and clients need a token or a
certificate of that authority; see "dmt token --help" and "dmt cert --help". Without
them clients use plain text, so addresses beyond this machine need --insecure, and
anyone who reaches the port can act as a member unless there is a --member-secret-file.
Metrics for Prometheus are on the same port, under /metrics.

Each flag can be set in the environment too, where --max-nodes is DMT_MAX_NODES, and in
the file that --config names. The command line wins over the environment, and that over
the file. --print-config shows what holds.

docs/operating.md describes sizing, members far from each other, repairs and
alarms; docs/settings.md the settings; docs/limits.md the limits; docs/security.md TLS.`,
		Example: `  dmt serve
  dmt serve --dir a --addr 127.0.0.1:7171 --bootstrap-expect 3 --join 127.0.0.1:7171,127.0.0.1:7172,127.0.0.1:7173`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return runServe(cmd.Context(), s, a) },
	}
	f := cmd.Flags()
	f.StringVar(&a.dir, "dir", "dmt-data", "data `directory`, created if need be")
	f.StringVar(&a.addr, "addr", server.DefaultListen, "`host:port` to listen on; port 0 takes any that is free")
	f.StringVar(&a.advertise, "advertise", "", "`host:port` that clients and members dial (default: the address listened on)")
	f.StringSliceVar(&a.hosts, "host", nil, "`names` under which a proxy on this machine asks a member that has neither tokens nor TLS")
	f.StringSliceVar(&a.trustedProxies, "trusted-proxy", nil, "IP `addresses` or networks of reverse proxies whose X-Forwarded-For names the client in logs")
	f.StringVar(&a.id, "id", "", "`name` of the member (default: kept in the directory, random at first)")
	f.StringSliceVar(&a.join, "join", nil, "`addresses` of members, to form a cluster with or to join")
	f.IntVar(&a.bootstrapExpect, "bootstrap-expect", 0, "form a cluster once this `number` of members has met")
	f.StringVar(&a.retention, "retention", "standard", "what is kept how long: standard, forever or a `file`")
	f.IntVar(&a.precision, "precision", 7, "of stored sketches, 5 to 8: bins are 2.2, 1.1, 0.54 or 0.27 % wide")
	f.BoolVar(&a.insecure, "insecure", false, "allow to listen beyond this machine without TLS and authentication")
	a.secure.Flags(cmd)
	f.StringVar(&a.plainText, "plain-text", "refuse", "policy for unencrypted connections while certificates or a member secret are introduced: `refuse|accept|dial`")
	f.StringVar(&a.memberSecret, "member-secret-file", "", "`file` with a shared secret that authenticates members without certificates; it is read again when it changes")
	f.Uint64Var(&a.snapshotEntries, "snapshot-entries", raftfsm.DefaultSnapshotEntries, "log `entries` after which the log is truncated")
	f.Uint64Var(&a.trailingLogs, "trailing-logs", trailingLogs, "log `entries` kept behind a snapshot, 32 MiB at most")
	cli.DurationVar(f, &a.snapshotInterval, "snapshot-interval", raftfsm.DefaultSnapshotInterval, "how often the size of the log is looked at")
	cli.DurationVar(f, &a.holdLog, "hold-log", raftfsm.DefaultHoldLog, "longest time to keep the log for an absent member, so that it needs no snapshot; 0 keeps none")
	cli.DurationVar(f, &a.maxRoundTrip, "max-round-trip", 60*time.Millisecond, "longest round trip between two members, 10ms to 500ms")
	a.limits.Flags(cmd)
	f.IntVar(&a.connections, "max-connections", 0, "most open `connections`, those of members aside (default 8192, or half of the files the process may open)")
	f.IntVar(&a.connectionsOfOne, "max-connections-per-address", 0, "most open `connections` from one address (default half of --max-connections)")
	cli.AutoSizeVar(f, &a.minFreeDisk, "min-free-disk", "`size` that must be free on this member's disk for it to accept values, like 200MiB; auto is 1 GiB or a quarter of the volume, whichever is less; 0 is no limit")
	a.logs.Flags(cmd, "info")
	f.StringVar(&a.auditLog, "audit-log", "", "`file` for who changed what and who was refused, opened again on SIGHUP (default: the log)")
	f.StringVar(&a.otlp.NodeAttribute, "otlp-node", "", "resource `attribute` of OpenTelemetry that names the node (default: the first of host.name, k8s.pod.name, service.instance.id, service.name)")
	f.StringSliceVar(&a.otlp.ResourceLabels, "otlp-resource-labels", nil, "resource `attributes` of OpenTelemetry to keep as labels, besides the service and the unit")
	f.BoolVar(&a.otlp.Values, "otlp-values", false, "take gauges and sums of OpenTelemetry too, each point as one value")
	f.BoolVar(&a.prometheus.IgnoreClassic, "prometheus-ignore-classic", false, "ignore the series of classic histograms in remote writes")
	f.StringVar(&a.prometheus.NodeLabel, "prometheus-node", remotewrite.DefaultNodeLabel, "`label` of Prometheus that names the node")
	f.StringSliceVar(&a.prometheus.ReplicaLabels, "prometheus-replica", remotewrite.DefaultReplicaLabels(), "external `labels` that tell the replicas of one Prometheus apart; of these one is heard")
	a.upstream.Flags(cmd)
	a.settings.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runServe(ctx context.Context, s cli.Streams, a *serveArgs) error {
	if err := a.check(); err != nil {
		return err
	}
	if a.settings.Print {
		return a.settings.Write(s.Out)
	}
	o, err := a.options(s.Err)
	if err != nil {
		return err
	}
	if a.auditLog != "" {
		log, err := member.OpenAuditLog(a.auditLog)
		if err != nil {
			return fmt.Errorf("--audit-log: %w", err)
		}
		defer func() {
			if err := log.Close(); err != nil {
				o.Logger.Error("audit log not closed", "error", err)
			}
		}()
		o.Audit = slog.New(slog.NewJSONHandler(log, nil))
	}
	member.LimitMemory(&o)
	if raftfsm.NeedsMigration(a.dir) {
		cli.Notify(o.Logger, "STATUS=migrating the state file")
	}
	srv, err := server.Start(ctx, o)
	if errors.Is(err, context.Canceled) && ctx.Err() != nil {
		o.Logger.Info("stopping", "during", err)
		return nil
	}
	if setting := (*upstream.SettingError)(nil); errors.As(err, &setting) {
		return cli.UsageError{Err: err}
	}
	if err != nil {
		return err
	}
	watching, stop := context.WithCancel(ctx)
	var memory sync.WaitGroup
	memory.Go(func() { member.BoundGarbage(watching) })
	defer memory.Wait()
	defer stop()
	return member.Serve(ctx, s, o.Logger, srv)
}

// check refuses what cannot be meant, before anything is opened.
func (a *serveArgs) check() error {
	_, logErr := a.logs.Logger(io.Discard)
	_, limitErr := a.limits.Limits()
	switch {
	case logErr != nil || limitErr != nil:
		return errors.Join(logErr, limitErr)
	case a.dir == "":
		return cli.Usagef("--dir: empty")
	case strings.Contains(a.addr, ","):
		return cli.Usagef("--addr: a member listens on one address, not on %s; DMT_ADDR may name all members for clients, and wins over a --config file: give this member's own address with --addr", a.addr)
	case !slices.Contains([]server.PlainText{server.PlainRefused, server.PlainAccepted, server.PlainDialed}, server.PlainText(a.plainText)):
		return cli.Usagef("--plain-text: %q is none of refuse, accept, dial", a.plainText)
	case a.precision < 5 || a.precision > 8:
		return cli.Usagef("--precision: %d is none of 5, 6, 7, 8", a.precision)
	case a.maxRoundTrip < 10*time.Millisecond || a.maxRoundTrip > raftfsm.MaxRoundTrip:
		return cli.Usagef("--max-round-trip: %v is not between 10ms and %v", a.maxRoundTrip, raftfsm.MaxRoundTrip)
	case a.holdLog < 0:
		return cli.Usagef("--hold-log: %v is negative", a.holdLog)
	case a.connections < 0 || a.connectionsOfOne < 0:
		return cli.Usagef("--max-connections: negative")
	case a.bootstrapExpect < 0:
		return cli.Usagef("--bootstrap-expect: %d is negative", a.bootstrapExpect)
	case a.bootstrapExpect > 1 && len(a.join) == 0:
		return cli.Usagef("--bootstrap-expect: needs --join with the addresses of all %d members", a.bootstrapExpect)
	}
	err := otlp.CheckResourceLabels(a.otlp.ResourceLabels)
	if err != nil {
		return cli.Usagef("--otlp-resource-labels: %v", err)
	}
	if a.proxies, err = proxy.ParseTrusted(a.trustedProxies); err != nil {
		return cli.Usagef("--trusted-proxy: %v", err)
	}
	for _, address := range a.join {
		_, port, err := net.SplitHostPort(address)
		if _, bad := strconv.ParseUint(port, 10, 16); address != "" && (err != nil || bad != nil) {
			return cli.Usagef("--join: %q is not host:port; commas separate addresses", address)
		}
	}
	return a.upstream.Check()
}

func (a *serveArgs) options(stderr io.Writer) (server.Options, error) {
	tiers, err := member.ReadRetention(a.retention)
	if err != nil {
		return server.Options{}, err
	}
	logger, err := a.logs.Logger(stderr)
	if err != nil {
		return server.Options{}, err
	}
	limits, err := a.limits.Limits()
	if err != nil {
		return server.Options{}, err
	}
	certificates, err := a.secure.Open()
	if err != nil {
		return server.Options{}, err
	}
	secret, err := openMemberSecret(a.memberSecret, logger)
	if err != nil {
		return server.Options{}, cli.Usagef("--member-secret-file: %v", err)
	}
	if err := a.upstream.CheckFileModes(logger); err != nil {
		return server.Options{}, err
	}
	return server.Options{
		Certificates: certificates, MemberSecret: secret, PlainText: server.PlainText(a.plainText),

		Listen:    a.addr,
		Advertise: a.advertise,
		Insecure:  a.insecure,
		Hosts:     a.hosts,
		Logger:    logger,
		Limits:    limits,
		OTLP:      a.otlp,

		RemoteWrite: a.prometheus, Upstream: a.upstream.Config, TrustedProxies: a.proxies,

		MaxConnections: a.connections, MaxConnectionsPerAddress: a.connectionsOfOne,
		Raft: raftfsm.Options{
			Dir: a.dir, ID: a.id, Join: a.join, BootstrapExpect: a.bootstrapExpect,
			Precision: a.precision, Tiers: tiers, Version: cli.Version(),
			SnapshotEntries: a.snapshotEntries, TrailingLogs: a.trailingLogs, SnapshotInterval: a.snapshotInterval, HoldLog: cmp.Or(a.holdLog, -1),
			MinFreeDisk: a.minFreeDisk, TimeoutScale: float64(a.maxRoundTrip) / float64(raftfsm.RoundTrip),
		},
	}, nil
}

// openMemberSecret returns nil if path is empty.
func openMemberSecret(path string, log *slog.Logger) (*certs.Pair, error) {
	if path == "" {
		return nil, nil
	}
	if err := tokens.CheckMode(path); err != nil {
		return nil, err
	}
	if tokens.WorldReadable(path) {
		log.Warn("member secret is readable by all users", "file", path)
	}
	return certs.OpenSecret(path)
}
