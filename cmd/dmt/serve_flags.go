package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"sync"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/server/proxy"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
)

// serverFlags holds the flags shared by "dmt serve" and "dmt gateway".
type serverFlags struct {
	addr                         string
	insecure                     bool
	certificates                 cli.Certificates
	maxConnections               int
	maxConnectionsPerAddress     int
	queryMemory                  int64
	logs                         cli.LogFlags
	auditLog                     string
	allowedHosts, trustedProxies []string
	proxies                      proxy.Trusted // parsed form of trustedProxies
	remoteWrite                  remotewrite.Options
	preferNodeLabel              bool
	mergeLabels                  []string
	upstream                     member.UpstreamFlags
	settings                     cli.Settings
}

func (a *serverFlags) addFlags(cmd *cobra.Command, defaultAddr string) {
	f := cmd.Flags()
	f.StringVar(&a.addr, "addr", defaultAddr, "`host:port` to listen on; port 0 picks a free port")
	f.StringSliceVar(&a.allowedHosts, "host", nil, "host `names` that a local reverse proxy may use for a member without tokens or TLS")
	f.StringSliceVar(&a.trustedProxies, "trusted-proxy", nil,
		"IP `addresses` or networks of reverse proxies whose X-Forwarded-For header is trusted for logging")
	f.BoolVar(&a.insecure, "insecure", false, "allow listening on non-loopback addresses without TLS and authentication")
	a.certificates.ForService = true
	a.certificates.Flags(cmd)
	f.IntVar(&a.maxConnections, "max-connections", 0,
		"maximum number of open client `connections` (default 8192, more above 1.25 GiB of memory; at most half the open file limit)")
	f.IntVar(&a.maxConnectionsPerAddress, "max-connections-per-address", 0,
		"maximum number of open `connections` from one address (default half of --max-connections)")
	cli.AutoSizeVar(f, &a.queryMemory, "query-memory", "`size` of the memory that all queries share; auto is a quarter of the "+
		"memory limit or of the machine, and 0 is no limit. One query may exceed it, but is rejected if it cannot fit into the process")
	a.logs.Flags(cmd, "info")
	f.StringVar(&a.auditLog, "audit-log", "",
		"`file` that records admin changes and denied requests, reopened on SIGHUP (default: the main log)")
	f.StringVar(&a.remoteWrite.NodeLabel, "prometheus-node", remotewrite.DefaultNodeLabel, "Prometheus `label` that names the node")
	f.StringSliceVar(&a.remoteWrite.ReplicaLabels, "prometheus-replica", remotewrite.DefaultReplicaLabels(),
		"external `labels` that distinguish the replicas of an HA Prometheus; only one replica is ingested")
	f.StringSliceVar(&a.mergeLabels, "merge-labels", nil, "`rules` of the form NAME:LABEL, such as http_*:path, that merge a label away "+
		"in OTLP and remote write")
	f.BoolVar(&a.preferNodeLabel, "promql-node-label", false, "give PromQL results the label node instead of instance")
	a.upstream.Flags(cmd)
	a.settings.Flags(cmd)
}

// check validates and parses the flags, without opening a file or socket.
func (a *serverFlags) check() error {
	_, err := a.logs.Logger(io.Discard)
	if err != nil {
		return err
	}
	if a.maxConnections < 0 || a.maxConnectionsPerAddress < 0 {
		return cli.BadFlagf("max-connections", "must not be negative, nor may --max-connections-per-address")
	}
	if a.remoteWrite.MergeRules, err = intake.ParseMergeRules(a.mergeLabels); err != nil {
		return cli.BadFlagf("merge-labels", "%v", err)
	}
	if a.proxies, err = proxy.ParseTrusted(a.trustedProxies); err != nil {
		return cli.BadFlagf("trusted-proxy", "%v", err)
	}
	return a.upstream.Check()
}

// options opens the files that the flags name. Call check first.
func (a *serverFlags) options(stderr io.Writer) (server.Options, error) {
	logger, err := a.logs.Logger(stderr)
	if err != nil {
		return server.Options{}, err
	}
	certificates, err := a.certificates.Open()
	if err != nil {
		return server.Options{}, err
	}
	return server.Options{
		Listen: a.addr, Insecure: a.insecure, Hosts: a.allowedHosts, Certificates: certificates, Logger: logger,
		RemoteWrite: a.remoteWrite, Upstream: a.upstream.Config, TrustedProxies: a.proxies, PreferNodeLabel: a.preferNodeLabel,
		MaxConnections: a.maxConnections, MaxConnectionsPerAddress: a.maxConnectionsPerAddress, QueryMemoryBytes: a.queryMemory,
	}, a.upstream.CheckFileModes(logger)
}

// run adds the audit log and the memory limits to o, and calls serve, which starts a server and runs it until ctx ends.
func (a *serverFlags) run(ctx context.Context, o server.Options, serve func(server.Options) error) error {
	if a.auditLog == "-" {
		o.Audit = slog.New(slog.NewJSONHandler(os.Stdout, nil))
	} else if a.auditLog != "" {
		log, err := member.OpenAuditLog(a.auditLog)
		if err != nil {
			return flagerr.Errorf("audit-log", "%w", err)
		}
		defer func() {
			if err := log.Close(); err != nil {
				o.Logger.Error("failed to close the audit log", "error", err)
			}
		}()
		o.Audit = slog.New(slog.NewJSONHandler(log, nil))
	}
	member.LimitMemory(&o)
	watching, stop := context.WithCancel(ctx)
	var memory sync.WaitGroup
	memory.Go(func() { member.BoundGarbage(watching) })
	defer memory.Wait()
	defer stop()
	err := serve(o)
	if errors.As(err, new(*upstream.SettingError)) {
		return cli.UsageError{Err: err}
	}
	return err
}
